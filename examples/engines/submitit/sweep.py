"""Maps a function over three inputs, as one Job."""

import sys

import submitit


def double(number):
    if number is None:
        raise ValueError("input is missing")
    return 2 * number


inputs = {"succeed": [6, 7, 8], "fail": [6, None, 8]}[sys.argv[1]]
executor = submitit.AutoExecutor(folder="state", cluster="piecework")
executor.update_parameters(name="double", timeout_min=10)
jobs = executor.map_array(double, inputs)
print("result:", sum(job.result() for job in jobs))
