"""`paramo table erase`, checked by searching the bytes of every file."""

import errno
import os
import shutil
import struct
import time
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from support.background import Background
from support.serving import repeating
from support.snapshots import cli, cli_error, contents, files, run, train
from support.storage_cluster import FAILOVER, StorageCluster, copy_sparse
from support.versions import describe
from support.waiting import wait_until

import paramo

USER = 0xE7A5ED5EC2E70042
OTHERS = range(600)
# Small segments are recycled, and a small buffer is searched quickly.
FLAGS = ["--log-segment-bytes=64KiB", "--log-buffer-bytes=64MiB",
         "--flush-interval=1h"]


def without_long_zeros(path):
    """Returns a file's bytes, with long runs of zeros cut to one block."""
    zeros, blocks, offset = bytes(1 << 14), [], 0
    with open(path, "rb", buffering=0) as file:
        # Reading ahead would turn preallocated space into data.
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        while True:
            try:
                start = file.seek(offset, os.SEEK_DATA)
            except OSError as error:
                assert error.errno == errno.ENXIO  # no more data
                break
            if not (block := file.read(len(zeros))):
                break
            if start > offset:
                blocks.append(zeros)
            if block != zeros or blocks[-1:] != [zeros]:
                blocks.append(block)
            offset = start + len(block)
    return b"".join([*blocks, zeros])


class User:
    """Trains the row of USER, and remembers all bytes that it has had."""

    def __init__(self, table):
        self.table = table
        self.traces = [struct.pack("<Q", USER)]

    def gradient(self):
        rng = np.random.default_rng(len(self.traces))
        gradient = rng.standard_normal((1, self.table.dim), np.float32)
        self.traces.append(gradient.tobytes())
        return gradient

    def train(self):
        self.table.push(np.array([USER], np.uint64), self.gradient())
        self.remember_row()

    def remember_row(self):
        _, values, state = self.table.read(np.array([USER], np.uint64))
        self.traces += [x.tobytes() for x in (values, *state.values())
                        if x.ndim == 2]

    def holders(self, root):
        """Returns the files with a trace, relative to `root`."""

        def holds(path):
            try:
                data = without_long_zeros(path)
            except FileNotFoundError:
                return False
            return any(trace in data for trace in self.traces)

        return {str(x.relative_to(root)) for x in files(root) if holds(x)}


def erase(nodes, *flags):
    return run(nodes, "table", "erase", "m.rows", "--key", USER, *flags)


def users_table(cluster, **options):
    table = cluster.table("m.rows", 16, rule=paramo.Adam(lr=0.1), **options)
    train(table, OTHERS)
    return table


@pytest.mark.parametrize("options", [
    {}, {"memory_budget": 20_000, "durability": "synced"}], ids=str)
def test_no_file_holds_the_row_and_other_rows_stay(tmp_path, options):
    with StorageCluster(tmp_path, servers=2, shards=2, flags=FLAGS) as nodes:
        nodes.start()
        background = Background(nodes)
        with paramo.connect(nodes.address) as cluster:
            table = users_table(cluster, **options)
            neighbour = cluster.table("neighbour", 16)
            counts = cluster.table("counts", 1, rule=paramo.SGD(lr=1))
            user = User(table)
            for turn in range(4):
                with background.paused("log"):
                    for _ in range(3):
                        user.train()
                        train(table, OTHERS, turn)
                    train(neighbour, [turn])  # keeps this flush's file in use
                    background.finish("flushes")
            background.finish("log")
            user.train()
            background.wait_for_backups()
            held = user.holders(tmp_path)
            for server in nodes.servers:
                for kind in ("log/buffer", "log/spare", "log/0", "rows/"):
                    assert any(x.startswith(f"{server}/{kind}") for x in held)
            expected = contents(table), contents(neighbour)
            del expected[0][USER]

            pushes = []

            def push():
                pushes.append(
                    counts.push(range(8), -np.ones((8, 1), np.float32)))
                time.sleep(0.01)  # saves processor time

            with repeating(push):
                result = erase(nodes)
            assert result.returncode == 0, result.stderr
            assert user.holders(tmp_path) == set()
            assert "keys that had a row: 1 of 1" in result.stdout
            assert "keys that had a row: 0 of 1" in erase(nodes).stdout

            for restart in (False, True):
                if restart:
                    nodes.kill()
                    nodes.start()
                assert (contents(table), contents(neighbour)) == expected
                assert counts.pull(range(8)).tolist() == [[len(pushes)]] * 8
            assert user.holders(tmp_path) == set()


