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
# shellcheck source=findings/lib/apiserver.bash
. "$(dirname "$0")/lib/apiserver.bash"
start_apiserver kubernetes-server=1.34.3 kubernetes-client=1.34.3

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
