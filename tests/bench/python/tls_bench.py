"""Rows per second with and without TLS, for one client and one server."""

import argparse
import collections
import contextlib
import os
import time

import numpy as np

import paramo

BATCH = 1024
DIM = 64
IN_FLIGHT = 8


def cpu_seconds(local: paramo.LocalCluster) -> float:
    """The CPU time of this process and the server."""
    with open(f"/proc/{local.processes[1]['pid']}/stat") as stat:
        ticks = sum(map(int, stat.read().split()[13:15]))
    return time.process_time() + ticks / os.sysconf("SC_CLK_TCK")


def measure(local: paramo.LocalCluster, table: paramo.Table, operation: str,
            batches: np.ndarray) -> tuple[float, float]:
    """Returns rows per second and rows per CPU second."""
    rows = np.ones((IN_FLIGHT, BATCH, DIM), np.float32)
    send = getattr(table, f"{operation}_async")
    pending: collections.deque = collections.deque()
    start, cpu = time.monotonic(), cpu_seconds(local)
    for index, keys in enumerate(batches):
        if len(pending) == IN_FLIGHT:
            pending.popleft().result()
        pending.append(send(keys, rows[index % IN_FLIGHT]))
    for future in pending:
        future.result()
    return (batches.size / (time.monotonic() - start),
            batches.size / (cpu_seconds(local) - cpu))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--batches", type=int, default=2000)
    parser.add_argument("--repeats", type=int, default=5)
    parser.add_argument("--shm", choices=["on", "off"], default="off")
    args = parser.parse_args()
    os.environ["PARAMO_SHM"] = args.shm
    batches = np.random.default_rng(1).integers(
        args.rows, size=(args.batches, BATCH), dtype=np.uint64)
    with contextlib.ExitStack() as stack:
        sides = []
        for tls in (False, True):
            local = stack.enter_context(paramo.LocalCluster(tls=tls))
            table = stack.enter_context(paramo.connect(local)).table(
                "t", DIM, rule=paramo.Adagrad(lr=0.01), durability="replicated")
            measure(local, table, "push", batches)  # creates the rows
            sides.append((local, table))
        for operation in ("push", "pull"):
            plain, secure = np.median(
                [[measure(*side, operation, batches) for side in sides]
                 for _ in range(args.repeats)], axis=0)
            ratio = secure / plain
            print(f"{operation}: plaintext {plain[0]:,.0f} rows/s, "
                  f"TLS {secure[0]:,.0f} rows/s, ratio {ratio[0]:.2f} "
                  f"({ratio[1]:.2f} per CPU second)")


if __name__ == "__main__":
    main()