def test_stored_rounds_and_dropped_tables_are_erased_too(tmp_path):
    with StorageCluster(tmp_path, shards=1, flags=FLAGS) as nodes:
        nodes.start()
        with (paramo.connect(nodes.address) as cluster,
              paramo.connect(nodes.address) as other):
            user = User(users_table(cluster))
            keys = np.array([USER], np.uint64)
            cluster.table("copy", 16).assign(keys, user.gradient())
            with (cluster.job("j", workers=2) as job,
                  other.job("j", workers=2) as peer):
                gradient = user.gradient()
                user.table.push(keys, gradient)
                job.clock()
                Background(nodes).finish("flushes")
                assert any(gradient.tobytes() in x.read_bytes()
                           for x in tmp_path.glob("*/rows/*.sst"))
                peer.clock()
                user.remember_row()
            cluster.drop("copy")
            user.table.delete(keys)
        assert cli(nodes, "table", "erase", "m.rows")["keys"] == 0
        assert user.holders(tmp_path) == set()


def test_servers_that_are_down_or_drained(tmp_path):
    def holding_servers():
        return {x.split("/")[0] for x in user.holders(tmp_path)}

    with StorageCluster(tmp_path, servers=3, shards=2, flags=FLAGS,
                        failure_timeout=FAILOVER) as nodes:
        nodes.start()
        with paramo.connect(nodes.address) as cluster:
            user = User(users_table(cluster))
            user.train()
            Background(nodes).finish("flushes")
            expected = contents(user.table)
            del expected[USER]
            down = min(holding_servers())
            nodes.kill(down)
            result = erase(nodes, "--timeout=5s")
            assert result.returncode == 1
            assert f"({nodes.address_of(down)}) may still hold" in result.stderr
            assert holding_servers() == {down}
            nodes.start()
            assert erase(nodes).returncode == 0
            assert holding_servers() == set()

            user.train()
            drained = min(holding_servers())
            [number] = [x["server"] for x in nodes.cli("server", "list")
                        if x["address"] == nodes.address_of(drained)]
            cli(nodes, "server", "drain", number)
            assert drained in holding_servers()
            (tmp_path / drained / "rows.damaged-1").mkdir()
            result = erase(nodes)
            assert result.returncode == 1
            assert f"delete {drained}/rows.damaged-1" in result.stderr
            assert holding_servers() == set()
            assert "goes on without" in nodes.output(drained)

            # Its deleted copies are made again when it takes shards back.
            cli(nodes, "server", "undrain", number)
            cli(nodes, "server", "drain", number % 3 + 1)
            assert contents(user.table) == expected


def test_a_server_from_before_the_erasure_purges_itself(tmp_path):
    with StorageCluster(tmp_path / "nodes", servers=2, shards=2, flags=FLAGS,
                        failure_timeout=FAILOVER) as nodes:
        nodes.start()
        with paramo.connect(nodes.address) as cluster:
            user = User(users_table(cluster))
            user.train()
            Background(nodes).wait_for_backups()
            nodes.terminate("server-2")
            copy_sparse(nodes.root / "server-2", tmp_path / "backup")
            nodes.start()
            nodes.settle()
            assert erase(nodes).returncode == 0
            nodes.terminate("server-2")
            shutil.rmtree(nodes.root / "server-2")
            (tmp_path / "backup").rename(nodes.root / "server-2")
            (nodes.root / "server-2/RESTORED").touch()
            assert user.holders(nodes.root)
            nodes.start()
            wait_until(lambda: "purging the deleted rows of table 1: done"
                       in nodes.output("server-2"))
            assert user.holders(nodes.root) == set()
            assert set(contents(user.table)) == set(OTHERS)


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    root = tmp_path_factory.mktemp("erase")
    with StorageCluster(root, shards=2, flags=FLAGS) as nodes:
        nodes.start()
        yield nodes


