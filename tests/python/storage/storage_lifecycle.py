"""Sample tables for what release 0.2.0 added to the data directory.

The tables hold pending keys, deleted, expiring and evicted rows, and rows with
several stored versions. A NumPy model gives their exact contents after any
number of phases. Committed archives depend on everything defined here.
"""

import time

import numpy as np
from numpy.testing import assert_array_equal
from support.storage_cluster import StorageCluster
from support.waiting import wait_until

import paramo

# Phases 1 to 3 each end with a flush. Phase 4 stays in the log if killed.
STORED_PHASES = 3
PHASES = 4
SNAPSHOT_PHASES = [2, 3]

DIM = 4
INDEX = np.arange(1200)
# Consecutive keys, keys spread over all 64 bits, and the largest key.
KEYS = np.where(INDEX < 400, INDEX.astype(np.uint64),
                INDEX.astype(np.uint64) * np.uint64(0x9E3779B97F4A7C15))
KEYS[-1] = 2**64 - 1
# Gradients are integers and factors powers of two, so nothing is rounded.
RULE = paramo.Momentum(lr=1, momentum=0.5)
SPARSE = {
    "plain": {},
    "evicted": {"memory_budget": 8192},
    "pending": {"admit_after": 3},
    "pending-evicted": {"admit_after": 2, "memory_budget": 8192},
}
DENSE_SHAPE = (70, 130)  # several blocks, the last one partial

# Keys 1 and 2 of "expiring" are rows and key 3 is pending. They were last used
# in the year 2096, so they do not expire.
LIVE_KEYS = [1, 2, 3]
LIVE_COUNTS = [2, 5, 1]
LIVE_LAST_USE = [4_000_000_001, 4_000_000_002, 4_000_000_003]
# A row and a pending key that expire soon after the archive was written.
OVERDUE_KEYS = [4, 5]
EXPIRE_AFTER = 31  # the primary scans every 31 / 16 seconds

NAMES = {*SPARSE, "blocks.w", "expiring", "emptied", "recreated"}


def gradient(phase: int, shape: tuple[int, int]) -> np.ndarray:
    cells = np.arange(np.prod(shape)).reshape(shape)
    return ((cells * 5 + phase * phase * 3) % 17 - 8).astype(np.float32)


def pushed(phase: int) -> np.ndarray:
    """Selects by the bits of the index, so that every history occurs."""
    return INDEX >> (phase - 1) & 1 == 1


def deleted(phase: int) -> np.ndarray:
    return INDEX % 11 == phase


def assigned(phase: int) -> np.ndarray:
    return INDEX % 37 == phase


class Model:
    """The contents of a table in SPARSE after `phases` phases."""

    def __init__(self, name: str, phases: int) -> None:
        admit_after = SPARSE[name].get("admit_after", 1)
        value, velocity = np.zeros((2, len(KEYS), DIM), np.float32)
        count = np.zeros(len(KEYS), int)
        for phase in range(1, phases + 1):
            grads = gradient(phase, value.shape)
            count[pushed(phase)] += 1
            rows = pushed(phase) & (count >= admit_after)
            velocity[rows] = velocity[rows] / 2 + grads[rows]
            value[rows] -= velocity[rows]
            rows = deleted(phase)
            value[rows] = velocity[rows] = count[rows] = 0
            rows = assigned(phase)
            value[rows] = grads[rows] * 8
            count[rows] = np.maximum(count[rows] + 1, admit_after)
        self.value, self.velocity, self.count = value, velocity, count
        self.admitted = count >= admit_after


def open_dense(client: paramo.Cluster) -> paramo.Dense:
    return client.dense("blocks", {"w": np.zeros(DENSE_SHAPE, np.float32)},
                        rule=RULE)


def train(client: paramo.Cluster, phase: int) -> None:
    grads = gradient(phase, (len(KEYS), DIM))
    for name in SPARSE:
        table = client.table(name)
        table.push(KEYS[pushed(phase)], grads[pushed(phase)])
        table.delete(KEYS[deleted(phase)])
        table.assign(KEYS[assigned(phase)], grads[assigned(phase)] * 8)
    open_dense(client).push({"w": gradient(phase, DENSE_SHAPE)})


