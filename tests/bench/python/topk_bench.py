"""Times `Table.topk` on one server, and the pushes that run beside it."""

import argparse
import threading
import time

import numpy as np
import paramo

BATCH_ROWS = 100_000
PUSH_ROWS = 256
SECONDS = 4


def push_until(stop: threading.Event, table: paramo.Table, rows: int,
               seconds: list[float]) -> None:
    random = np.random.default_rng(1)
    grads = np.ones((PUSH_ROWS, table.dim), np.float32)
    while not stop.wait(0.002):
        keys = random.integers(0, rows, PUSH_ROWS)
        start = time.perf_counter()
        table.push(keys, grads)
        seconds.append(time.perf_counter() - start)


def time_searches(table: paramo.Table, count: int, metric: str) -> float:
    """Returns the median seconds of a search with `count` queries."""
    queries = np.random.default_rng(2).standard_normal((count, table.dim),
                                                       np.float32)
    seconds: list[float] = []
    while sum(seconds) < SECONDS or len(seconds) < 3:
        start = time.perf_counter()
        table.topk(queries, 10, metric)
        seconds.append(time.perf_counter() - start)
    return float(np.median(seconds))


def report(case: str, pushes: list[float]) -> None:
    median, tail, longest = np.quantile(pushes[:], [0.5, 0.99, 1]) * 1e3
    print(f"{case}; pushes: median {median:.1f} ms, p99 {tail:.1f} ms, "
          f"longest {longest:.0f} ms", flush=True)
    pushes.clear()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=float, default=1e6)
    parser.add_argument("--dim", type=int, default=64)
    parser.add_argument("--memory-budget", type=float, default=0, help="bytes")
    flags = parser.parse_args()
    rows, random = int(flags.rows), np.random.default_rng(0)
    with (paramo.LocalCluster(servers=1) as local,
          paramo.connect(local) as reader, paramo.connect(local) as writer):
        table = writer.table("t", flags.dim, rule=paramo.SGD(1e-6),
                             durability="replicated",
                             memory_budget=int(flags.memory_budget))
        for first in range(0, rows, BATCH_ROWS):
            keys = np.arange(first, min(first + BATCH_ROWS, rows))
            table.assign(keys, random.standard_normal((len(keys), flags.dim),
                                                      np.float32))
        time.sleep(2 * SECONDS)  # for the first flush
        stop = threading.Event()
        pushes: list[float] = []
        pusher = threading.Thread(target=push_until,
                                  args=(stop, table, rows, pushes))
        pusher.start()
        try:
            time.sleep(SECONDS)
            report("no search", pushes)
            for count, metric in (1, "dot"), (1, "cosine"), (100, "dot"):
                seconds = time_searches(reader.table("t"), count, metric)
                report(f"{count} x {metric}: {seconds * 1e3:.0f} ms", pushes)
        finally:
            stop.set()
            pusher.join()


if __name__ == "__main__":
    main()
