#!/usr/bin/env bash
# Uses a custom resource through Helm and kubectl. Its output must be the same with either server.
# Usage: tools.sh LAG, the seconds that the server may take to establish and publish a definition.
set -euxo pipefail
lag=$1
cp -r ../../../cases/greeting-chart "$HOME/chart"
cd "$HOME/chart"
crd=crd/greetings.example.com

fails_with() { # fails_with TEXT COMMAND...
  local output
  if output=$("${@:2}" 2>&1); then return 1; fi
  [[ $output = *"$1"* ]]
}
within_lag() { # within_lag COMMAND...
  local deadline=$((SECONDS + lag))
  until "$@"; do
    ((SECONDS < deadline)) || return 1
    sleep 0.2
  done
}
has_no_greetings() {
  [ "$(kubectl get greetings 2>&1)" = "No resources found in default namespace." ]
}
has_short_name() { [ "$(kubectl get $crd -o 'jsonpath={.spec.names.shortNames[0]}')" = "$1" ]; }

# Helm does not wait for an object without a status, but does for one that is not ready.
within_lag helm install first . --wait --timeout=2m >&2
kubectl patch greeting first --subresource=status --type=merge \
  --patch='{"status": {"conditions": [{"type": "Ready", "status": "False"}]}}'
fails_with 'deadline exceeded' helm upgrade first . --wait --timeout=2s

kubectl api-resources --categories=messages
kubectl get hi
within_lag kubectl explain greetings.spec
within_lag kubectl explain greetings.spec.text --output=plaintext-openapiv2
kubectl explain greetings.status --recursive

# An upgrade leaves the definition alone, and another release replaces it.
sed -i 's/\[hi\]/[hey]/' crds/greetings.yaml
helm upgrade first . >&2
has_short_name hi
helm install second . >&2
has_short_name hey
kubectl patch $crd --type=merge --patch='{"spec": {"names": {"shortNames": ["ho"]}}}'
fails_with 'conflict with "kubectl-patch"' helm install third .

helm uninstall first --wait=legacy --timeout=2m
kubectl get greetings
kubectl delete $crd --timeout=2m
kubectl create --filename=crds
# This fails instead of waiting while the conditions are null.
within_lag kubectl wait $crd \
  --for=jsonpath='{.status.conditions[?(@.type=="Established")].status}'=True
within_lag has_no_greetings
