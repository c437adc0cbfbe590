"""Every request completes, or fails with its cause."""

from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from support.processes import freeze
from support.storage_cluster import FAILOVER, StorageCluster
from support.waiting import TIMEOUT

import paramo

LIMIT = 256 << 20  # leaves 32 to 48 MiB for rows
SMALL = [f"--memory-limit={LIMIT}", "--threads=2"]


def connect(cluster):
    return paramo.connect(cluster.address, timeout=TIMEOUT, deadline=TIMEOUT)


def test_requests_above_the_row_memory_complete_on_every_replica(tmp_path):
    """Each of the four requests needs 6,200 rows x 8 KiB = 48.4 MiB."""
    dim, parts = 1024, np.arange(24_800).reshape(4, -1)
    ones = np.ones((parts.shape[1], dim), np.float32)
    with (StorageCluster(tmp_path, servers=2, shards=8, flags=SMALL) as cluster,
          ThreadPoolExecutor(len(parts)) as pool):
        cluster.start()
        with connect(cluster) as client:
            table = client.table("t", dim=dim,
                                 rule=paramo.Momentum(lr=1, momentum=0.5))
            for some in parts, parts[2:]:
                list(pool.map(lambda keys: table.push(keys, ones, codec="f16"),
                              some))
            table.assign(parts[0], ones)
            table.delete(parts[1])
        for name in cluster.servers:
            assert cluster.proc(name, "status", "VmHWM") * 1024 < LIMIT
            room = cluster.metric(name, "paramo_row_memory_limit_bytes")
            assert room < 2 * ones.nbytes
        cluster.kill()
        cluster.start()
        with connect(cluster) as client:
            table = client.table("t")
            assert (table.pull(parts[0]) == 1).all()
            assert (table.pull(parts[3]) == -2.5).all()  # -1 - (0.5 + 1)
            scanned = np.concatenate([batch.keys for batch in table.scan()])
            assert (np.sort(scanned) == parts[[0, 2, 3]].ravel()).all()


def test_existing_keys_train_after_a_restart_with_a_lower_limit(tmp_path):
    """48 tables x 256 shards x 3.5 KiB of fixed costs are 42 MiB."""
    keys, ones = np.arange(1000), np.ones((1000, 16), np.float32)
    names = [f"t{i}" for i in range(48)]
    with StorageCluster(tmp_path, shards=256,
                        flags=["--memory-limit=2GiB"]) as cluster:
        cluster.start()
        with connect(cluster) as client:
            options = {"rule": paramo.SGD(lr=1)}
            tables = client._tables([(name, 16, options) for name in names])
            client.push({table: (keys, ones) for table, _ in tables})
        cluster.stop()
        cluster.flags = SMALL
        cluster.start()
        with connect(cluster) as client:
            tables = [client.table(name) for name in names]
            client.push(dict.fromkeys(tables[:-6], (keys, ones)))
            for table in tables[-6:]:
                table.push(keys, ones)
            pulled = client.pull(dict.fromkeys(tables, keys))
            assert all((pulled[table] == -2).all() for table in tables)


def test_a_request_above_a_buffer_is_refused_with_the_flag(tmp_path):
    flags = ["--held-bytes=1MiB", "--reply-bytes=1MiB"]
    keys, ones = np.arange(512), np.ones((512, 1024), np.float32)
    with StorageCluster(tmp_path, shards=1, flags=flags) as cluster:
        cluster.start()
        with connect(cluster) as client:
            table = client.table("t", dim=1024, rule=paramo.SGD(lr=1))
            with pytest.raises(paramo.ResourceExhausted, match="--held-bytes"):
                table.push(keys, ones)
            with pytest.raises(paramo.ResourceExhausted, match="--reply-bytes"):
                table.pull(keys)
            table.push(keys[:8], ones[:8])
            assert (table.pull(keys[:8]) == -1).all()


def test_a_scan_leaves_a_primary_that_does_not_answer(tmp_path):
    with StorageCluster(tmp_path, servers=2, shards=4,
                        failure_timeout=FAILOVER) as cluster:
        cluster.start()
        cluster.settle()
        with connect(cluster) as client:
            table = client.table("t", dim=1)
            table.assign(np.arange(100), np.ones((100, 1), np.float32))
            freeze(cluster.processes["server-1"].pid)
            assert sum(len(batch.keys) for batch in table.scan()) == 100


def test_a_missed_deadline_names_the_server(tmp_path):
    with StorageCluster(tmp_path, shards=1) as cluster:
        cluster.start()
        with connect(cluster) as client:
            table = client.table("t", dim=1)
            cluster.kill("coordinator")  # so that the server stays the primary
            freeze(cluster.processes["server-1"].pid)
            with pytest.raises(paramo.DeadlineExceeded,
                               match=r":\d+: no \w+ before the deadline"):
                next(table.scan(deadline=1))
            cluster.kill("server-1")
            with pytest.raises(paramo.DeadlineExceeded,
                               match="last error: UNAVAILABLE"):
                next(table.scan(deadline=3))
