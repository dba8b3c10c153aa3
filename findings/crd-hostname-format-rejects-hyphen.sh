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
# shellcheck source=findings/lib/apiserver.bash
. "$(dirname "$0")/lib/apiserver.bash"
start_apiserver kubernetes-server=1.34.3 kubernetes-client=1.34.3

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
