"""Helpers for the tests of jobs."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

import numpy as np

import paramo
from paramo.local import binary


def run_workers(address, count, work, **options):
    """Returns work(cluster, number) of `count` concurrent connections."""
    def run(number):
        with paramo.connect(address, **options) as cluster:
            return work(cluster, number)

    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(run, range(count)))


def counters(cluster, name):
    return cluster.table(name, dim=1, rule=paramo.SGD(lr=1))


def add_one(table, keys):
    return table.push(keys, np.full((len(keys), 1), -1, np.float32))


def cli(address, *words):
    return json.loads(subprocess.check_output(
        [binary("paramo"), *words, "--address", address, "--output", "json"]))


def summary(address, name):
    """The job's row in `paramo job list`, or an empty one."""
    jobs = cli(address, "job", "list")
    return next((job for job in jobs if job["job"] == name), {})
