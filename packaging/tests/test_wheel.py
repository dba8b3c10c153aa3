"""Uses the fixture of the installed wheel, whose binary is not on PATH."""

import pytest


# Both cases create the same Job, so they need separate servers.
@pytest.mark.parametrize("word", ["one", "two"])
@pytest.mark.piecework(images=["busybox"])
def test_fixture_runs_a_job(piecework, word):
    piecework.run("submit", "--name=echo", "--image=busybox", "--", "echo", word)
    piecework.run("wait", "job/echo", "--timeout=2m")
    assert piecework.run("logs", "job/echo").stdout == f"{word}\n"
