# Shared setup for findings about workflow engines. Creates $work and changes into it.
repository=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work" || exit

# install_engine REQUIREMENT...: installs Python packages and puts them on PATH.
install_engine() {
  python3 -m venv venv
  venv/bin/pip -q --disable-pip-version-check install --no-compile "$@"
  PATH=$work/venv/bin:$PATH
}

# with_cluster COMMAND...: runs the command against the kubeconfig file in $CLUSTER, or else against
# a temporary server of $PIECEWORK_BINARY, which defaults to a debug build.
with_cluster() {
  if [ -n "${CLUSTER:-}" ]; then KUBECONFIG=$CLUSTER "$@"; return; fi
  [ -n "${PIECEWORK_BINARY:-}" ] || (cd "$repository" && cargo build -q --locked)
  local piecework=${PIECEWORK_BINARY:-$repository/target/debug/piecework}
  "$repository/scripts/busybox-image" "$work/image" >/dev/null
  "$piecework" image import --data-dir "$work/data" --name busybox:1.35 "$work/image" >/dev/null
  "$piecework" with --data-dir "$work/data" -- "$@"
}
