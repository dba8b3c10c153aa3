"""Runs sweeps of the real Hydra with `hydra/launcher=piecework`."""

import os
import signal

APPLICATION = """
import os, sys, time
from pathlib import Path
import hydra
from hydra.core.hydra_config import HydraConfig

@hydra.main(version_base=None)
def main(config):
    job = HydraConfig.get().job
    Path(f"started-{job.num}").touch()
    if config.step == "exit":
        sys.exit(0)
    if config.step == "block":
        time.sleep(600)
    if config.step == "gpu":
        gpu = Path("gpu-" + os.environ["CUDA_VISIBLE_DEVICES"])
        gpu.mkdir()
        while len(list(Path().glob("started-*"))) < 2:
            time.sleep(0.1)
        gpu.rmdir()
        Path(HydraConfig.get().runtime.output_dir, gpu.name).touch()
    Path(f"finished-{job.num}").touch()

main()
"""


def start_sweep(queue, *overrides):
    queue.write("steps.py", APPLICATION)
    return queue.start("python", "steps.py", "-m", "hydra/launcher=piecework", *overrides)


def test_example_is_one_job_with_a_directory_for_each_run(queue):
    assert queue.run("./run", "succeed") == 0
    results = sorted(queue.directory.glob("state/succeed/*/result.txt"))
    assert [path.read_text() for path in results] == ["12\n", "14\n", "42\n"]
    [job] = queue.list_jobs()
    assert job["items"] == 3

    assert queue.run("./run", "fail") == 1
    assert "ValueError: input is missing" in queue.output and "+number=null" in queue.output
    assert len(list(queue.directory.glob("state/fail/*/result.txt"))) == 2


def test_exiting_fails_one_run_and_later_runs_continue(queue):
    assert start_sweep(queue, "+step=exit,pass", "hydra.launcher.parallelism=1").wait(300) == 1
    assert "the run called sys.exit(0)" in queue.output
    assert (queue.directory / "finished-1").exists()


def test_a_run_times_out(queue):
    assert start_sweep(queue, "+step=block", "hydra.launcher.timeout_min=0.05").wait(300) == 1
    assert "state: TIMEOUT" in queue.output


def test_ctrl_c_cancels_the_job(queue):
    sweep = start_sweep(queue, "+step=block", "+seed=1,2,3", "hydra.launcher.parallelism=1")
    queue.wait_for_file("started-0")
    queue.wait_until(lambda: "Submitted Job" in queue.output)
    os.killpg(sweep.pid, signal.SIGINT)
    assert sweep.wait(300) != 0
    [job] = queue.list_jobs()
    assert '"reason": "Cancelled"' in queue.call("wait", job["name"], "-o", "json").stdout
    assert not (queue.directory / "started-1").exists()


def test_each_run_of_each_batch_has_a_gpu_and_a_directory(queue):
    options = ["hydra.launcher.gpus_per_node=1", "hydra.launcher.parallelism=3"]
    options.append("hydra.sweeper.max_batch_size=3")
    assert start_sweep(queue, "+step=gpu", "+seed=1,2,3,4", *options).wait(300) == 0
    gpus = sorted(queue.directory.glob("multirun/*/*/*/gpu-*"))
    assert [path.parent.name for path in gpus] == ["0", "1", "2", "3"]
    assert {path.name for path in gpus} == {"gpu-0", "gpu-1"}


def test_settings_are_rejected_by_name(queue):
    for override, name in [("hydra.launcher.nodes=2", "nodes"), ("+hydra.launcher.qos=a", "qos")]:
        assert start_sweep(queue, "+step=pass", override).wait(300) == 1
        assert any(name in line for line in queue.output.splitlines() if "Error" in line)
    assert queue.list_jobs() == []


def test_hydra_works_without_submitit(queue):
    queue.write("sitecustomize.py", "import sys; sys.modules['submitit'] = None")
    queue.environment["PYTHONPATH"] += f":{queue.directory}"
    assert queue.run("python", "app.py", "+number=1") == 0
    assert queue.output == ""
    assert queue.run("./run", "succeed") == 1
    assert "piecework[hydra]" in queue.output
