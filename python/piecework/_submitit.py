"""The submitit plugin behind `AutoExecutor(cluster="piecework")`.

Each submission is one Job, and submitit's job `NAME_3` is item 3 of the Job `NAME`. Functions,
values and logs are files in submitit's folder. Everything else goes through the command line.
"""

from __future__ import annotations

import json
import logging
import math
import os
import re
import subprocess
import sys
import time
import uuid
import warnings
from dataclasses import dataclass, field
from typing import Any

from submitit.core import core, job_environment, submission, utils

from ._binary import find_binary

log = logging.getLogger("piecework")

# How long a Job's states are reused. Forced checks have a limit too, as they are made per item.
MAX_AGE_SECONDS = {"standard": 2, "force": 0.2, "cache": math.inf}
# The limit for one query, after which the server counts as unreachable.
QUERY_TIMEOUT_SECONDS = 120

# Programs compare `job.state` with Slurm's names.
STATES = {"Pending": "PENDING", "Running": "RUNNING", "Succeeded": "COMPLETED"}
FAILURE_STATES = {
    "Cancelled": "CANCELLED",
    "DeadlineExceeded": "TIMEOUT",
    "OOMKilled": "OUT_OF_MEMORY",
}
UNFINISHED_STATES = ("PENDING", "RUNNING", "UNKNOWN")
CHECKPOINT_METHODS = ("checkpoint", "__submitit_checkpoint__")


def run_command(*arguments: str, timeout: float | None = None) -> subprocess.CompletedProcess[str]:
    """Run a subcommand and capture its output, whatever its exit code."""
    return subprocess.run(
        [find_binary(), *arguments],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        encoding="utf-8",
        errors="replace",
        timeout=timeout,
        check=False,
    )


def query(*arguments: str) -> Any:
    """Return a subcommand's JSON, or raise `ConnectionError` if it gives no answer."""
    try:
        result = run_command(*arguments, "--output=json", timeout=QUERY_TIMEOUT_SECONDS)
        return json.loads(result.stdout)
    except subprocess.TimeoutExpired as error:
        raise ConnectionError(str(error)) from None
    except json.JSONDecodeError:
        raise ConnectionError(result.stderr.strip()) from None


def split_job_id(job_id: str) -> tuple[str, str]:
    """Return the Job's name and the item's index."""
    name, index = job_id.split("_")
    return name, index


def describe_item(item: dict[str, Any], job: dict[str, Any]) -> dict[str, str]:
    """Return the value of `get_info()`, given records of `results` and `wait`."""
    cause = job if item["state"] in ("Stopped", "NotStarted") and job["reason"] else item
    state = STATES.get(item["state"]) or FAILURE_STATES.get(cause["reason"], "FAILED")
    return {"State": state, "Reason": cause["reason"] or "", "Message": cause["message"] or ""}


@dataclass
class JobStatus:
    """The last known states of one Job's items."""

    name: str
    items: dict[str, dict[str, str]] = field(default_factory=dict)
    # The state of any item that `items` lacks.
    default: dict[str, str] = field(default_factory=lambda: {"State": "UNKNOWN"})
    checked_at: float = -math.inf
    is_unreachable: bool = False

    def refresh(self) -> None:
        try:
            self._read()
            self.is_unreachable = False
        except ConnectionError as error:
            if not self.is_unreachable:
                log.warning("cannot get the state of Job %s, and will retry: %s", self.name, error)
            self.is_unreachable = True
        self.checked_at = time.monotonic()

    def _read(self) -> None:
        try:
            items = query("results", self.name)
        except ConnectionError:
            items = None
        # This comes second, because it tells whether `results` had a server to ask.
        job = query("wait", self.name, "--timeout=0")
        if job["state"] == "Unreachable":
            raise ConnectionError(job["message"])
        if items is not None:
            self.items = {str(item["index"]): describe_item(item, job) for item in items}
        elif job["state"] not in ("Waiting", "Suspended", "Running"):
            # The records are gone. Only the files can tell which items have succeeded.
            self.items = {}
            self.default = {"State": "NOT_FOUND", "Reason": "", "Message": job["message"]}


class PieceworkWatcher(core.InfoWatcher):
    """Answers for all items of a Job from one query."""

    def __init__(self) -> None:
        super().__init__()
        self._jobs: dict[str, JobStatus] = {}

    def get_info(self, job_id: str, mode: str = "standard") -> dict[str, str]:
        name, index = split_job_id(job_id)
        status = self._jobs.setdefault(name, JobStatus(name))
        is_unfinished = status.items.get(index, status.default)["State"] in UNFINISHED_STATES
        if is_unfinished and time.monotonic() - status.checked_at > MAX_AGE_SECONDS[mode]:
            status.refresh()
        return status.items.get(index, status.default)

    def get_state(self, job_id: str, mode: str = "standard") -> str:
        return self.get_info(job_id, mode)["State"]

    def update(self) -> None:
        for status in self._jobs.values():
            status.refresh()

    def clear(self) -> None:
        self._jobs.clear()


