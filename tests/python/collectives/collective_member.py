"""A group member that trains until a file appears. Prints each generation.

Usage: collective_member.py ADDRESS GROUP STOP_FILE PID_FILE
"""

import os
import sys
import time

import numpy as np

import paramo

address, name, stop_file, pid_file = sys.argv[1:]
with open(pid_file, "w") as file:
    print(os.getpid(), file=file)
weights, moments = np.zeros(300_001), np.zeros(3, np.int64)
with (
    paramo.connect(address) as cluster,
    cluster.group(name, 3, state=[weights, moments], lease=1.5) as group,
):
    step, printed = group.step, 0
    while True:
        assert (weights == step).all() and (moments == 2 * step).all()
        gradient = np.ones(len(weights) + 1)
        gradient[0] = os.path.exists(stop_file)
        try:
            group.all_reduce(gradient)
        except paramo.Aborted:
            assert (gradient[1:] == 1).all(), "a partial result is visible"
            step = group.reform(step)
            continue
        if gradient[0]:
            break
        weights += gradient[1:] / group.size
        moments += 2
        step += 1
        if printed != group.generation:
            printed = group.generation
            print(group.generation, group.size, step, flush=True)
        if group.size < 3:  # only a complete group gets a fault
            time.sleep(0.1)
print(step)
