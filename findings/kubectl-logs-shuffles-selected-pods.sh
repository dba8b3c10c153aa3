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
# shellcheck source=findings/lib/apiserver.bash
. "$(dirname "$0")/lib/apiserver.bash"
start_apiserver kubernetes-server=1.34.3 kubernetes-client=1.34.3

kubectl create serviceaccount default >/dev/null
for index in 0 1 2; do kubectl run "item-$index" --image busybox --labels job=a >/dev/null; done
for _ in {1..40}; do
  kubectl logs --selector job=a -v 6 2>&1 | grep -oP 'pods/\Kitem-\d(?=/log)' | xargs
done | sort -u | tee orders
[ "$(wc -l < orders)" -gt 1 ]
