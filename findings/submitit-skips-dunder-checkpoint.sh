#!/usr/bin/env bash
# submitit 1.5.4: DelayedSubmission prefers a callable's `__submitit_checkpoint__` method to
# `checkpoint`, but the signal handler tests only for `checkpoint`. A callable with just the former
# is not checkpointed at its time limit.
#
# Output seen:
#   checkpoint: resumed
#   __submitit_checkpoint__: timed-out and not checkpointable
#
# Requires python3 with venv.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m venv env
env/bin/pip -q --disable-pip-version-check install --no-compile submitit==1.5.4

env/bin/python - <<'PYTHON'
import signal

import submitit


def run(self):
    signal.raise_signal(signal.SIGUSR2)


def save(self):
    return submitit.helpers.DelayedSubmission(str, "resumed")


executor = submitit.AutoExecutor("logs", cluster="local")
job = executor.submit(type("Task", (), {"__call__": run, "checkpoint": save})())
print("checkpoint:", job.result())
job = executor.submit(type("Task", (), {"__call__": run, "__submitit_checkpoint__": save})())
reason = "timed-out and not checkpointable"
assert reason in str(job.exception())
print("__submitit_checkpoint__:", reason)
PYTHON
