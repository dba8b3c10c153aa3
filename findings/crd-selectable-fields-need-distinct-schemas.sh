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
# shellcheck source=findings/lib/apiserver.bash
. "$(dirname "$0")/lib/apiserver.bash"
start_apiserver kubernetes-server=1.34.3 kubernetes-client=1.34.3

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
