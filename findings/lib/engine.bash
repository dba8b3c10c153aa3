# Shared setup for findings about workflow engines. Creates $work and changes into it.
cluster=$(realpath -e "${CLUSTER:?set it to the kubeconfig of a disposable Kubernetes cluster}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work" || exit

# install_engine REQUIREMENT...: installs Python packages and puts them on PATH.
install_engine() {
  python3 -m venv venv
  venv/bin/pip -q --disable-pip-version-check install --no-compile "$@"
  PATH=$work/venv/bin:$PATH
}

# with_cluster COMMAND...: runs the command against that cluster.
with_cluster() { KUBECONFIG=$cluster "$@"; }
