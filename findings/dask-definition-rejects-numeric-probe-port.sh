#!/usr/bin/env bash
# dask-kubernetes 2026.3.0 on kube-apiserver 1.34.3: the operator's definitions declare the port of a
# probe as a string, so a Pod spec that is valid elsewhere is refused if it gives a port number.
#
# Output seen:
#   podtemplate/a created
#   tcpSocket.port in body must be of type string: "integer"
#
# Requires micromamba, etcd, curl, openssl and python3 with pip.
set -euo pipefail
work=$(mktemp -d) servers=()
trap 'kill -9 "${servers[@]}"; wait 2>/dev/null; rm -rf "$work"' EXIT
cd "$work"
micromamba create -q -y -p "$work/env" --override-channels -c conda-forge \
  kubernetes-server=1.34.3 kubernetes-client=1.34.3 >/dev/null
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

python3 -m pip install -q --no-deps --target site dask-kubernetes==2026.3.0 2>/dev/null
kubectl create -f site/dask_kubernetes/operator/deployment/helm/*/crds &>/dev/null
kubectl wait --for condition=Established crd --all >/dev/null
pod='{spec: {containers: [{name: a, image: a, readinessProbe: {tcpSocket: {port: 8788}}}]}}'
create() {
  printf 'apiVersion: %s\nkind: %s\nmetadata: {name: a}\n%s\n' "$@" | kubectl create -f - 2>&1
}
create v1 PodTemplate "template: $pod"
(create kubernetes.dask.org/v1 DaskWorkerGroup "spec: {cluster: a, worker: $pod}" || true) |
  grep -o 'tcpSocket.port in body must be of type string.*'
