"""The `queue` fixture: a server with two fake GPUs, and a directory whose programs submit to it."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import textwrap
import time
import tomllib
from pathlib import Path

import pytest
from piecework import find_binary

REPOSITORY = Path(__file__).resolve().parents[3]
TIMEOUT_SECONDS = 300


class Queue:
    def __init__(self, root, engine):
        self.root = root
        # Neither a shell nor piecework's placeholders may interpret this name.
        self.directory = root / "my {work}"
        leftovers = shutil.ignore_patterns("state", ".*")
        shutil.copytree(REPOSITORY / "examples/engines" / engine, self.directory, ignore=leftovers)
        path = [REPOSITORY / "target/engines" / engine / "bin", root / "bin", os.environ["PATH"]]
        self.environment = {
            "HOME": str(root),
            "PATH": os.pathsep.join(map(str, path)),
            "PIECEWORK_DATA_DIR": str(root / "data"),
            "PYTHONDONTWRITEBYTECODE": "1",
            "PYTHONPATH": f"{REPOSITORY}/python:{root}/site",
        }
        self.processes = []
        self._install_package()

    def _install_package(self):
        """Register the wheel's entry points without building it, and log each call of the CLI."""
        project = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]
        entries = map(" = ".join, project["entry-points"]["submitit"].items())
        metadata = self.root / "site/piecework-0.dist-info"
        metadata.mkdir(parents=True)
        (metadata / "METADATA").write_text("Name: piecework\nVersion: 0\n")
        (metadata / "entry_points.txt").write_text("\n".join(["[submitit]", *entries]))
        program = self.root / "bin/piecework"
        program.parent.mkdir()
        program.write_text(f'#!/bin/sh\necho "$1" >> ~/calls\nexec "{find_binary()}" "$@"\n')
        program.chmod(0o755)

    def start_server(self):
        command = [find_binary(), "server", "--listen=127.0.0.1:0", "--allow-host-processes"]
        self.server = subprocess.Popen(
            command, env={**self.environment, "CUDA_VISIBLE_DEVICES": "0,1"}, stdout=subprocess.PIPE
        )
        # An earlier call would start a personal server, which competes with this one.
        assert self.server.stdout.readline().startswith(b"ready: ")
        self.wait_until(lambda: " Ready " in self.call("get", "nodes").stdout)

    def call(self, *arguments):
        """Run a subcommand, without logging the call."""
        command = [find_binary(), *arguments]
        return subprocess.run(command, env=self.environment, capture_output=True, text=True)

    def list_jobs(self):
        return json.loads(self.call("history", "-o", "json").stdout)["items"]

    def list_items(self, job):
        return json.loads(self.call("results", job["name"], "-o", "json").stdout)

    def list_calls(self):
        return (self.root / "calls").read_text().split()

    def write(self, name, source):
        (self.directory / name).parent.mkdir(exist_ok=True)
        (self.directory / name).write_text(textwrap.dedent(source))

    def start(self, *command):
        with (self.root / "output").open("w") as output:
            process = subprocess.Popen(
                # A test run in the background would pass on an ignored SIGINT.
                ["env", "--default-signal", *command],
                cwd=self.directory,
                env=self.environment,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self.processes.append(process)
        return process

    @property
    def output(self):
        """What the program that was started last has printed."""
        return (self.root / "output").read_text()

    def run(self, *command):
        """Return the program's exit status."""
        return self.start(*command).wait(TIMEOUT_SECONDS)

    def wait_until(self, condition):
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not condition():
            assert time.monotonic() < deadline
            time.sleep(0.2)

    def wait_for_file(self, name):
        self.wait_until(lambda: self.processes[-1].poll() or (self.directory / name).exists())
        assert (self.directory / name).exists()

    def close(self):
        for process in self.processes:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        if self.processes:
            print(self.output)
        if self.server.poll() is not None:
            self.start_server()
        # Items outlive their server.
        self.call("delete", "jobs", "--all", "--cascade=foreground")
        self.server.terminate()
        self.server.wait(TIMEOUT_SECONDS)


@pytest.fixture
def queue(request, tmp_path):
    """Has a copy of the example that the test's module is named after."""
    with contextlib.closing(Queue(tmp_path, request.path.stem.removeprefix("test_"))) as queue:
        queue.start_server()
        yield queue
