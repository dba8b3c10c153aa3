#!/usr/bin/env bash
# Helm 4.2.0: `helm template` prints hooks by kind, but `helm install` creates those of equal weight
# by name. A hook Job therefore runs before its hook Secret exists if its name sorts first.
#
# Output seen:
#   template: kind: Secret kind: Job
#   created while the Job runs: job.batch/migrate
#
# Requires micromamba, etcd, curl, openssl and python3.
set -euo pipefail
work=$(mktemp -d) servers=()
trap 'kill -9 "${servers[@]}"; wait 2>/dev/null; rm -rf "$work"' EXIT
cd "$work"
micromamba create -q -y -p "$work/env" --override-channels -c conda-forge \
  kubernetes-server=1.34.3 kubernetes-client=1.34.3 kubernetes-helm=4.2.0 >/dev/null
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
kubectl() {
  env/bin/kubectl --kubeconfig /dev/null --cache-dir cache --token "$token" \
    --server "https://127.0.0.1:$port" --certificate-authority certs/apiserver.crt "$@"
}

mkdir -p chart/templates
echo '{apiVersion: v2, name: chart, version: 1.0.0}' > chart/Chart.yaml
cat > chart/templates/hooks.yaml <<'YAML'
apiVersion: batch/v1
kind: Job
metadata: {name: migrate, annotations: {helm.sh/hook: pre-install}}
spec: {template: {spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}}
---
apiVersion: v1
kind: Secret
metadata: {name: password, annotations: {helm.sh/hook: pre-install}}
YAML
export HOME=$work KUBECONFIG=/dev/null
env/bin/helm template chart | grep ^kind | xargs echo template:
# Without a node, the Job never ends.
env/bin/helm install r chart --timeout 5s --kube-token "$token" \
  --kube-apiserver "https://127.0.0.1:$port" --kube-ca-file certs/apiserver.crt &>/dev/null || true
kubectl get job/migrate secret/password --ignore-not-found -o name |
  xargs echo created while the Job runs:
