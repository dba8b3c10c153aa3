"""Runs a Job with Prefect's KubernetesJob block."""

import sys

from prefect_kubernetes.flows import run_namespaced_job
from prefect_kubernetes.jobs import KubernetesJob

SCRIPTS = {"succeed": "echo result: $((6 * 7))", "fail": "echo input is missing; exit 3"}

name = sys.argv[1]
container = {
    "name": "main",
    "image": "busybox",
    "imagePullPolicy": "IfNotPresent",
    "command": ["sh", "-c", SCRIPTS[name]],
}
manifest = {
    "apiVersion": "batch/v1",
    "kind": "Job",
    "metadata": {"name": name},
    "spec": {
        "backoffLimit": 0,
        "template": {"spec": {"restartPolicy": "Never", "containers": [container]}},
    },
}
run_namespaced_job(KubernetesJob(v1_job=manifest, interval_seconds=1), print_func=print)
