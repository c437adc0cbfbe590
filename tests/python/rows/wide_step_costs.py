"""Prints what a steady step of wide rows costs, for wide_step_test.py.

The arguments are the cluster's address, the server's process id and its file
of counts. Both processes run with copy_count_preload.cc. The figures are
multiples of the bytes or pages of a step's gradients.
"""

import json
import mmap
import os
import sys
from pathlib import Path

import numpy as np

import paramo

KEYS, DIM, WARM_UP_STEPS, STEPS = 16_000, 256, 8, 11
NAMES = "copied", "copied_by_main_thread", "cleared", "faults"


def read_counts(pid, path):
    stat = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return [*np.fromfile(path, np.int64), int(stat[7]) * mmap.PAGESIZE]


def main(address, server_pid, server_file):
    processes = {
        "client": (os.getpid(), os.environ["COPY_COUNT_FILE"]),
        "server": (server_pid, server_file),
    }
    keys = np.random.default_rng(0).permutation(KEYS)
    gradients = np.full((KEYS, DIM), -1, np.float32)
    rows, readings = np.empty_like(gradients), []
    with paramo.connect(address, threads=2) as cluster:
        table = cluster.table("rows", DIM, rule=paramo.SGD(lr=1))
        for _ in range(WARM_UP_STEPS + STEPS + 1):
            table.push(keys, gradients)
            table.pull(keys, out=rows)
            readings.append([read_counts(*x) for x in processes.values()])
    assert (rows == len(readings)).all()
    steps = np.diff(readings[WARM_UP_STEPS:], axis=0)
    costs = np.median(steps, axis=0) / gradients.nbytes
    # A heap grows whenever a backlog exceeds all earlier ones, which depends on
    # the scheduler. Memory that is not reused causes faults in every step.
    costs[:, -1] = steps[:, :, -1].min(axis=0) / gradients.nbytes
    named = (dict(zip(NAMES, own, strict=True)) for own in costs)
    print(json.dumps(dict(zip(processes, named, strict=True))))


if __name__ == "__main__":
    main(*sys.argv[1:])
