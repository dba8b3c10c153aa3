"""The pytest fixtures `piecework` and `piecework_session`."""

from __future__ import annotations

import os
from collections.abc import Generator, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from ._diagnostics import describe
from ._server import Server

# The running servers by fixture name.
_RUNNING = pytest.StashKey[dict[str, Server]]()
# The archives that this session has imported, each with the data directory that received it.
_IMPORTED = pytest.StashKey[set[tuple[Path, Path]]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("piecework_options", "Flags of `piecework with` for every server", type="args")
    parser.addini("piecework_data_dir", "Directory of piecework's image cache")
    parser.addini("piecework_images", "Image archives for piecework to import", type="args")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        "piecework(*options, images=[]): add flags and images to the `piecework` fixture's server",
    )


@pytest.fixture
def piecework(request: pytest.FixtureRequest) -> Iterator[Server]:
    """A new piecework server for this test, selected by KUBECONFIG."""
    # The closest marker comes last, so that its flags take precedence.
    markers = list(request.node.iter_markers("piecework"))[::-1]
    yield from _serve(request, markers)


@pytest.fixture(scope="session")
def piecework_session(request: pytest.FixtureRequest) -> Iterator[Server]:
    """One piecework server for the session or xdist worker, selected by KUBECONFIG."""
    yield from _serve(request, [])


def pytest_runtest_setup(item: pytest.Item) -> None:
    fixtures = getattr(item, "fixturenames", ())
    has_options = any(marker.args or marker.kwargs for marker in item.iter_markers("piecework"))
    if has_options and "piecework_session" in fixtures and "piecework" not in fixtures:
        pytest.fail(
            "the piecework marker cannot change the shared server: use the `piecework` fixture, "
            "or set piecework_options and piecework_images in the pytest configuration",
            pytrace=False,
        )


@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    report = (yield).get_result()
    if report.failed and report.when != "teardown":
        for name, server in item.config.stash.get(_RUNNING, {}).items():
            if name in getattr(item, "fixturenames", ()):
                report.sections.append((name, describe(server)))


def _serve(request: pytest.FixtureRequest, markers: Sequence[pytest.Mark]) -> Iterator[Server]:
    config = request.config
    options = list(config.getini("piecework_options"))
    images = list(config.getini("piecework_images"))
    for marker in markers:
        extra_images = marker.kwargs.get("images", [])
        if set(marker.kwargs) - {"images"} or isinstance(extra_images, (str, os.PathLike)):
            message = f"the piecework marker takes flags and images=[PATH], not {marker.kwargs}"
            pytest.fail(message, pytrace=False)
        options += marker.args
        images += extra_images
    if data_dir := config.getini("piecework_data_dir"):
        options.insert(0, f"--data-dir={_resolve_path(config, data_dir)}")
    with Server(*options) as server:
        imported = config.stash.setdefault(_IMPORTED, set())
        for path in (_resolve_path(config, image) for image in images):
            if (path, server.data_dir) not in imported:
                server.run("image", "import", path)
                imported.add((path, server.data_dir))
        running = config.stash.setdefault(_RUNNING, {})
        running[str(request.fixturename)] = server
        yield server
        del running[str(request.fixturename)]


def _resolve_path(config: pytest.Config, path: str | os.PathLike[str]) -> Path:
    return config.rootpath / os.path.expanduser(path)
