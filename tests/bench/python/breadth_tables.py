"""The groups of breadth_bench.py that use one table without PyTorch."""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
from breadth_costs import (
    COPY,
    Comparison,
    new_cluster,
    run,
    time_call,
    time_command,
    time_copy,
)
from numpy.typing import NDArray

import paramo
from paramo.local import binary

ROWS, DIM = 130_000, 24  # at scale 1
RATE = 0.05


class ArrayTable:
    """The baseline: Adagrad rows in arrays, which are sorted by hashed keys.

    Attributes:
        keys: [n], in no order.
        values: [n, DIM], their first values.
    """

    def __init__(self, count: int) -> None:
        self._random = np.random.default_rng(0)
        self.keys = self._random.integers(2**63, size=count, dtype=np.uint64)
        self.values = self._random.standard_normal((count, DIM), np.float32)
        self._sorted = np.sort(self.keys)
        self._rows = self.values.copy()
        self._squares = np.ones_like(self.values)

    def pull(self, keys: NDArray[Any]) -> NDArray[Any]:
        return self._rows[np.searchsorted(self._sorted, keys)]

    def push(self, keys: NDArray[Any], grads: NDArray[Any]) -> None:
        at = np.searchsorted(self._sorted, keys)
        self._squares[at] += grads**2
        self._rows[at] -= RATE * grads / np.sqrt(self._squares[at])

    def topk(self, queries: NDArray[Any], k: int) -> NDArray[Any]:
        return np.argpartition(queries @ self._rows.T, -k)[:, -k:]

    def save(self, path: str) -> None:
        np.savez(path, keys=self.keys, values=self.values)

    def time_batches(
        self, call: Callable[..., object], size: int, *arguments: object
    ) -> float:
        """Gives each call other keys, so that the caches do not hold them."""
        repeats = 200 if size < 1000 else 4
        batches = iter(self._random.choice(self.keys, (repeats + 1, size)))
        return time_call(lambda: call(next(batches), *arguments), repeats)


def time_calls(scale: int) -> Iterator[Comparison]:
    arrays = ArrayTable(ROWS * scale)
    saving = time_call(lambda: arrays.save("rows.npz"), 2)
    loading = time_call(lambda: dict(np.load("rows.npz")), 2)
    with new_cluster() as cluster:
        table = _open_table(cluster)
        seconds = time_call(lambda: table.assign(arrays.keys, arrays.values))
        yield Comparison("`assign` of all rows", seconds, "`np.savez`", saving)
        for size in 7, 23_000:
            yield from _time_batches(table, arrays, size, scale)
        for count in 1, 37:
            yield _time_topk(table, arrays, count)
        seconds = time_call(lambda: sum(len(x.keys) for x in table.scan()))
        yield Comparison("`scan`", seconds, "`np.load`", loading)
        gone = arrays.keys[::3]
        yield Comparison(
            "`delete` of a third",
            time_call(lambda: table.delete(gone)),
            "NumPy",
            time_call(lambda: arrays.values[~np.isin(arrays.keys, gone)]),
        )
        yield _time_dense(cluster, scale)


def time_files(scale: int) -> Iterator[Comparison]:
    def save() -> None:
        arrays.save("rows.npz")
        run("sync", "rows.npz")

    def time_table(*words: str) -> float:
        address = f"--address={cluster.address}"
        return time_command(binary("paramo"), "table", *words, address)

    arrays = ArrayTable(ROWS * scale)
    saving = time_call(save, 2)
    with new_cluster("cluster") as cluster:
        table = _open_table(cluster)
        seconds = time_table("import", table.name, "rows.npz")
        copying = time_copy("rows.npz")
        yield Comparison("`table import` with keys", seconds, COPY, copying)
        seconds = time_table("export", table.name, "out.npz")
        yield Comparison("`table export`", seconds, "`np.savez`", saving)
        yield from _time_snapshots(cluster, table, arrays)
    with contextlib.ExitStack() as stack:

        def restart() -> None:
            cluster = stack.enter_context(new_cluster("cluster"))
            _open_table(cluster).pull(arrays.keys[:1000])

        loading = time_call(lambda: dict(np.load("rows.npz")), 2)
        yield Comparison("Restart", time_call(restart), "`np.load`", loading)


def _open_table(cluster: paramo.Cluster) -> paramo.Table:
    return cluster.table("items", dim=DIM, rule=paramo.Adagrad(RATE))


def _time_batches(
    table: paramo.Table, arrays: ArrayTable, size: int, scale: int
) -> Iterator[Comparison]:
    grads = np.full((size * scale, DIM), 0.01, np.float32)
    for name, arguments in ("pull", ()), ("push", (grads,)):
        ours, theirs = (
            arrays.time_batches(getattr(x, name), len(grads), *arguments)
            for x in (table, arrays)
        )
        yield Comparison(f"`{name}` of {size:,} keys", ours, "NumPy", theirs)


def _time_topk(
    table: paramo.Table, arrays: ArrayTable, count: int
) -> Comparison:
    queries = arrays.values[:count]
    repeats = 10 if count == 1 else 2
    return Comparison(
        "`topk` of one query" if count == 1 else f"`topk` of {count} queries",
        time_call(lambda: table.topk(queries, 10), repeats),
        "NumPy",
        time_call(lambda: arrays.topk(queries, 10), repeats),
    )


def _time_dense(cluster: paramo.Cluster, scale: int) -> Comparison:
    def step_remote() -> None:
        layer.push({"w": grads})
        layer.pull()

    def step_local() -> None:
        squares[:] += grads**2
        weights[:] -= RATE * grads / np.sqrt(squares)

    weights, squares, grads = np.ones((3, 1100 * scale, 700), np.float32)
    rule = paramo.Adagrad(RATE)
    layer = cluster.dense("layer", {"w": weights}, rule=rule, block="auto")
    return Comparison(
        "Dense push and pull of 770,000 floats",
        time_call(step_remote, 4),
        "NumPy",
        time_call(step_local, 4),
    )


def _time_snapshots(
    cluster: paramo.Cluster, table: paramo.Table, arrays: ArrayTable
) -> Iterator[Comparison]:
    """Compares each operation with a copy of the full snapshot."""

    def time_snapshot(*words: str) -> float:
        command = binary("paramo"), "snapshot", *words, "--from=store"
        return time_command(*command)

    costs = {"Snapshot": time_call(lambda: cluster.snapshot("a", "store"))}
    copying = time_copy("store")
    costs["`snapshot verify`"] = time_snapshot("verify", "a")
    costs["`snapshot copy`"] = time_snapshot("copy", "a", "--to=other")
    costs["`snapshot export`"] = time_snapshot(
        "export", "a", table.name, "a.safetensors"
    )
    table.push(arrays.keys[::100], arrays.values[::100])
    costs["Snapshot of a changed hundredth"] = time_call(
        lambda: cluster.snapshot("b", "store")
    )
    costs["Restore"] = time_call(
        lambda: cluster.restore("a", "store", overwrite=True)
    )
    for feature, seconds in costs.items():
        yield Comparison(feature, seconds, COPY, copying)
