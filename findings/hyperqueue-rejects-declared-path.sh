#!/usr/bin/env bash
# hyperqueue 0.27.0: `LocalCluster` declares its server directory as a `pathlib.Path`, but accepts
# only a string. `Client` accepts the same Path. testing/bench/baselines/hyperqueue converts it.
#
# Output seen, apart from the table that the server prints:
#   LocalCluster(Path): TypeError
#   LocalCluster(str) and Client(Path): connected
#
# Requires root, iproute2 and python3 with venv.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m venv env
env/bin/pip install -q hyperqueue==0.27.0

# The server listens on all addresses, and clients connect to its host name.
unshare --net --uts sh -c 'ip link set lo up && hostname localhost && exec env/bin/python -' <<'PYTHON'
from pathlib import Path
from typing import get_args, get_type_hints

from hyperqueue import Client, LocalCluster

assert Path in get_args(get_type_hints(LocalCluster.__init__)["server_dir"])
directory = Path.cwd() / "server"
try:
    LocalCluster(directory).stop()
    raise SystemExit("LocalCluster now accepts a Path")
except TypeError:
    print("LocalCluster(Path): TypeError")
with LocalCluster(str(directory)):
    Client(directory)
    print("LocalCluster(str) and Client(Path): connected")
PYTHON
