#!/usr/bin/env bash
# kubectl 1.34.3: `logs --selector` reads the logs of the Pods in an order that changes from call to
# call, although the server lists them by name. The output of an Indexed Job is therefore not in
# index order. These Pods have no node, so the script reads the order from kubectl's requests.
#
# Output seen in 40 calls:
#   item-0 item-1 item-2
#   item-1 item-2 item-0
#   item-2 item-0 item-1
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

kubectl create serviceaccount default >/dev/null
for index in 0 1 2; do kubectl run "item-$index" --image busybox --labels job=a >/dev/null; done
for _ in {1..40}; do
  kubectl logs --selector job=a -v 6 2>&1 | grep -oP 'pods/\Kitem-\d(?=/log)' | xargs
done | sort -u | tee orders
[ "$(wc -l < orders)" -gt 1 ]
