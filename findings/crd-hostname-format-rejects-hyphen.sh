#!/usr/bin/env bash
# kube-apiserver 1.34.3: `format: hostname` in a CustomResourceDefinition rejects a name without dots
# if it has a hyphen anywhere but in second place, such as `my-host`.
#
# Output seen:
#   pot.example.com/a serverside-applied
#   pot.example.com/b serverside-applied
#   host in body must be of type hostname: "my-host"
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

kubectl create -f - >/dev/null <<'YAML'
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: pots.example.com}
spec:
  group: example.com
  scope: Cluster
  names: {plural: pots, kind: Pot}
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        properties:
          host: {type: string, format: hostname}
YAML
kubectl wait --for condition=Established crd/pots.example.com >/dev/null
apply() {
  printf 'apiVersion: example.com/v1\nkind: Pot\nmetadata: {name: %s}\n%s\n' "$1" "$2" |
    kubectl apply --server-side -f - 2>&1
}
apply a 'host: m-host'
apply b 'host: my-host.example'
(apply c 'host: my-host' || true) | grep -o 'host in body must be of type hostname.*'
