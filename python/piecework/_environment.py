"""Makes a kubeconfig the default of this process and its children."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

# These packages read KUBECONFIG once, at import.
_CLIENT_PACKAGES = ("kubernetes", "kubernetes.aio", "kubernetes_asyncio")
_CACHED_LOCATION = "KUBE_CONFIG_DEFAULT_LOCATION"


@contextmanager
def use_kubeconfig(path: Path) -> Iterator[None]:
    """Make `path` the default kubeconfig, and restore the previous defaults on exit."""
    variables = {
        "KUBECONFIG": str(path),
        # With these, tests that run in a Pod could reach the cluster of that Pod.
        "KUBERNETES_SERVICE_HOST": None,
        "KUBERNETES_SERVICE_PORT": None,
    }
    saved_variables = {name: os.environ.get(name) for name in variables}
    _set_variables(variables)
    # An earlier `load_kube_config()` must not send requests to another cluster.
    saved_configurations = _replace_configurations({})
    try:
        yield
    finally:
        _set_variables(saved_variables)
        _replace_configurations(saved_configurations)


def _set_variables(variables: Mapping[str, str | None]) -> None:
    for name, value in variables.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
    location = os.environ.get("KUBECONFIG", os.path.expanduser("~/.kube/config"))
    for package in _CLIENT_PACKAGES:
        for name in (f"{package}.config", f"{package}.config.kube_config"):
            if module := sys.modules.get(name):
                setattr(module, _CACHED_LOCATION, location)


def _replace_configurations(new: Mapping[str, object]) -> dict[str, object]:
    """Set the default configuration of each imported client, and return the previous ones."""
    previous = {}
    for package in _CLIENT_PACKAGES:
        if module := sys.modules.get(f"{package}.client.configuration"):
            previous[package] = getattr(module.Configuration, "_default", None)
            module.Configuration.set_default(new.get(package))
    return previous
