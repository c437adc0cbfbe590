"""Servers with large and unequal pools, and so several links to each peer."""

from pathlib import Path

import numpy as np
from support.jobs import run_workers
from support.storage_cluster import FAILOVER, StorageCluster
from support.waiting import TIMEOUT

import paramo

THREADS = {"server-1": 32, "server-2": 17, "server-3": 2}
WORKERS, STEPS, DIM = 2, 12, 16
# 18 KiB for each shard, which is enough for helpers to apply the commits.
KEYS = np.arange(16 * 256, dtype=np.uint64)


class UnequalCluster(StorageCluster):
    def launch(self, name: str) -> None:
        self.flags = [f"--threads={THREADS[name]}"]
        super().launch(name)


def test_every_push_counts_once_through_two_kills(tmp_path: Path) -> None:
    minus_one = np.full((len(KEYS), DIM), -1, np.float32)

    def work(client: paramo.Cluster, number: int) -> None:
        rule = paramo.SGD(lr=1)
        rounds = client.table("rounds", dim=DIM, rule=rule)
        with (
            paramo.connect(servers.address, deadline=TIMEOUT) as outside,
            client.job(
                "j", sync=paramo.BSP(), workers=WORKERS, lease=60
            ) as job,
        ):
            own = outside.table(f"own{number}", dim=DIM, rule=rule)
            for step in range(STEPS):
                np.testing.assert_array_equal(rounds.pull(KEYS), step)
                np.testing.assert_array_equal(own.pull(KEYS), 3 * step)
                rounds.push(KEYS, minus_one)
                pushes = [own.push_async(KEYS, minus_one) for _ in range(3)]
                if number == 0 and step in (3, 8):
                    servers.kill("server-1" if step == 3 else "server-2")
                    servers.start()
                for push in pushes:
                    push.result()
                job.clock()
                if step == 7:
                    servers.settle()

    with UnequalCluster(
        tmp_path, servers=3, shards=16, failure_timeout=FAILOVER
    ) as servers:
        servers.start()
        run_workers(servers.address, WORKERS, work, deadline=TIMEOUT)
        servers.settle()
        for name in servers.servers:
            assert "differs from its primary" not in servers.output(name)
