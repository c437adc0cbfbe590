"""Seconds per federated round without local compute, optionally beside Flower.

In both systems the clients are threads of one process, and each adds 0.01 to
every parameter. The first round is not counted.
"""

import argparse
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np

import paramo

ROUNDS = 6


def measure(cluster, mode, sites, size):
    federation = paramo.Federation(mode, cluster).create(
        np.zeros(size), sites=sites, quorum=sites, rounds=ROUNDS,
        secure=mode == "secure")
    starts = {}

    def run(index):
        def train():
            starts.setdefault(site.round, time.perf_counter())
            np.add(model, 0.01, out=model)

        model = np.zeros(size, np.float32)
        site = federation.join(model, index)
        site.run(train)

    with ThreadPoolExecutor(sites) as pool:
        list(pool.map(run, range(sites)))
    np.testing.assert_allclose(federation.weights()["0"], ROUNDS / 100, 1e-3)
    return (starts[ROUNDS] - starts[2]) / (ROUNDS - 2)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sites", type=int, default=20)
    parser.add_argument("--parameters", type=int, default=10**6)
    parser.add_argument("--servers", type=int, default=1)
    parser.add_argument("--flower", metavar="PYTHON", help="a Python with flwr")
    args = parser.parse_args()
    for mode in ("plain", "secure"):
        with paramo.LocalCluster(servers=args.servers) as cluster:
            ours = measure(cluster, mode, args.sites, args.parameters)
        print(f"{mode}: Paramo {ours:.3f} s", flush=True)
        if args.flower:
            theirs = float(subprocess.check_output(
                [args.flower, Path(__file__).with_name("federated_flower.py"),
                 mode, str(args.sites), str(args.parameters)]))
            print(f"{mode}: Flower {theirs:.3f} s, ratio {theirs / ours:.1f}")


if __name__ == "__main__":
    main()
