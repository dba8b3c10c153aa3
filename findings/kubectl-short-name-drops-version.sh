#!/usr/bin/env bash
# kubectl 1.34.3: in RESOURCE.VERSION.GROUP, the version is silently ignored if RESOURCE is a short
# name. `hpa.v1.autoscaling` returns autoscaling/v2 objects, which have different fields.
#
# Output seen:
#   full name: autoscaling/v1
#   short name: autoscaling/v2
#
# Requires micromamba, etcd, curl, openssl and python3.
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

kubectl create deployment queue --image queue >/dev/null
kubectl autoscale deployment queue --max 2 >/dev/null
full=$(kubectl get horizontalpodautoscalers.v1.autoscaling queue -o 'jsonpath={.apiVersion}')
short=$(kubectl get hpa.v1.autoscaling queue -o 'jsonpath={.apiVersion}')
echo "full name: $full"
echo "short name: $short"
[ "$full" = autoscaling/v1 ] && [ "$short" = autoscaling/v2 ]
