"""Runs a Job with Airflow's KubernetesJobOperator."""

from airflow.providers.cncf.kubernetes.operators.job import KubernetesJobOperator
from airflow.sdk import DAG

SCRIPTS = {"succeed": "echo result: $((6 * 7))", "fail": "echo input is missing; exit 3"}

for name, script in SCRIPTS.items():
    with DAG(name):
        KubernetesJobOperator(
            task_id=name,
            image="busybox",
            image_pull_policy="IfNotPresent",
            cmds=["sh", "-c", script],
            in_cluster=False,
            backoff_limit=0,
            wait_until_job_complete=True,
            job_poll_interval=1,
            # The operator does not pause between tries, so the default of 3 can miss the Pod.
            discover_pods_retry_number=1000,
        )
