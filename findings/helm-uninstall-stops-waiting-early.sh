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
work=$(mktemp -d) servers=()
trap 'kill -9 "${servers[@]}"; wait 2>/dev/null; rm -rf "$work"' EXIT
cd "$work"
micromamba create -q -y -p "$work/env" --override-channels -c conda-forge \
  kubernetes-server=1.34.3 kubernetes-helm=4.2.0 >/dev/null
find_port() { python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])'; }
store=http://127.0.0.1:$(find_port) port=$(find_port) token=$(openssl rand -hex 16)
etcd --listen-client-urls "$store" --advertise-client-urls "$store" \
  --listen-peer-urls "http://127.0.0.1:$(find_port)" &>etcd.log &
servers+=($!)
openssl genrsa -out key 2048 2>/dev/null
echo "$token,admin,admin,system:masters" > tokens
env/bin/kube-apiserver --etcd-servers "$store" --cert-dir certs --token-auth-file tokens \
  --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port "$port" \
  --endpoint-reconciler-type none --service-account-issuer https://example.com \
  --service-account-key-file key --service-account-signing-key-file key &>apiserver.log &
servers+=($!)
curl -skf --retry 60 --retry-delay 1 --retry-all-errors -H "Authorization: Bearer $token" \
  "https://127.0.0.1:$port/api/v1/namespaces/default" >/dev/null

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
