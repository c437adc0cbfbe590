"""Sample tables with the 16-bit rows that release 0.3.0 added.

Their updates are rounded stochastically, so the archive holds the rows that the
release served. A later release must serve the same bits, also after replaying
the log. Committed archives depend on everything defined here.
"""

from pathlib import Path

import numpy as np
from numpy.testing import assert_allclose, assert_array_equal
from support.storage_cluster import StorageCluster

import paramo

DIM = 5  # odd, so that rows are padded
KEYS = np.arange(400, dtype=np.uint64) * np.uint64(0x9E3779B97F4A7C15)
SIGNIFICANT_BITS = {"f16": 11, "bf16": 8}
TABLES = {
    "f16": {"storage": "f16"},
    "bf16": {"storage": "bf16"},
    "f16-evicted": {"storage": "f16", "memory_budget": 4096},
    "bf16-evicted": {"storage": "bf16", "memory_budget": 4096},
}
NAMES = set(TABLES)
LR = 0.1
RULE = paramo.Momentum(lr=LR, momentum=0.5)


def gradient(step: int) -> np.ndarray:
    cells = np.arange(len(KEYS) * DIM).reshape(len(KEYS), DIM)
    return ((cells * 11 + step * step * 7) % 29 - 14).astype(np.float32)


def write_stored(cluster: StorageCluster) -> None:
    """Flushes twice, so that half of the rows have two stored versions."""
    for step in 1, 2:
        cluster.start()
        with paramo.connect(cluster.address, timeout=60) as client:
            for name, options in TABLES.items():
                table = client.table(name, dim=DIM, rule=RULE, **options)
                table.push(KEYS[::step], gradient(step)[::step])
            _record(client, cluster.root, "stored")
        cluster.stop()


def write_logged(client: paramo.Cluster, root: Path) -> None:
    for name in TABLES:
        table = client.table(name)
        table.push(KEYS[::3], gradient(3)[::3])
        table.delete(KEYS[::7])
        table.assign(KEYS[::11], gradient(4)[::11] / 3)
    _record(client, root, "logged")


def check(client: paramo.Cluster, root: Path, stage: str) -> None:
    """Compares with the rows after `stage`, which is "stored" or "logged"."""
    with np.load(root / f"16bit-{stage}.npz") as recorded:
        for name, array in _contents(client).items():
            assert_array_equal(array, recorded[name], name)
    for name, options in TABLES.items():
        assert client.table(name).storage == options["storage"]


def check_one_more_step(client: paramo.Cluster) -> None:
    for name in TABLES:
        table = client.table(name)
        _, values, state = table.read(KEYS)
        table.push(KEYS, gradient(5))
        velocity = state["velocity"] / 2 + gradient(5)
        # Rounding moves a value by less than one unit in its last place.
        assert_allclose(table.pull(KEYS), values - LR * velocity, atol=1e-6,
                        rtol=2.0 ** (1 - SIGNIFICANT_BITS[table.storage]),
                        err_msg=name)


def _record(client: paramo.Cluster, root: Path, stage: str) -> None:
    np.savez(root / f"16bit-{stage}.npz", **_contents(client))


def _contents(client: paramo.Cluster) -> dict[str, np.ndarray]:
    arrays = {}
    for name in TABLES:
        _, arrays[name], state = client.table(name).read(KEYS)
        for slot in "velocity", "count":
            arrays[f"{name}.{slot}"] = state[slot]
    return arrays
