"""What a restart reads is proportional to the stored data."""

import contextlib

import numpy as np
import pytest
from support.storage_cluster import CLI_PERIOD, FAILOVER, StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo

TABLES = 64


def test_many_small_tables_are_read_once(tmp_path):
    keys = np.arange(640)
    rows = np.repeat(keys, 64).reshape(-1, 64).astype(np.float32)
    with StorageCluster(tmp_path, shards=64) as cluster:
        cluster.start()
        with paramo.connect(cluster.address, timeout=60) as client:
            for i in range(TABLES):
                table = client.table(f"t{i}", dim=64, rule=paramo.SGD(lr=1))
                table.push(keys, -rows - i)
        cluster.stop()
        stored = sum(file.stat().st_size
                     for file in tmp_path.glob("server-1/rows/*.sst"))
        cluster.start()
        read = cluster.proc("server-1", "io", "rchar")
        print(f"read {read:.0f} bytes from a store of {stored}")
        assert read < 3 * stored  # leaves room for a compaction
        with paramo.connect(cluster.address, timeout=60) as client:
            for i in range(TABLES):
                assert (client.table(f"t{i}").pull(keys) == rows + i).all()


@pytest.mark.parametrize("sync", [None, paramo.BSP()], ids=["plain", "bsp"])
@pytest.mark.parametrize("servers", [1, 2])
def test_a_push_to_several_replicated_tables_is_replayed(tmp_path, servers,
                                                         sync):
    """The log omits such a push's list of tables, together with its rows."""
    keys, ones = np.arange(64), np.ones((64, 1), np.float32)
    options = {"dim": 1, "rule": paramo.SGD(lr=1)}
    with StorageCluster(tmp_path, servers=servers, failure_timeout=FAILOVER,
                        flags=["--flush-interval=1h"]) as nodes:
        nodes.start()
        nodes.settle()
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            tables = [client.table(name, durability="replicated", **options)
                      for name in "ab"]
            client.table("kept", **options).push(keys, -ones)
            with (client.job("job", sync=sync, workers=1) if sync
                  else contextlib.nullcontext()) as job:
                for _ in range(3):
                    client.push(dict.fromkeys(tables, (keys, -ones)))
                    if job:
                        job.clock()
        nodes.kill(*nodes.servers)
        nodes.start()
        wait_until(lambda: "has stopped" in nodes.output("server-1")
                   or nodes.cli("cluster", "losses"), CLI_PERIOD)
        assert "has stopped" not in nodes.output("server-1")
        with paramo.connect(nodes.address, timeout=TIMEOUT,
                            deadline=TIMEOUT) as client:
            assert (client.table("kept").pull(keys) == 1).all()
            for table in map(client.table, "ab"):
                before = table.pull(keys)
                assert set(before.flat) <= {0, 1, 2, 3}
                table.push(keys, -ones)
                assert (table.pull(keys) == before + 1).all()
        assert nodes.cli("cluster", "losses")[0]["tables"] == ["a", "b"]
