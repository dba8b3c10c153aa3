"""Runs the real Snakemake with examples/snakemake-profile."""

import json
import os
import signal
from pathlib import Path

import pytest

PROFILE = Path(__file__).resolve().parents[3] / "examples/snakemake-profile"
SNAKEFILE = """
rule first:
    output: "gpu-{number}"
    resources: gpu=1, mem="800MB"
    shell: "echo $CUDA_VISIBLE_DEVICES > {output}"

rule second:
    input: "gpu-1", "gpu-2"
    output: "gpus"
    threads: 4096
    shell: "cat {input} > {output}"

rule fail:
    output: "never"
    shell: "echo input is missing; exit 3"

rule block:
    output: "blocked-{number}"
    resources: runtime=lambda wildcards: int(wildcards.number)
    shell: "touch started; until [ -e release ]; do sleep 0.2; done; touch {output}"

rule unsupported:
    output: "model"
    resources: gpu=1, gpu_model="a100"
    shell: "touch {output}"
"""


@pytest.fixture
def snakemake(queue):
    """Starts Snakemake for some targets."""
    queue.write("Snakefile", SNAKEFILE)
    options = [f"--profile={PROFILE}", "--seconds-between-status-checks=1"]
    return lambda *targets: queue.start("snakemake", *targets, *options)


def test_dependent_rules_get_their_gpus(queue, snakemake):
    assert snakemake("gpus").wait(300) == 0
    gpus = (queue.directory / "gpus").read_text().split()
    assert len(gpus) == 2 and set(gpus) <= {"0", "1"}
    assert [job["state"] for job in queue.list_jobs()] == ["Complete"] * 3
    limits = "jsonpath={.items[*].spec.template.spec.containers[0].resources.limits.memory}"
    assert queue.call("get", "jobs", "-o", limits).stdout.split() == ["800M"] * 2


def test_failures_and_unsupported_resources_are_reported(queue, snakemake):
    assert snakemake("never", "model", "--keep-going").wait(300) == 1
    assert "does not support the resource gpu_model" in queue.output
    [job] = queue.list_jobs()
    assert f"Job {job['name']} is Failed" in queue.output
    assert "input is missing\n" in queue.call("logs", f"job/{job['name']}").stdout


def test_a_rule_times_out(queue, snakemake):
    assert snakemake("blocked-1").wait(300) == 1
    [job] = queue.list_jobs()
    assert [item["reason"] for item in queue.list_items(job)] == ["DeadlineExceeded"]


@pytest.mark.parametrize("is_checking_status", [False, True])
def test_ctrl_c_cancels_all_jobs(queue, snakemake, is_checking_status):
    process = snakemake("blocked-10", "blocked-11", "blocked-12")
    queue.wait_for_file("started")
    queue.wait_until(lambda: queue.output.count("Submitted job") == 3)
    if is_checking_status:
        stall = '[ "$1" != wait ] || { touch checking; sleep 600; }\nexec'
        program = queue.root / "bin/piecework"
        program.write_text(program.read_text().replace("\nexec", f"\n{stall}"))
        queue.wait_for_file("checking")
    os.killpg(process.pid, signal.SIGINT)
    assert process.wait(300) != 0
    names = [job["name"] for job in queue.list_jobs()]
    outcomes = [queue.call("wait", name, "--timeout=1m", "-o", "json") for name in names]
    assert [json.loads(outcome.stdout)["reason"] for outcome in outcomes] == ["Cancelled"] * 3


def test_an_unreachable_server_is_not_a_failure(queue, snakemake):
    process = snakemake("blocked-10")
    queue.wait_for_file("started")
    queue.server.kill()
    queue.server.wait()
    queue.wait_until(lambda: process.poll() is not None or "is Unreachable" in queue.output)
    (queue.directory / "release").touch()
    queue.start_server()
    assert process.wait(300) == 0
