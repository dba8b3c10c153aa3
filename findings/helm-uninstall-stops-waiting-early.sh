#!/usr/bin/env bash
# Helm 4.2.0: `helm uninstall --wait` can return while a Deployment is still being deleted. An object
# counts as gone until its first status is known (statusObserver in pkg/kube/statuswait.go), and that
# of a Deployment takes further requests. A low --qps makes this certain. On a busy machine it also
# happens without one, and Helm may then fail at once with "still exists". `--wait=legacy` waits.
#
# Output seen:
#   --wait: release "watcher" uninstalled, and its Deployment exists
#   --wait=legacy: context deadline exceeded, and its Deployment exists
#
# Requires micromamba, etcd, curl, openssl and python3.
set -euo pipefail
# shellcheck source=findings/lib/apiserver.bash
. "$(dirname "$0")/lib/apiserver.bash"
start_apiserver kubernetes-server=1.34.3 kubernetes-helm=4.2.0

mkdir -p chart/templates
echo '{apiVersion: v2, name: chart, version: 1.0.0}' > chart/Chart.yaml
cat > chart/templates/web.yaml <<'YAML'
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ .Release.Name }}, finalizers: [example.com/keep]}
spec:
  selector: {matchLabels: {app: web}}
  template: {metadata: {labels: {app: web}}, spec: {containers: [{name: a, image: a}]}}
YAML
helm() {
  HOME=$work KUBECONFIG=/dev/null env/bin/helm --kube-token "$token" \
    --kube-apiserver "https://127.0.0.1:$port" --kube-ca-file certs/apiserver.crt "$@"
}

# Nothing removes the finalizer, so a correct wait ends with its timeout.
expect() { # expect RELEASE OPTION MESSAGE
  helm install "$1" chart >/dev/null
  local output
  output=$(helm uninstall "$1" "$2" --qps 2 --burst-limit 1 --timeout 10s 2>&1) || true
  [[ $output = *"$3" ]] || { echo "$2: $output" >&2; exit 1; }
  curl -skf -H "Authorization: Bearer $token" \
    "https://127.0.0.1:$port/apis/apps/v1/namespaces/default/deployments/$1" >/dev/null
  echo "$2: $3, and its Deployment exists"
}
expect watcher --wait 'release "watcher" uninstalled'
expect legacy --wait=legacy 'context deadline exceeded'
