#!/usr/bin/env bash
# kube-apiserver 1.34.3: when server-side apply removes the last field of a map in a custom object,
# the map becomes null and fails validation. The same manifest is accepted for a new object.
#
# Output seen:
#   pot.example.com/new serverside-applied
#   pot.example.com/old serverside-applied
#   The Pot "old" is invalid: spec: Invalid value: "null": spec in body must be of type object: "null"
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
          spec: {type: object, properties: {size: {type: integer}}}
YAML
kubectl wait --for condition=Established crd/pots.example.com >/dev/null
apply() {
  printf 'apiVersion: example.com/v1\nkind: Pot\nmetadata: {name: %s}\n%s\n' "$1" "$2" |
    kubectl apply --server-side -f - 2>&1
}
apply new 'spec: {}'
apply old 'spec: {size: 1}'
(apply old 'spec: {}' || true) | grep 'must be of type object: "null"'
