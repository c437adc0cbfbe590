"""Compares top-k search with Faiss's flat index and with hnswlib.

It needs the Python packages faiss-cpu and hnswlib. Paramo's figures are the CPU
time of the serving process, which includes its share of the RPCs.
"""

import argparse
import ctypes
import functools
import json
import tempfile
import time
from collections.abc import Callable
from typing import Any

import faiss  # type: ignore
import hnswlib  # type: ignore
import numpy as np
import paramo

K, QUERIES, REPEATS = 10, 200, 9
BATCH_ROWS = 100_000


def cpu_ms(call: Callable[[], Any], pid: int = 0) -> float:
    """Returns the median CPU time that process `pid` spends during `call`."""
    clock = ctypes.c_int()
    ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock))
    seconds = []
    for _ in range(REPEATS):
        start = time.clock_gettime(clock.value)
        call()
        seconds.append(time.clock_gettime(clock.value) - start)
    return float(np.median(seconds)) * 1e3


def recall(found: Any, best: Any) -> float:
    return float((found[:, :, None] == best[:, None]).sum() / best.size)


def publish(cluster: paramo.Cluster, name: str, rows: Any, store: str) -> None:
    """Publishes a model with one table, which has the model's name."""
    table = cluster.table(name, rows.shape[1], durability="replicated")
    for first in range(0, len(rows), BATCH_ROWS):
        batch = rows[first : first + BATCH_ROWS]
        table.assign(np.arange(first, first + len(batch)), batch)
    entries = {"items": {"placement": "table", "table": name}}
    manifest = json.dumps({"format": 1, "origin": name, "entries": entries})
    records = paramo.Records(cluster, f"{name}.model")
    records.commit({"manifest": manifest.encode()})
    cluster.models.publish(name, store=store)


def compare_exact(
    table: paramo.Table, server: int, store: str, rows: Any, query: Any
) -> None:
    flat = faiss.IndexFlatIP(rows.shape[1])
    flat.add(rows)
    with (
        paramo.LocalReplicas(table.name, store, version=1) as local,
        paramo.Replicas(local) as replicas,
    ):
        for name, search, pid in (
            ("Faiss", lambda: flat.search(query, K)[1], 0),
            ("server", lambda: table.topk(query, K).keys, server),
            (
                "replica",
                lambda: replicas.topk("items", query, K).keys,
                local.pids[0],
            ),
        ):
            assert recall(search(), flat.search(query, K)[1]) == 1
            print(f"exact, {name}: {cpu_ms(search, pid):.1f} ms", flush=True)


def compare_approximate(name: str, store: str, rows: Any, queries: Any) -> None:
    graph = hnswlib.Index("ip", rows.shape[1])
    graph.init_index(len(rows), M=16, ef_construction=128)
    graph.set_num_threads(1)
    graph.add_items(rows)
    flags = ["--approximate=items:dot"]
    with (
        paramo.LocalReplicas(name, store, version=1, flags=flags) as local,
        paramo.Replicas(local, deadline=600) as replicas,
    ):
        exact = functools.partial(replicas.topk, "items", queries, K)
        best = exact().keys
        for effort in 64, 128, 256:
            graph.set_ef(effort)
            ours = functools.partial(exact, approximate=True, effort=effort)
            theirs = functools.partial(graph.knn_query, queries, K)
            for who, search, pid in (
                ("hnswlib", theirs, 0),
                ("replica", ours, local.pids[0]),
            ):
                print(
                    f"effort {effort}, {who}: "
                    f"recall {recall(search()[0], best):.3f}, "
                    f"{cpu_ms(search, pid) / QUERIES * 1e3:.0f} us per query"
                )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=float, default=1e6)
    parser.add_argument("--index-rows", type=float, default=1e5)
    parser.add_argument("--dim", type=int, default=32)
    flags = parser.parse_args()
    faiss.omp_set_num_threads(1)
    random = np.random.default_rng(0)
    rows, indexed, queries = (
        random.standard_normal((int(count), flags.dim), np.float32)
        for count in (flags.rows, flags.index_rows, QUERIES)
    )
    with (
        tempfile.TemporaryDirectory() as store,
        paramo.LocalCluster(servers=1) as local,
        paramo.connect(local) as cluster,
    ):
        publish(cluster, "flat", rows, store)
        publish(cluster, "graph", indexed, store)
        compare_approximate("graph", store, indexed, queries)
        server = local.processes[1]["pid"]
        compare_exact(cluster.table("flat"), server, store, rows, queries[:1])


if __name__ == "__main__":
    main()