@pytest.fixture
def user(nodes):
    with paramo.connect(nodes.address) as cluster:
        user = User(users_table(cluster))
        describe(cluster, "m", "m.rows")
        user.train()
        user.cluster = cluster
        yield user
        cluster.models.delete("m")


def test_later_versions_and_snapshots_share_no_old_file(nodes, user, tmp_path):
    cluster, backups = user.cluster, paramo.SnapshotStore(tmp_path / "backups")
    versions = paramo.Versions("m", tmp_path / "store")
    versions.promote(cluster.models.publish("m", tmp_path / "store"))
    cluster.snapshot("before", backups)
    assert erase(nodes).returncode == 0

    second = cluster.models.publish("m", tmp_path / "store")
    cluster.snapshot("after", backups)
    train(user.table, [1])
    third = cluster.models.publish("m", tmp_path / "store")
    assert third.new_bytes < second.new_bytes / 10
    versions.promote(second)
    versions.prune(1)
    assert {x.split("/")[0] for x in user.holders(tmp_path)} == {
        "store", "backups"}

    versions.promote(third)
    versions.prune(1)
    backups.delete("before")
    assert user.holders(tmp_path) == set()
    cluster.models.branch("m", third, "branch", store=tmp_path / "store")
    assert contents(cluster.table("branch.rows")) == contents(user.table)
    cluster.models.delete("branch")


def test_a_key_that_is_pushed_again_is_reported(nodes, user):
    with ThreadPoolExecutor(1) as pool:
        with (background := Background(nodes)).paused("log"):
            erasing = pool.submit(erase, nodes)
            wait_until(lambda: USER not in contents(user.table))
            background.wait_until_due("log")
            user.train()
        result = erasing.result()
    assert result.returncode == 1 and "written again" in result.stderr


@pytest.mark.parametrize("point", ["server.log_cut.marked",
                                   "server.merge.written"])
def test_a_server_that_crashes_in_the_middle(nodes, user, point):
    expected = contents(user.table)
    del expected[USER]
    for work in ("flushes", "log", "merges"):
        Background(nodes).finish(work)
    with ThreadPoolExecutor(1) as pool:
        with nodes.faults.hold(point) as hold:
            erasing = pool.submit(erase, nodes, "--timeout=60s")
            hold.kill()
        nodes.kill("server-1")
        nodes.start()
        result = erasing.result()
    assert result.returncode == 0, result.stderr
    assert user.holders(nodes.root) == set()
    assert contents(user.table) == expected


def test_an_unfinished_erasure_fails_and_can_be_repeated(nodes, user):
    with Background(nodes).paused("log"):
        result = erase(nodes, "--wait=1ms")
        assert result.returncode == 1 and "--wait ended" in result.stderr
        assert user.holders(nodes.root)
    assert erase(nodes).returncode == 0
    assert user.holders(nodes.root) == set()


@pytest.mark.parametrize(("arguments", "message"), [
    (["m.rows", "--key=alice"], "expected a 64-bit integer"),
    (["m.rows", f"--key={2**64}"], "expected a 64-bit integer"),
    (["missing"], "missing"),
])
def test_bad_arguments(nodes, arguments, message):
    assert message in cli_error(nodes, "table", "erase", *arguments)


def test_a_full_publish_leaves_out_a_deleted_row(nodes, user, tmp_path):
    publish = "model", "publish", "m", "--store", tmp_path, "--keep=1"
    cli(nodes, *publish)
    user.table.delete(np.array([USER], np.uint64))
    cli(nodes, *publish)
    assert user.holders(tmp_path)
    cli(nodes, *publish, "--full")
    assert user.holders(tmp_path) == set()
