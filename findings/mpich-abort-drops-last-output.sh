#!/usr/bin/env bash
# MPICH 5.0.2: output that a rank has flushed just before MPI_Abort can be lost, because mpiexec
# exits before it has forwarded it. That is often the message that explains the abort. A rank that
# writes to an inherited descriptor instead loses nothing.
#
# Output seen:
#   through mpiexec: lines are missing
#   through an inherited descriptor: all lines arrive
#
# Requires python3 with venv.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m venv env
env/bin/pip -q --disable-pip-version-check install mpi4py==4.1.2 mpich==5.0.2
cat > abort.py <<'PYTHON'
import os, sys
from mpi4py import MPI

if MPI.COMM_WORLD.rank == 1:
    os.write(int(sys.argv[1]), b"a line of the report\n" * 3000)
    MPI.COMM_WORLD.Abort(3)
MPI.COMM_WORLD.barrier()
PYTHON
loses_lines() { # loses_lines DESCRIPTOR
  for _ in $(seq 20); do
    env/bin/mpiexec -n 2 env/bin/python abort.py "$1" >log 3>&1 2>/dev/null || true
    [ "$(grep -c '^a line of the report$' log)" = 3000 ] || return 0
  done
  return 1
}
loses_lines 1
echo 'through mpiexec: lines are missing'
if loses_lines 3; then exit 1; fi
echo 'through an inherited descriptor: all lines arrive'
