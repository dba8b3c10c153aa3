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
# shellcheck source=findings/lib/apiserver.bash
. "$(dirname "$0")/lib/apiserver.bash"
start_apiserver kubernetes-server=1.34.3 kubernetes-client=1.34.3

kubectl create deployment queue --image queue >/dev/null
kubectl autoscale deployment queue --max 2 >/dev/null
full=$(kubectl get horizontalpodautoscalers.v1.autoscaling queue -o 'jsonpath={.apiVersion}')
short=$(kubectl get hpa.v1.autoscaling queue -o 'jsonpath={.apiVersion}')
echo "full name: $full"
echo "short name: $short"
[ "$full" = autoscaling/v1 ] && [ "$short" = autoscaling/v2 ]
