"""Runs a Job with Dagster's k8s_job_op."""

from dagster import in_process_executor, job
from dagster_k8s import k8s_job_op


def define_op(name, script):
    config = {
        "image": "busybox",
        "image_pull_policy": "IfNotPresent",
        "command": ["sh", "-c", script],
        "namespace": "default",
        "load_incluster_config": False,
    }
    return k8s_job_op.configured(config, name=name)


@job(executor_def=in_process_executor)
def succeed():
    define_op("multiply", "echo result: $((6 * 7))")()


@job(executor_def=in_process_executor)
def fail():
    define_op("read_input", "echo input is missing; exit 3")()
