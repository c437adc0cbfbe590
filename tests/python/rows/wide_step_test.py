"""The counts on which the speed of a step with many wide rows rests."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.storage_cluster import StorageCluster
from support.waiting import TIMEOUT

HERE = Path(__file__).parent
# Flushes copy rows at times of their own.
NO_FLUSHES = "--flush-interval=1h", "--flush-log-bytes=8GiB"


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    path = tmp_path_factory.mktemp("library") / "copy_count.so"
    flags = "-O1", "-fno-builtin", "-shared", "-fPIC"
    source = HERE / "copy_count_preload.cc"
    subprocess.run(["c++", *flags, "-o", path, source], check=True)
    return path


def counting(library, path):
    """Returns the start of a command whose counts go to `path`."""
    path.write_bytes(bytes(24))
    return ["env", f"LD_PRELOAD={library}", f"COPY_COUNT_FILE={path}"]


# A server copies gradients to the log and rows to the response. It also copies
# a request out of shared memory, which the client could change.
@pytest.mark.parametrize(("shm", "server_copies"), [("on", 3), ("off", 2)])
def test_a_steady_step_copies_each_row_once_for_each_hop(
    tmp_path, library, shm, server_copies
):
    counts = tmp_path / "server.counts"
    with StorageCluster(
        tmp_path,
        shards=16,
        flags=[*NO_FLUSHES, "--memory-limit=4GiB"],
        wrapper=counting(library, counts),
    ) as cluster:
        cluster.start()
        printed = subprocess.check_output(
            [
                *counting(library, tmp_path / "client.counts"),
                sys.executable,
                HERE / "wide_step_costs.py",
                cluster.address,
                str(cluster.processes["server-1"].pid),
                counts,
            ],
            env=os.environ | {"PARAMO_SHM": shm},
            timeout=TIMEOUT,
        )
    costs = json.loads(printed)
    assert costs["client"]["copied"] == pytest.approx(2, abs=0.2), costs
    assert costs["client"]["copied_by_main_thread"] < 0.05, costs
    assert costs["server"]["copied"] == pytest.approx(server_copies, abs=0.2)
    for process in costs.values():
        assert process["cleared"] < 0.1, costs
        assert process["faults"] < 0.05, costs
