#!/usr/bin/env bash
# Uses a custom resource through Helm and kubectl. Its output must be the same with either server.
set -euxo pipefail
cp -r ../../cases/greeting-chart "$HOME/chart"
cd "$HOME/chart"
crd=crd/greetings.example.com

fails_with() { # fails_with TEXT COMMAND...
  local output
  if output=$("${@:2}" 2>&1); then return 1; fi
  [[ $output = *"$1"* ]]
}
has_short_name() { [ "$(kubectl get $crd -o 'jsonpath={.spec.names.shortNames[0]}')" = "$1" ]; }

# Helm does not wait for an object without a status, but does for one that is not ready.
helm install first . --wait --timeout=2m >&2
kubectl patch greeting first --subresource=status --type=merge \
  --patch='{"status": {"conditions": [{"type": "Ready", "status": "False"}]}}'
fails_with 'deadline exceeded' helm upgrade first . --wait --timeout=2s

kubectl api-resources --categories=messages
kubectl get hi
kubectl explain greetings.spec
kubectl explain greetings.spec.text --output=plaintext-openapiv2
kubectl explain greetings.status --recursive

# An upgrade leaves the definition alone, and another release replaces it.
sed -i 's/\[hi\]/[hey]/' crds/greetings.yaml
helm upgrade first . >&2
has_short_name hi
helm install second . >&2
has_short_name hey
kubectl patch $crd --type=merge --patch='{"spec": {"names": {"shortNames": ["ho"]}}}'
fails_with 'conflict with "kubectl-patch"' helm install third .

helm uninstall first --wait --timeout=2m
kubectl get greetings
kubectl delete $crd --timeout=2m
kubectl create --filename=crds
kubectl wait $crd --for=jsonpath='{.status.conditions[?(@.type=="Established")].status}'=True
[ "$(kubectl get greetings 2>&1)" = "No resources found in default namespace." ]
