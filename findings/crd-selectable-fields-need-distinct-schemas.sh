#!/usr/bin/env bash
# kube-apiserver 1.34.3: a CustomResourceDefinition whose versions have equal schemas is rejected if
# only one has `selectableFields`. It is accepted once the schemas differ, even by a description.
#
# Output seen:
#   customresourcedefinition.apiextensions.k8s.io/pots.example.com created (server dry run)
#   selectableFields: Invalid value: "": may only be set when `version.schema.openAPIV3Schema` is not included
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

create() {
  kubectl create --dry-run=server -f - 2>&1 <<YAML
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
    storage: false
    schema:
      openAPIV3Schema: {description: $1, type: object, properties: {size: {type: integer}}}
  - name: v2
    served: true
    storage: true
    selectableFields: [{jsonPath: .size}]
    schema:
      openAPIV3Schema: {description: $2, type: object, properties: {size: {type: integer}}}
YAML
}
create old new
(create same same || true) | grep -o 'selectableFields: .* is not included'
