"""Locates the piecework binary."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path


def find_binary() -> Path:
    """Return `$PIECEWORK_BINARY`, else the binary of this package, else the one on `PATH`.

    Raises:
        FileNotFoundError: There is none, or `$PIECEWORK_BINARY` is not executable.
    """
    override = os.environ.get("PIECEWORK_BINARY")
    for candidate in [override] if override else _list_candidates():
        if found := shutil.which(candidate):
            return Path(found).resolve()
    if override:
        raise FileNotFoundError(f"PIECEWORK_BINARY={override} is not an executable file")
    raise FileNotFoundError(
        "cannot find the piecework binary: install the wheel, add the binary to PATH, "
        "or set PIECEWORK_BINARY"
    )


def _list_candidates() -> Iterator[str]:
    site = Path(__file__).parent.parent
    for distribution in metadata.distributions(name="piecework", path=[str(site)]):
        # `pip install --target` moves the binary here without updating the list of files.
        yield str(site / "bin" / "piecework")
        for file in distribution.files or []:
            if file.name == "piecework":
                yield str(file.locate())
    yield "piecework"