def write_stored(cluster: StorageCluster) -> None:
    """Runs the stored phases, with snapshots in the directory "snapshots"."""
    for phase in range(1, STORED_PHASES + 1):
        cluster.start()
        with paramo.connect(cluster.address, timeout=60) as client:
            if phase == 1:
                _create(client)
            if phase == 2:
                client.table("emptied").delete(KEYS)
                client.drop("recreated")
                client.table("recreated", dim=1).assign([7], [[7]])
            train(client, phase)
            if phase in SNAPSHOT_PHASES:
                client.snapshot(f"phase-{phase}", cluster.root / "snapshots")
            if phase == STORED_PHASES:
                client.table("expiring").assign(
                    OVERDUE_KEYS, [[4], [0]], {"step": 0, "count": [2, 1]})
        cluster.stop()


def write_logged(client: paramo.Cluster) -> None:
    train(client, PHASES)


def _create(client: paramo.Cluster) -> None:
    for name, options in SPARSE.items():
        client.table(name, dim=DIM, rule=RULE, **options)
    for name in "emptied", "recreated":
        client.table(name, dim=DIM).push(KEYS, gradient(1, (len(KEYS), DIM)))
    client.table("expiring", dim=1, admit_after=2,
                 expire_after=EXPIRE_AFTER).assign(
        LIVE_KEYS, [[1], [2], [0]],
        {"step": 0, "count": LIVE_COUNTS, "last_use": LIVE_LAST_USE})


def check(client: paramo.Cluster, phases: int) -> None:
    """Checks all tables but "expiring" after two or more phases."""
    for name in SPARSE:
        _check_sparse(client.table(name), Model(name, phases))
    value = velocity = np.zeros(DENSE_SHAPE, np.float32)
    for phase in range(1, phases + 1):
        velocity = velocity / 2 + gradient(phase, DENSE_SHAPE)
        value = value - velocity
    values, state = open_dense(client).read()
    assert_array_equal(values["w"], value)
    assert_array_equal(state["w"]["velocity"], velocity)
    assert _scanned_keys(client.table("emptied")) == []
    assert not client.table("emptied").read(KEYS).state["count"].any()
    assert _scanned_keys(client.table("recreated")) == [7]
    assert client.table("recreated").pull([7, 8]).tolist() == [[7], [0]]


def check_expiry(client: paramo.Cluster) -> None:
    """Overdue keys expire, and the others keep their time of last use."""
    table = client.table("expiring")

    def none_overdue() -> bool:
        state = table.read(OVERDUE_KEYS).state
        due = state["last_use"] < time.time() - EXPIRE_AFTER
        return not state["count"][due].any()

    wait_until(none_overdue, period=0.1)
    _, values, state = table.read(LIVE_KEYS)
    assert values.tolist() == [[1], [2], [0]]
    assert state["count"].tolist() == LIVE_COUNTS
    assert state["last_use"].tolist() == LIVE_LAST_USE


def check_row_counts(snapshot: paramo.SnapshotInfo, phases: int) -> None:
    """A snapshot lists the servers' own count of rows and pending keys."""
    rows = {name: table.rows for name, table in snapshot.tables.items()}
    for name in SPARSE:
        assert rows[name] == np.count_nonzero(Model(name, phases).count), name
    assert (rows["emptied"], rows["recreated"]) == (0, 1)


def _check_sparse(table: paramo.Table, model: Model) -> None:
    _, values, state = table.read(KEYS)
    assert_array_equal(state["count"], model.count, table.name)
    assert_array_equal(values, model.value, table.name)
    assert_array_equal(state["velocity"], model.velocity, table.name)
    assert _scanned_keys(table) == sorted(KEYS[model.admitted].tolist())


def _scanned_keys(table: paramo.Table) -> list[int]:
    return sorted(key for batch in table.scan() for key in batch.keys.tolist())
