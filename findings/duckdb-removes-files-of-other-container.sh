#!/usr/bin/env bash
# DuckDB 2.0.1 (Python): when it starts to spill, it removes the files in `.tmp` of every PID that
# `kill(pid, 0)` does not find. That includes a running DuckDB in another PID namespace, such as a
# container with the same working directory, even if their PIDs differ. piecework therefore answers
# such probes between commands (crates/node/runtime/src/shim/pid_range.rs).
#
# Output seen:
#   same namespace: the first process's files were kept
#   other namespace: the first process's files were removed
#
# Requires root, unshare and python3 with pip.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m pip install -q --root-user-action ignore --target packages duckdb==2.0.1
cat > spill.py <<'PYTHON'
import duckdb, glob, os, subprocess, sys

db = duckdb.connect(config={"memory_limit": "40MB", "threads": 1})
db.execute("create table t as select hash(i) x from range(6000000) r(i)")
if sys.argv[1:]:
    for name, prefix in [("same", []), ("other", ["unshare", "--pid", "--fork"])]:
        subprocess.run([*prefix, sys.executable, "spill.py"], check=True)
        state = "kept" if glob.glob(f".tmp/duckdb_temp_{os.getpid()}_*.tmp") else "removed"
        print(f"{name} namespace: the first process's files were {state}")
PYTHON
PYTHONPATH=packages python3 spill.py first | tee output
diff - output <<'EXPECTED'
same namespace: the first process's files were kept
other namespace: the first process's files were removed
EXPECTED
