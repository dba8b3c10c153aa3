"""Describes the state of a server for the report of a failed test."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator

from ._server import PieceworkError, Server

MAX_JOBS = 5
MAX_LINES_PER_SECTION = 40
COMMAND_TIMEOUT_SECONDS = 30


def describe(server: Server) -> str:
    """Return the Pods, the newest Jobs with their output, and the server's log."""
    sections = []
    try:
        for arguments in _list_commands(server):
            result = server.run(*arguments, check=False, timeout=COMMAND_TIMEOUT_SECONDS)
            title = f"$ piecework {' '.join(arguments)}"
            sections.append(_format_section(title, result.stdout + result.stderr))
    except (OSError, PieceworkError, subprocess.TimeoutExpired) as error:
        sections.append(f"Cannot inspect the server: {error}")
    if log := server.log:
        sections.append(_format_section("Server log:", log))
    return "\n\n".join(sections)


def _list_commands(server: Server) -> Iterator[list[str]]:
    # The history includes Jobs that the code under test has already deleted.
    history = server.run("history", "-A", "-o", "json", timeout=COMMAND_TIMEOUT_SECONDS)
    yield ["history", "-A", f"--limit={MAX_LINES_PER_SECTION - 2}"]
    yield ["get", "pods", "-A"]
    jobs = sorted(json.loads(history.stdout)["items"], key=lambda job: job["state"] == "Complete")
    for job in jobs[:MAX_JOBS]:
        target = [f"job/{job['name']}", "-n", job["namespace"]]
        if job["state"] != "Complete":
            yield ["why", *target]
        yield ["logs", *target, "--all", f"--tail={MAX_LINES_PER_SECTION}"]


def _format_section(title: str, text: str) -> str:
    lines = text.splitlines()
    if (omitted := len(lines) - MAX_LINES_PER_SECTION) > 0:
        lines[:omitted] = [f"({omitted} earlier lines omitted)"]
    return "\n".join([title, *lines])
