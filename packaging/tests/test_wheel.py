"""Uses the plugins of the installed wheel, whose binary is not on PATH."""

from importlib import metadata, util

import pytest


# Both cases create the same Job, so they need separate servers.
@pytest.mark.parametrize("word", ["one", "two"])
@pytest.mark.piecework(images=["busybox"])
def test_fixture_runs_a_job(piecework, word):
    piecework.run("submit", "--name=echo", "--image=busybox", "--", "echo", word)
    piecework.run("wait", "job/echo", "--timeout=2m")
    assert piecework.run("logs", "job/echo").stdout == f"{word}\n"


def test_submitit_and_hydra_can_find_their_plugins():
    assert metadata.entry_points(group="submitit").names == {"executor", "job_environment"}
    assert util.find_spec("hydra_plugins.piecework_launcher")
    # Other Hydra plugins share this namespace package.
    assert util.find_spec("hydra_plugins").origin is None
