"""Sample data directories, and the values that they must hold.

As a script, it writes the archives PREFIX-stopped and PREFIX-killed for
compat/record_data.py.

Committed archives depend on the tables and gradients defined here. Archives
since release 0.2.0 also hold the tables of storage_lifecycle.py, since 0.3.0
those of storage_16bit_sample.py, since 0.4.0 those of
storage_records_sample.py, and since 0.5.0 those of storage_decay_sample.py.
"""

import sys
import tarfile
import tempfile
from pathlib import Path

import numpy as np
import storage_16bit_sample as sample_16bit
import storage_decay_sample as sample_decay
import storage_lifecycle as lifecycle
import storage_records_sample as sample_records
from support.storage_cluster import StorageCluster

import paramo

ENDINGS = ["stopped", "killed"]
FLAGS = ["--flush-interval=1h", "--log-buffer-bytes=64MiB"]
KEYS = np.array([*range(47), 2**64 - 1], np.uint64)
SHAPE = (len(KEYS), 4)
LR = 0.1
STEPS = 4
# The synced table comes last, so that each step ends with the log on disk.
TABLES = {
    "adagrad": {"rule": paramo.Adagrad(lr=LR), "memory_budget": 1024},
    "adam": {"rule": paramo.Adam(lr=LR), "durability": "synced"},
}


def gradient(step):
    cells = np.arange(np.prod(SHAPE)).reshape(SHAPE)
    return (((cells * 7 + step * step * 5) % 23 - 10.5) / 8).astype(np.float32)


def expected(steps):
    """Returns the values after `steps` pushes, by docs/reference/rules.md."""
    dense = 1.0
    adagrad = adam = velocity = squares = m = v = 0.0
    for t in range(1, steps + 1):
        g = gradient(t).astype(np.float64)
        velocity = 0.9 * velocity + g
        dense -= LR * velocity
        squares += g * g
        adagrad -= LR * g / (np.sqrt(squares) + 1e-10)
        m = 0.9 * m + 0.1 * g
        v = 0.999 * v + 0.001 * g * g
        adam -= LR * m / (1 - 0.9**t) / (np.sqrt(v / (1 - 0.999**t)) + 1e-8)
    return {"dense": dense, "adagrad": adagrad, "adam": adam}


def open_dense(client):
    return client.dense("dense", {"w": np.ones(SHAPE, np.float32)},
                        rule=paramo.Momentum(lr=LR))


def push(client, step):
    open_dense(client).push({"w": gradient(step)})
    for name in TABLES:
        client.table(name).push(KEYS, gradient(step))


def check_values(client, steps):
    values = {name: client.table(name).pull(KEYS) for name in TABLES}
    values["dense"] = open_dense(client).pull()["w"]
    for name, want in expected(steps).items():
        np.testing.assert_allclose(values[name], want, atol=1e-5, err_msg=name)


def check(client, other_tables=()):
    """Checks the values, then the optimizer state through one more step."""
    names = {table["name"] for table in client.tables()}
    assert names == {*TABLES, "dense.w", *other_tables}
    check_values(client, STEPS)
    push(client, STEPS + 1)
    check_values(client, STEPS + 1)


def write(cluster, ending, before_last_step=lambda client: None):
    """Leaves steps 1 and 2 in the store; 3 and 4 in the log if killed."""
    cluster.start()
    with paramo.connect(cluster.address, timeout=60) as client:
        client.table("dropped", dim=SHAPE[1]).push(KEYS, gradient(1))
        for name, spec in TABLES.items():
            client.table(name, dim=SHAPE[1], **spec)
        push(client, 1)
        with client.job("stored") as job:
            push(client, 2)
            job.clock(1)
    cluster.stop()
    cluster.start()
    with paramo.connect(cluster.address, timeout=60) as client:
        client.drop("dropped")
        with client.job("logged") as job:
            push(client, 3)
            job.clock(1)
        before_last_step(client)
        push(client, 4)
        check_values(client, STEPS)
    if ending == "killed":
        cluster.kill()
    else:
        cluster.stop()


def _archived(member):
    skip = member.name.endswith((".out", ".ready", "/shm"))
    return None if skip else member


def _write_all(cluster, ending):
    def write_logged(client):
        lifecycle.write_logged(client)
        sample_16bit.write_logged(client, cluster.root)
        sample_records.write_logged(client)
        sample_decay.write_logged(client)

    sample_16bit.write_stored(cluster)
    lifecycle.write_stored(cluster)
    sample_records.write_stored(cluster)
    sample_decay.write_stored(cluster)
    write(cluster, ending, write_logged)


def main(prefix):
    for ending in ENDINGS:
        with tempfile.TemporaryDirectory() as root:
            with StorageCluster(root, servers=2, flags=FLAGS) as cluster:
                _write_all(cluster, ending)
            with tarfile.open(f"{prefix}-{ending}.tar.xz", "x:xz") as archive:
                for path in sorted(Path(root).iterdir()):
                    archive.add(path, path.name, filter=_archived)


if __name__ == "__main__":
    main(sys.argv[1])
