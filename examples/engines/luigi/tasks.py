"""Runs a Job with Luigi's KubernetesJobTask."""

import luigi
from luigi.contrib.kubernetes import KubernetesJobTask

SCRIPTS = {"succeed": "echo result: $((6 * 7))", "fail": "echo input is missing; exit 3"}


class Script(KubernetesJobTask):
    name = luigi.ChoiceParameter(choices=SCRIPTS)
    backoff_limit = 0
    poll_interval = 1
    print_pod_logs_on_exit = True

    @property
    def spec_schema(self):
        container = {
            "name": "main",
            "image": "busybox",
            "imagePullPolicy": "IfNotPresent",
            "command": ["sh", "-c", SCRIPTS[self.name]],
        }
        return {"containers": [container]}

    def complete(self):
        return False