class PieceworkJob(core.Job[core.R]):
    """One item of a Job."""

    watcher = PieceworkWatcher()
    # The item runs on this host, so its result is visible as soon as it has ended.
    _results_timeout_s = 0

    def wait(self) -> None:
        """Notice the result within a tenth of the wait so far, where submitit takes a second."""
        start = time.monotonic()
        while not self.done():
            time.sleep(min(0.005 + (time.monotonic() - start) / 10, 1))

    def cancel(self, check: bool = True) -> None:
        name, index = split_job_id(self.job_id)
        result = run_command("cancel", name, f"--index={index}")
        if check and result.returncode != 0 and not self.done(force_check=True):
            raise RuntimeError(f"cannot cancel {self.job_id}: {result.stderr.strip()}")


class PieceworkExecutor(core.Executor):
    """Submits functions to a piecework server on this host."""

    job_class = PieceworkJob

    @classmethod
    def affinity(cls) -> int:
        return 0  # Only on request.

    @classmethod
    def _valid_parameters(cls) -> set[str]:
        # AutoExecutor gives an unprefixed parameter to the last executor that declares it, so
        # `array_parallelism` here would take that parameter away from Slurm.
        return {"parallelism"}

    def _internal_update_parameters(self, **parameters: Any) -> None:
        for name in ("nodes", "tasks_per_node"):
            if (value := parameters.get(name, 1)) != 1:
                raise ValueError(f"piecework runs one process per job: {name}={value} must be 1")
        self.parameters.update(parameters)

    def _list_options(self) -> list[str]:
        get = self.parameters.get
        options = []
        if (count := get("parallelism")) is not None:
            options.append(f"--parallelism={count}")
        if (count := get("cpus_per_task")) is not None:
            options.append(f"--cpus={count}")
        # As in Slurm, 0 requests no GPU and sets no limit.
        if count := get("gpus_per_node"):
            options.append(f"--gpus={count}")
        if gigabytes := get("mem_gb"):
            options.append(f"--memory={math.ceil(gigabytes * 1024)}Mi")
        if minutes := get("timeout_min"):
            options.append(f"--timeout={math.ceil(minutes * 60)}s")
        return options

    def _internal_process_submissions(
        self, delayed_submissions: list[utils.DelayedSubmission]
    ) -> list[core.Job[Any]]:
        # Choosing the name here lets the pickles exist before any item starts.
        words = re.findall("[a-z0-9]+", self.parameters.get("name", "").lower()[:32])
        name = "-".join([*(words or ["submitit"]), uuid.uuid4().hex[:10]])
        jobs: list[core.Job[Any]] = []
        for index, delayed in enumerate(delayed_submissions):
            if any(hasattr(delayed.function, method) for method in CHECKPOINT_METHODS):
                warnings.warn("piecework does not call checkpoint() or requeue a job")
            job: core.Job[Any] = PieceworkJob(self.folder, f"{name}_{index}")
            job.paths.folder.mkdir(parents=True, exist_ok=True)
            delayed.dump(job.paths.submitted_pickle)
            jobs.append(job)

        settings = {
            "name": name,
            "folder": str(self.folder),
            "path": [os.path.abspath(entry) for entry in sys.path],
            "stderr_to_stdout": self.parameters.get("stderr_to_stdout", False),
        }
        settings_path = jobs[0].paths.folder / f"{name}_settings.json"
        settings_path.write_text(json.dumps(settings))
        options = [f"--name={name}", f"--array=0-{len(jobs) - 1}", *self._list_options()]
        # A placeholder of our own leaves braces in the paths alone.
        command = [sys.executable, "-u", "-m", __name__, str(settings_path), "@INDEX@"]
        result = run_command("submit", "--host", "--replace=@INDEX@", *options, "--", *command)
        if result.returncode != 0:
            raise utils.FailedSubmissionError(result.stderr.strip())
        sys.stderr.write(result.stderr)
        return jobs


class PieceworkJobEnvironment(job_environment.JobEnvironment):
    """What `submitit.JobEnvironment()` returns inside an item."""

    _env = {
        "job_id": "SUBMITIT_PIECEWORK_JOB",
        "array_job_id": "SUBMITIT_PIECEWORK_JOB",
        "array_task_id": "SUBMITIT_PIECEWORK_INDEX",
    }
    num_tasks = num_nodes = 1
    node = global_rank = local_rank = 0

    def _handle_signals(self, paths: utils.JobPaths, submission: utils.DelayedSubmission) -> None:
        """Keep the defaults: submitit would ignore the SIGTERM of a time limit or cancellation."""


def run_item(settings_path: str, index: str) -> None:
    """Run one function, with its output in the files that submitit reads."""
    with open(settings_path) as file:
        settings = json.load(file)
    os.environ["SUBMITIT_EXECUTOR"] = PieceworkJobEnvironment.name()
    os.environ["SUBMITIT_PIECEWORK_JOB"] = settings["name"]
    os.environ["SUBMITIT_PIECEWORK_INDEX"] = index
    # The pickle refers to modules by name, including those beside the submitter's script.
    sys.path[:] = settings["path"]

    paths = utils.JobPaths(settings["folder"], f"{settings['name']}_{index}")
    error_path = paths.stdout if settings["stderr_to_stdout"] else paths.stderr
    print(f"stdout is in {paths.stdout}\nstderr is in {error_path}", file=sys.stderr)
    for path, stream in ((paths.stdout, sys.stdout), (error_path, sys.stderr)):
        with path.open("ab") as file:
            os.dup2(file.fileno(), stream.fileno())
    submission.process_job(settings["folder"])


if __name__ == "__main__":
    run_item(*sys.argv[1:])
