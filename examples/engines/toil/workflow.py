"""Runs a Python function as a Job with Toil's Kubernetes batch system."""

from toil.common import Toil
from toil.job import Job


def succeed():
    print(f"result: {6 * 7}")


def fail():
    raise FileNotFoundError("input is missing")


if __name__ == "__main__":
    functions = {"succeed": succeed, "fail": fail}
    parser = Job.Runner.getDefaultArgumentParser()
    parser.add_argument("function", choices=functions)
    options = parser.parse_args()
    with Toil(options) as toil:
        toil.start(Job.wrapFn(functions[options.function], cores=1, memory="256M", disk="16M"))
