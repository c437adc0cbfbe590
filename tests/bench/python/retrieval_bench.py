"""Compares top-k search with Faiss on trained rows, at equal recall.

It needs the Python package faiss-cpu. Paramo's figures are the CPU time of the
serving process, which includes its share of the RPCs and its sampled scans.
"""

import argparse
import ctypes
import functools
import json
import math
import tempfile
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import faiss  # type: ignore
import numpy as np
import paramo
import two_towers

BATCH_ROWS = 100_000
CALL_QUERIES = 100
# The process samples less often as it goes, so the first queries are not timed.
WARM_QUERIES, TIMED_QUERIES, CHECKED_QUERIES = 15_000, 5_000, 1_000

Search = Callable[[Any], Any]


def cpu_seconds(pid: int = 0) -> float:
    clock = ctypes.c_int()
    ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock))
    return time.clock_gettime(clock.value)


def run(search: Search, queries: Any, pid: int = 0) -> tuple[Any, float]:
    """Returns the keys, and the microseconds per query of process `pid`."""
    start = cpu_seconds(pid)
    keys = [
        search(queries[first : first + CALL_QUERIES])
        for first in range(0, len(queries), CALL_QUERIES)
    ]
    return np.concatenate(keys), (cpu_seconds(pid) - start) / len(queries) * 1e6


def recall(found: Any, best: Any) -> float:
    """Compares the first len(best) results."""
    hits = found[: len(best), :, None].astype(np.int64) == best[:, None]
    return float(hits.sum() / best.size)


def publish(rows: Any, store: str) -> None:
    with paramo.LocalCluster() as local, paramo.connect(local) as cluster:
        table = cluster.table("bench", rows.shape[1], durability="replicated")
        for first in range(0, len(rows), BATCH_ROWS):
            batch = rows[first : first + BATCH_ROWS]
            table.assign(np.arange(first, first + len(batch)), batch)
        entries = {"items": {"placement": "table", "table": "bench"}}
        manifest = {"format": 1, "origin": "bench", "entries": entries}
        records = paramo.Records(cluster, "bench.model")
        records.commit({"manifest": json.dumps(manifest).encode()})
        cluster.models.publish("bench", store=store)


def await_index(local: paramo.LocalReplicas) -> None:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    while True:
        with opener.open(
            f"http://{local.metrics_addresses[0]}/metrics"
        ) as page:
            if b"\nparamo_serve_indexes_pending 0\n" in page.read():
                return
        time.sleep(0.1)


def build_faiss(rows: Any) -> Any:
    start = cpu_seconds()
    lists = f"IVF{math.isqrt(len(rows))},Flat"
    index = faiss.index_factory(
        rows.shape[1], lists, faiss.METRIC_INNER_PRODUCT
    )
    index.train(rows)
    index.add(rows)
    print(f"Faiss {lists}: built in {cpu_seconds() - start:.1f} s")
    return index


def match_faiss(index: Any, queries: Any, best: Any, goal: float) -> str:
    """Measures Faiss at the fewest probes that reach the recall `goal`."""

    def search(batch: Any) -> Any:
        return index.search(batch, best.shape[1])[1]

    index.nprobe = 1
    while (
        reached := recall(search(queries[: len(best)]), best)
    ) < goal and index.nprobe < index.nlist:
        index.nprobe = math.ceil(1.1 * index.nprobe)
    _, micros = run(search, queries)
    return f"{micros:.0f} us, recall {reached:.3f}, {index.nprobe} probes"


def compare(rows: Any, queries: Any, metric: str, store: str) -> None:
    if metric == "cosine":
        rows = rows.copy()
        faiss.normalize_L2(rows)
    index = build_faiss(rows)
    warm, timed = queries[:-TIMED_QUERIES], queries[-TIMED_QUERIES:]
    flags = [f"--approximate=items:{metric}"]
    with (
        paramo.LocalReplicas("bench", store, version=1, flags=flags) as local,
        paramo.Replicas(local, deadline=600) as replicas,
    ):
        pid = local.pids[0]
        await_index(local)
        print(f"Paramo: loaded and indexed in {cpu_seconds(pid):.1f} s")

        def search(batch: Any, k: int, approximate: bool = True) -> Any:
            return replicas.topk(
                "items", batch, k, metric, approximate=approximate
            ).keys

        exact = functools.partial(search, k=100, approximate=False)
        _, single = run(exact, timed[:1], pid)
        best, batched = run(exact, timed[:CHECKED_QUERIES], pid)
        print(f"{metric}, exact: {single:.0f} us alone, {batched:.0f} in calls")
        for k in 10, 100:
            wanted = best[:, :k].astype(np.int64)
            run(functools.partial(search, k=k), warm)
            found, micros = run(functools.partial(search, k=k), timed, pid)
            reached = recall(found, wanted)
            print(
                f"{metric}, k {k}: Paramo {micros:.0f} us, recall {reached:.3f}"
                f"; Faiss {match_faiss(index, timed, wanted, reached)}",
                flush=True,
            )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=float, default=1e6)
    parser.add_argument("--dim", type=int, default=32)
    parser.add_argument("--loss", choices=two_towers.BATCH, default="logistic")
    parser.add_argument("--steps", type=int, default=3000)
    parser.add_argument(
        "--load", type=Path, help="an .npz file of your own rows and queries"
    )
    flags = parser.parse_args()
    faiss.omp_set_num_threads(1)
    if flags.load:
        with np.load(flags.load) as arrays:
            rows, queries = arrays["rows"], arrays["queries"]
    else:
        rows, queries = two_towers.train(
            int(flags.rows), flags.dim, flags.loss, flags.steps
        )
    queries = np.resize(queries, (WARM_QUERIES + TIMED_QUERIES, rows.shape[1]))
    with tempfile.TemporaryDirectory() as store:
        publish(rows, store)
        for metric in "dot", "cosine":
            compare(rows, queries, metric, store)


if __name__ == "__main__":
    main()
