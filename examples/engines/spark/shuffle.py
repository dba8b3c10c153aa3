"""Counts distinct numbers, which takes a shuffle on the workers."""

import os
import sys

from pyspark import SparkContext

with SparkContext() as spark:
    if "fail" in sys.argv:
        sys.exit("input is missing")
    count = spark.parallelize(range(1000), 4).map(lambda number: number % 42).distinct().count()
    print(f"result: {count} from {os.environ['WORLD_SIZE']} members")
