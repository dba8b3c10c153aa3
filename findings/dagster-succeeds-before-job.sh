#!/usr/bin/env bash
# dagster-k8s 0.29.27: k8s_job_op succeeds once `parallelism` Pods have succeeded, regardless of
# `completions`. The run is reported as successful while the Job continues, even if it then fails.
#
# Output seen with Kubernetes 1.34.3:
#   Dagster run succeeded: True
#   Job: Failed
#
# Requires Python 3.11 on Debian 12. Set CLUSTER to a Kubernetes kubeconfig.
set -euo pipefail
# shellcheck source=findings/lib/engine.bash
. "$(dirname "$0")/lib/engine.bash"
install_engine dagster==1.13.27 dagster-k8s==0.29.27

cat > example.py <<'EOF'
from dagster import job
from dagster_k8s import k8s_job_op
from kubernetes import client, watch

config = {
    "image": "busybox:1.35",
    "image_pull_policy": "IfNotPresent",
    "command": ["sh", "-c", '[ "$JOB_COMPLETION_INDEX" = 0 ] || { sleep 20; exit 3; }'],
    "namespace": "default",
    "load_incluster_config": False,
    "job_spec_config": {"completions": 2, "completion_mode": "Indexed"},
}

@job
def shards():
    k8s_job_op.configured(config, name="two_shards")()

run = shards.execute_in_process({"loggers": {"console": {"config": {"log_level": "ERROR"}}}})
print("Dagster run succeeded:", run.success)
events = watch.Watch().stream(client.BatchV1Api().list_namespaced_job, "default", resource_version="0",
                              label_selector=f"dagster/run-id={run.run_id}", timeout_seconds=120)
outcome = next(condition.type for event in events
               for condition in event["object"].status.conditions or []
               if condition.type in ("Complete", "Failed"))
print("Job:", outcome)
assert run.success and outcome == "Failed"
EOF
with_cluster python -W ignore example.py
