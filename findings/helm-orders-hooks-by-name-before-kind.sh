#!/usr/bin/env bash
# Helm 4.2.0: `helm template` prints hooks by kind, but `helm install` creates those of equal weight
# by name. A hook Job therefore runs before its hook Secret exists if its name sorts first.
#
# Output seen:
#   template: kind: Secret kind: Job
#   created while the Job runs: job.batch/migrate
#
# Requires micromamba, etcd, curl, openssl and python3.
set -euo pipefail
# shellcheck source=findings/lib/apiserver.bash
. "$(dirname "$0")/lib/apiserver.bash"
start_apiserver kubernetes-server=1.34.3 kubernetes-client=1.34.3 kubernetes-helm=4.2.0

mkdir -p chart/templates
echo '{apiVersion: v2, name: chart, version: 1.0.0}' > chart/Chart.yaml
cat > chart/templates/hooks.yaml <<'YAML'
apiVersion: batch/v1
kind: Job
metadata: {name: migrate, annotations: {helm.sh/hook: pre-install}}
spec: {template: {spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}}
---
apiVersion: v1
kind: Secret
metadata: {name: password, annotations: {helm.sh/hook: pre-install}}
YAML
export HOME=$work KUBECONFIG=/dev/null
env/bin/helm template chart | grep ^kind | xargs echo template:
# Without a node, the Job never ends.
env/bin/helm install r chart --timeout 5s --kube-token "$token" \
  --kube-apiserver "https://127.0.0.1:$port" --kube-ca-file certs/apiserver.crt &>/dev/null || true
kubectl get job/migrate secret/password --ignore-not-found -o name |
  xargs echo created while the Job runs:
