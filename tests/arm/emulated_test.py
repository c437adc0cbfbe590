"""Arm programs under qemu, alone and beside x86 ones; run by deploy/dev/arm.

PARAMO_BIN has the x86 programs. ARM_BIN has scripts that emulate the Arm
programs, Python with the Arm package, and the example of the C++ SDK.
"""

import contextlib
import itertools
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest
from google.protobuf.wrappers_pb2 import UInt32Value
from support.serving import plain_channel, release, serve
from support.storage_cluster import StorageCluster
from support.versions import make_model
from support.waiting import TIMEOUT

import paramo

ARM = Path(os.environ["ARM_BIN"])
BIN = {"x86": os.environ["PARAMO_BIN"], "arm": str(ARM)}
KEYS = np.arange(100)
DIM = 21  # whole vectors and a tail at both widths
OPTIONS = [
    {"init": paramo.Normal(1), "clip_norm": 2.0},
    {"init": paramo.Uniform(1), "storage": "bf16", "codec": "f16"},
    {"storage": "f16", "codec": "int8", "clip_value": 1.0},
    {"memory_budget": 4096, "admit_after": 2, "codec": "bf16"},
]
TABLES = {
    rule.name: {"rule": rule(), **options} for rule, options in zip(
        paramo.rules.Rule.__subclasses__(), itertools.cycle(OPTIONS))}
CLIENT = """
import platform, sys
import numpy as np
import paramo
with paramo.connect(sys.argv[1], timeout=300) as client:
    table = client.table("example")
    table.push([7], np.ones((1, 4), np.float32))
    print(platform.machine(), *table.pull([7])[0])
"""
both_ways = pytest.mark.parametrize("first, second",
                                    [("x86", "arm"), ("arm", "x86")])


@contextlib.contextmanager
def programs_of(architecture):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PARAMO_BIN", BIN[architecture])
        yield


class MixedCluster(StorageCluster):
    def start_as(self, coordinator, *servers):
        self._architectures = dict(zip(self.servers, servers, strict=True))
        with programs_of(coordinator):
            self.start()
        self.settle()

    def launch(self, name):
        with programs_of(self._architectures[name]):
            super().launch(name)
        self._wait(name)  # in turn, so that names match server ids

    def connect(self):
        return paramo.connect(self.address, timeout=TIMEOUT, deadline=TIMEOUT)

    def checksums(self, server):
        """Returns each table's row count and checksum on that server."""
        for shard in range(self.shards):  # Only primaries report checksums.
            self.cli("shard", "transfer", str(shard), f"--to={server}")
        contents(self)  # waits until they serve
        with plain_channel(self.address_of(f"server-{server}")) as link:
            # ChecksumRequest has the layout of UInt32Value.
            ask = link.unary_unary("/paramo.v1.Admin/Checksum",
                                   UInt32Value.SerializeToString)
            sums = {x["table"]: ask(UInt32Value(value=x["id"]), TIMEOUT)
                    for x in self.cli("table", "list")}
        assert all(sums[name] for name in TABLES)
        return sums


def train(cluster, seed):
    rng = np.random.default_rng(seed)
    with cluster.connect() as client:
        for name, options in TABLES.items():
            table = client.table(name, dim=DIM, **options)
            for _ in range(3):
                table.push(rng.choice(KEYS, 60, replace=False),
                           rng.standard_normal((60, DIM), np.float32))


def contents(cluster):
    found = {}
    with cluster.connect() as client:
        for name in TABLES:
            table = client.table(name)
            _, values, state = table.read(KEYS)
            assert values.any()
            found[name] = values.tobytes()
            for slot in *table.slots, "count":
                found[name, slot] = state[slot].tobytes()
    return found


def push_through_a_kill(cluster, name):
    ones = np.ones((len(KEYS), 1), np.float32)
    with cluster.connect() as client, ThreadPoolExecutor(4) as pool:
        table = client.table("counts", dim=1, rule=paramo.SGD(lr=1))
        pushes = [pool.submit(table.push, KEYS, ones) for _ in range(100)]
        pushes[10].result()
        cluster.kill(name)
        for push in pushes:
            push.result()
        assert (table.pull(KEYS) == -100).all()


@both_ways
def test_mixed_replicas_agree_through_a_failover(tmp_path, first, second):
    with MixedCluster(tmp_path, servers=2, shards=2,
                      failure_timeout="10s") as cluster:
        cluster.start_as(first, first, second)
        train(cluster, seed=1)
        assert cluster.checksums(2) == cluster.checksums(1)
        before = contents(cluster)
        push_through_a_kill(cluster, "server-1")  # the primary of all shards
        assert contents(cluster) == before
        train(cluster, seed=2)
        cluster.start_as(first, first, second)
        train(cluster, seed=3)
        assert cluster.checksums(2) == cluster.checksums(1)


@both_ways
def test_each_opens_the_files_of_the_other(tmp_path, first, second):
    store = tmp_path / "snapshots"

    def snapshot(architecture, *arguments):
        with programs_of(architecture):
            cluster.cli("snapshot", *arguments)

    with MixedCluster(tmp_path, shards=2) as cluster:
        cluster.start_as(first, first)
        train(cluster, seed=1)
        saved = contents(cluster)
        snapshot(first, "create", "saved", f"--to={store}")
        cluster.stop()  # These rows go to the row store.
        cluster.start_as(first, first)
        train(cluster, seed=2)
        before = cluster.checksums(1), contents(cluster)
        cluster.kill()  # These updates stay in the log.

        cluster.start_as(second, second)
        assert (cluster.checksums(1), contents(cluster)) == before
        snapshot(second, "restore", "saved", f"--from={store}", "--overwrite")
        assert contents(cluster) == saved


def test_both_arm_sdks_use_an_x86_server(tmp_path):
    with MixedCluster(tmp_path) as cluster:
        cluster.start_as("x86", "x86")
        assert "row 7: -2.5 -2.5 -2.5 -2.5" in subprocess.check_output(
            [ARM / "first_steps"], text=True,
            env=os.environ | {"PARAMO_ADDRESS": cluster.address})
        assert subprocess.check_output(
            [ARM / "python", "-c", CLIENT, cluster.address],
            text=True) == "aarch64 -3.0 -3.0 -3.0 -3.0\n"


def test_arm_serves_a_model_that_x86_published(tmp_path):
    with MixedCluster(tmp_path) as cluster:
        cluster.start_as("x86", "x86")
        with cluster.connect() as client:
            rows = make_model(client, "m").pull(KEYS)
            release(client, "m", tmp_path / "store")
    with programs_of("arm"), serve("m", tmp_path / "store") as (_, replicas):
        assert (replicas.lookup({"m.rows": KEYS}).rows["m.rows"] == rows).all()


def test_the_demo_passes(tmp_path):
    subprocess.check_call(
        [ARM / "paramo", "demo", "ctr", "--examples=2000", "--epochs=1",
         "--servers=2", "--shards=2", "--no-kill", f"--dir={tmp_path}/demo"])
