"""Adds up one number from each MPI rank."""

import sys

from mpi4py import MPI

world = MPI.COMM_WORLD
if world.rank == 1 and "fail" in sys.argv:
    print("input is missing", flush=True)
    world.Abort(3)

total = world.allreduce(42 / world.size)
if world.rank == 0:
    print(f"result: {total:.0f} from {world.size} members")
