"""Temporary piecework servers, for testing code that creates Kubernetes Jobs."""

from ._binary import find_binary
from ._server import PieceworkError, Server

__all__ = ["PieceworkError", "Server", "find_binary"]
