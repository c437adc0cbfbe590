"""A restart streams its log within the memory limit and reports progress."""

import os
import re
import shutil
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
from support.storage_cluster import StorageCluster
from support.waiting import wait_until

import paramo

LIMIT = 256 << 20
# Nothing is stored, so a restart replays every push.
FLAGS = [f"--memory-limit={LIMIT}", "--threads=2", "--flush-log-bytes=8GiB",
         "--flush-interval=1h"]
DIM = 256
KEYS = np.arange(1024)
GRADIENTS = (KEYS[:, None] % 7 + np.arange(DIM) % 5).astype(np.float32)
REPLAYING = r"replaying the log: [\d.]+ of [\d.]+ MB, \d of 4 shards ready"


@pytest.fixture
def root(tmp_path: Path) -> Iterator[Path]:
    yield tmp_path
    shutil.rmtree(tmp_path)  # hundreds of megabytes, which pytest would keep


def probe(cluster: StorageCluster, path: str) -> tuple[int, str]:
    """Returns the status and the body of a probe of the first server."""
    page = cluster.address_of("server-1", "metrics")
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with direct.open(f"http://{page}{path}") as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as refusal:
        return refusal.code, refusal.read().decode()


def test_a_log_twice_the_limit_is_replayed_within_the_limit(root: Path) -> None:
    pushes = 2 * LIMIT // GRADIENTS.nbytes
    with StorageCluster(root, flags=FLAGS) as cluster:
        cluster.start()
        with paramo.connect(cluster.address, timeout=60, deadline=60) as client:
            table = client.table("hot", dim=DIM, rule=paramo.SGD(lr=1))
            for _ in range(pushes):
                table.push(KEYS, GRADIENTS)
            # The server is ready when its replay begins, so the second kill
            # and the stop interrupt the replay.
            answers = []
            for stop in (cluster.kill, cluster.kill, cluster.stop):
                stop()
                cluster.start()
                answers += [probe(cluster, "/startupz"),
                            probe(cluster, "/readyz")]
            assert any(status == 503 and re.search(REPLAYING, body)
                       for status, body in answers), answers
            assert (table.pull(KEYS) == -pushes * GRADIENTS).all()
            table.push(KEYS, GRADIENTS)
            assert (table.pull(KEYS) == -(pushes + 1) * GRADIENTS).all()
        wait_until(lambda: probe(cluster, "/readyz")[0] == 200)
        assert probe(cluster, "/startupz")[0] == 200
        peak = cluster.proc("server-1", "status", "VmHWM") * 1024
        print(f"peak resident size {peak / 2**20:.0f} MiB")
        assert peak < LIMIT


def test_a_waiting_client_shows_the_progress(root: Path) -> None:
    def shows_progress() -> bool:
        with pytest.raises(paramo.DeadlineExceeded) as raised:
            table.pull(KEYS, deadline=1)
        return "the server is starting: checking the log" in str(raised.value)

    with StorageCluster(root) as cluster:
        cluster.start()
        with paramo.connect(cluster.address, timeout=60, deadline=60) as client:
            client.table("hot", dim=DIM).push(KEYS, GRADIENTS)
        with paramo.connect(cluster.address, timeout=60) as client:
            table = client.table("hot")
            cluster.kill("server-1")
            # Opening a pipe blocks, as a very slow disk would.
            segment = min((root / "server-1" / "log").glob("*.log"))
            segment.unlink()
            os.mkfifo(segment)
            cluster.launch("server-1")
            wait_until(shows_progress)
