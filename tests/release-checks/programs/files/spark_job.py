"""Sums the squares below 1000, by the host that computed them."""

import operator
import socket

from pyspark import SparkContext

with SparkContext() as spark:
    squares = spark.range(1000, numSlices=2).map(lambda n: (socket.gethostname(), n * n))
    for host, total in squares.reduceByKey(operator.add).collect():
        print(f"result: {total} on {host}")
