"""Runs the examples in examples/engines. scripts/test-engines installs what they need."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
from piecework import find_binary

REPOSITORY = Path(__file__).resolve().parents[3]
INSTALLED = REPOSITORY / "target/engines"
TIMEOUT_SECONDS = 600

BUSYBOX = pytest.mark.piecework(images=[INSTALLED / "tools/image"])
TOIL_IMAGE = pytest.mark.piecework(images=[INSTALLED / "toil/image"])
HOST_IMAGE = pytest.mark.piecework("--allow-host-image")


def define_case(engine, image, exit_code, report):
    """`exit_code` is that of the failing container, and `report` is what the engine then prints."""
    return pytest.param(engine, exit_code, report, id=engine, marks=image)


@pytest.mark.parametrize(
    ("engine", "exit_code", "report"),
    [
        define_case("airflow", BUSYBOX, 3, "is failed with error 'BackoffLimitExceeded'"),
        define_case("dagster", BUSYBOX, 3, "Terminated with exit code 3"),
        define_case("luigi", BUSYBOX, 3, "there were failed tasks"),
        define_case("prefect", BUSYBOX, 3, "failed due to ['BackoffLimitExceeded']"),
        # These two run the step under a worker of their own, which has its own exit code.
        define_case("snakemake", HOST_IMAGE, 1, "At least one job did not complete successfully"),
        define_case("toil", TOIL_IMAGE, 1, "contains 1 failed jobs: 'fail'"),
    ],
)
def test_example(piecework, tmp_path, engine, exit_code, report):
    directory = tmp_path / engine
    leftovers = shutil.ignore_patterns("state", ".*")
    shutil.copytree(REPOSITORY / "examples/engines" / engine, directory, ignore=leftovers)

    status, _ = run_example(directory, "succeed")
    assert status == 0
    [succeeded] = list_jobs(piecework)
    check_job(piecework, succeeded, "Complete", 0, "result: 42")

    status, output = run_example(directory, "fail")
    assert status == 1
    assert report in output
    [failed] = list_jobs(piecework) - {succeeded}
    check_job(piecework, failed, "Failed", exit_code, "input is missing")


@HOST_IMAGE
@pytest.mark.parametrize("engine", ["mpi", "pytorch", "spark"])
def test_gang(piecework, tmp_path, engine):
    directory = tmp_path / engine
    shutil.copytree(REPOSITORY / "examples/engines" / engine, directory)

    status, output = run_example(directory, "succeed")
    assert status == 0
    assert "result: 42 from 2 members\n" in output

    status, output = run_example(directory, "fail")
    assert status == 1
    assert "input is missing\n" in output
    job = json.loads(piecework.run("get", f"job/{engine}-fail", "-o", "json").stdout)
    assert (job["status"].get("succeeded"), job["status"]["failed"]) == (None, 1)


@HOST_IMAGE
def test_dask_operator(piecework, tmp_path):
    directory = tmp_path / "dask"
    shutil.copytree(REPOSITORY / "examples/engines/dask", directory)

    status, output = run_example(directory, "succeed")
    assert status == 0
    assert "result: 42\n" in output

    status, output = run_example(directory, "fail")
    assert status == 1
    assert "input is missing\n" in output
    states = piecework.run("get", "daskjobs", "-o", "jsonpath={.items[*].status.jobStatus}")
    assert states.stdout.split() == ["Failed", "Successful"]


def run_example(directory, step):
    """Return the engine's exit status and output."""
    path = [INSTALLED / directory.name / "bin", find_binary().parent, os.environ["PATH"]]
    # The caller's settings could connect an engine to a real deployment.
    environment = {
        "HOME": str(directory.parent),
        "KUBECONFIG": os.environ["KUBECONFIG"],
        "PATH": os.pathsep.join(map(str, path)),
    }
    log = directory.parent / f"{step}.log"
    with log.open("w") as file:
        process = subprocess.Popen(
            ["./run", step],
            cwd=directory,
            env=environment,
            stdout=file,
            stderr=file,
            start_new_session=True,
        )
    try:
        return process.wait(TIMEOUT_SECONDS), log.read_text()
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        print(log.read_text())


def read_history(server, *arguments):
    return json.loads(server.run("history", "-o", "json", *arguments).stdout)


def list_jobs(server):
    """Return the names of all Jobs, including those that the engine has deleted."""
    return {job["name"] for job in read_history(server)["items"]}


def check_job(server, name, outcome, exit_code, message):
    # An engine that watches the Pod can exit, or delete the Job, before the Job has its condition.
    server.run("wait", f"job/{name}", check=False, timeout=TIMEOUT_SECONDS)
    record = read_history(server, name)
    assert record["state"] in (outcome, "Interrupted")
    exits = [(attempt.get("exitCode"), attempt["reason"]) for attempt in record["attempts"]]
    assert exits == [(exit_code, "Error" if exit_code else "Completed")]
    logs = server.run("logs", f"job/{name}")
    # The message must end a line, because workers also print the source of the step.
    assert f"{message}\n" in logs.stdout + logs.stderr
