"""What a restart reads is proportional to the stored data."""

import numpy as np
from support.storage_cluster import StorageCluster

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
