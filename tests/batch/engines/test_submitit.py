"""Runs programs that use the real submitit with `cluster="piecework"`."""

import textwrap

PRELUDE = """
import os, signal, sys, time
from pathlib import Path
import submitit

executor = submitit.AutoExecutor("state/%j", cluster="piecework")

def wait_until(condition):
    while not condition():
        time.sleep(0.1)

def block(name):
    Path(f"started-{name}").touch()
    wait_until(Path("release").exists)
    return name

def describe_error(function, *arguments, **keywords):
    try:
        function(*arguments, **keywords)
    except Exception as error:
        return f"{type(error).__name__}: {error}"
    raise AssertionError("no exception")
"""


def start_program(queue, source):
    queue.write("code/program.py", PRELUDE + textwrap.dedent(source))
    return queue.start("python", "code/program.py")


def check_program(queue, source):
    assert start_program(queue, source).wait(300) == 0


def test_example_is_one_job_and_raises_remote_exceptions(queue):
    assert queue.run("./run", "succeed") == 0
    assert "result: 42\n" in queue.output
    [job] = queue.list_jobs()
    assert job["items"] == 3 and job["name"].startswith("double-")

    assert queue.run("./run", "fail") == 1
    assert "FailedJobError" in queue.output and "ValueError: input is missing" in queue.output


def test_submitting_starts_a_personal_server(queue, monkeypatch):
    monkeypatch.setitem(queue.environment, "PIECEWORK_DATA_DIR", str(queue.root / "personal"))
    try:
        assert queue.run("./run", "succeed") == 0
        assert "personal server" in queue.output and "result: 42\n" in queue.output
    finally:
        queue.call("server", "--stop")
        monkeypatch.undo()


def test_logs_environment_and_modules_beside_the_script(queue):
    queue.write("code/helper.py", """
        import sys, submitit

        def greet():
            print("to stdout")
            print("to stderr", file=sys.stderr)
            return submitit.JobEnvironment().job_id
    """)
    check_program(queue, """
        import pickle, helper

        executor.update_parameters(name="_Any name, é!")
        job = pickle.loads(pickle.dumps(executor.submit(helper.greet)))
        assert job.result() == job.job_id and job.job_id.startswith("any-name-")
        assert "to stdout" in job.stdout() and job.stderr() == "to stderr\\n"
        wait_until(lambda: job.state == "COMPLETED")

        executor.update_parameters(stderr_to_stdout=True)
        with executor.batch():
            job = executor.submit(helper.greet)
        job.wait()
        assert "to stdout\\nto stderr\\n" in job.stdout()
    """)


def test_a_job_that_ends_without_a_value_is_an_error(queue):
    check_program(queue, """
        exited, killed = executor.submit_array([sys.exit, lambda: signal.raise_signal(9)])
        assert "UncompletedJobError" in describe_error(exited.result)
        assert "state: FAILED" in describe_error(killed.result)

        executor.update_parameters(piecework_timeout_min=0.05)
        late = executor.submit(block, "late")
        assert "state: TIMEOUT" in describe_error(late.result), late.get_info()
        assert "Bypassing signal" not in (late.stderr() or "")
    """)


def test_cancelling_one_job_leaves_the_rest_of_its_array(queue):
    check_program(queue, """
        executor.update_parameters(piecework_parallelism=1)
        running, waiting, last = executor.map_array(block, "abc")
        wait_until(lambda: Path("started-a").exists() and running.state == "RUNNING")
        assert waiting.state == "PENDING"
        for job in (waiting, running):
            job.cancel()
        for job in (waiting, running):
            assert "state: CANCELLED" in describe_error(job.result), job.get_info()
        Path("release").touch()
        assert last.result() == "c" and not Path("started-b").exists()
        last.cancel()
    """)


def test_a_cancelled_array_is_queried_as_a_whole(queue):
    program = start_program(queue, """
        jobs = executor.map_array(block, range(200))
        wait_until(lambda: any(job.state == "RUNNING" for job in jobs))
        Path("ready").touch()
        assert all("state: CANCELLED" in describe_error(job.result) for job in jobs)
    """)
    queue.wait_for_file("ready")
    [job] = queue.list_jobs()
    queue.call("cancel", job["name"])
    assert program.wait(300) == 0
    assert len(queue.list_calls()) < 100


def test_each_job_has_a_gpu_to_itself(queue):
    check_program(queue, """
        def hold_gpu(name):
            gpu = os.environ["CUDA_VISIBLE_DEVICES"]
            os.mkdir(f"gpu-{gpu}")
            block(name)
            os.rmdir(f"gpu-{gpu}")
            return gpu

        executor.update_parameters(gpus_per_node=1, mem_gb=0.5, piecework_parallelism=4)
        jobs = executor.map_array(hold_gpu, range(4))
        wait_until(lambda: len(list(Path().glob("started-*"))) >= 2)
        Path("release").touch()
        assert {job.result() for job in jobs} == {"0", "1"}
    """)


def test_an_unreachable_server_is_not_a_failure(queue):
    program = start_program(queue, """
        executor.update_parameters(piecework_parallelism=1)
        assert [job.result() for job in executor.map_array(block, "ab")] == ["a", "b"]
    """)
    queue.wait_for_file("started-a")
    queue.server.kill()
    queue.server.wait()
    queue.wait_until(lambda: program.poll() is not None or "will retry" in queue.output)
    (queue.directory / "release").touch()
    queue.start_server()
    assert program.wait(300) == 0


def test_parameters_are_rejected_by_name_and_other_executors_are_unaffected(queue):
    check_program(queue, """
        import warnings

        for name in ("nodes", "tasks_per_node", "piecework_typo"):
            assert name in describe_error(executor.update_parameters, **{name: 2})
        assert "max_num_timeout" in describe_error(
            submitit.AutoExecutor, "state", "piecework", piecework_max_num_timeout=1
        )
        executor.update_parameters(cpus_per_task=-1)
        assert "--cpus" in describe_error(executor.submit, print)

        assert submitit.AutoExecutor.which() in ("local", "slurm")
        local = submitit.AutoExecutor("state", cluster="local")
        assert local.submit(abs, -1).result() == 1
        warnings.simplefilter("error")
        assert "slurm_array_parallelism" in describe_error(
            local.update_parameters, array_parallelism=2
        )
        checkpointable = submitit.helpers.FunctionSequence()
        assert "checkpoint()" in describe_error(executor.submit, checkpointable)
    """)
    assert queue.list_jobs() == []
