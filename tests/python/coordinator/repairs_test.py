"""Repairs wait for the server that has the data, and for room on the disks."""

import contextlib
import shutil

import numpy as np
import pytest
from support import processes
from support.background import Background
from support.storage_cluster import CLI_PERIOD, StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo

DIM = 248  # a row takes 1 KiB
BLOCK = 1024  # rows
SHARDS = 32


@contextlib.contextmanager
def running(root, *coordinator_flags, **table_options):
    """Yields three servers, and a table."""
    with StorageCluster(
        root,
        servers=3,
        shards=SHARDS,
        flags=["--flush-interval=100ms", "--log-segment-bytes=128KiB"],
        failure_timeout="2s",
        coordinator_flags=["--balance-after=200ms", *coordinator_flags],
    ) as nodes:
        nodes.start()
        with paramo.connect(
            nodes.address, timeout=TIMEOUT, deadline=TIMEOUT
        ) as client:
            rule = paramo.SGD(lr=1)
            yield nodes, client.table("t", dim=DIM, rule=rule, **table_options)


@pytest.fixture
def small_disks(tmp_path):
    """Gives each of four servers a capacity of about 39 MiB."""
    disks = [tmp_path / f"disk-{i}" for i in range(4)]
    for disk in disks:
        disk.mkdir()
    with processes.small_disks(disks, 128) as mounted:
        if mounted is None:
            pytest.skip("mounting a file system needs root")
        for i, disk in enumerate(mounted):
            (tmp_path / f"server-{i + 1}").symlink_to(disk)
        yield tmp_path


def add_one(table, blocks, **options):
    for block in blocks:
        keys = np.arange(BLOCK) + block * BLOCK
        table.push(keys, np.full((BLOCK, DIM), -1, np.float32), **options)


def wait_for_problem(nodes, text):
    wait_until(lambda: text in str(nodes.cli("status")["problems"]), CLI_PERIOD)


def copied_mib(nodes, source):
    name = f'paramo_copied_bytes_total{{reason="repair",source="{source}"}}'
    return sum(nodes.metric(server, name) for server in nodes.servers) / 2**20


def add_server(nodes):
    nodes.servers.append("server-4")
    nodes.start()


def take_room_for_copies(disk):
    """The disk is full below 6.4 MiB, and takes copies only above 9.6 MiB."""
    free = shutil.disk_usage(disk).free
    (disk / "ballast").write_bytes(bytes(free - 9 * 2**20))


def test_a_crashed_server_gets_only_the_pushes_that_it_missed(tmp_path):
    with running(tmp_path, "--crash-grace=1h") as (nodes, table):
        # The log stays until the coordinator has noticed the crash.
        with nodes.faults.hold("server.log_cut.step"):
            add_one(table, range(24))
            nodes.kill("server-1")
            add_one(table, range(3))
            wait_for_problem(nodes, "the repair waits for server")
        nodes.kill("coordinator")
        nodes.servers.remove("server-1")
        nodes.start()
        Background(nodes).finish("flushes")
        Background(nodes).finish("log")
        wait_for_problem(nodes, "the repair waits for server")
        nodes.servers.append("server-1")
        nodes.start()
        nodes.settle()
        assert copied_mib(nodes, "checkpoint") == 0
        assert copied_mib(nodes, "log") > 1.5  # two thirds of the 3 MiB
        nodes.kill("server-2")
        rows = table.pull(np.arange(24 * BLOCK))
        assert (rows[: 3 * BLOCK] == 2).all() and (rows[3 * BLOCK :] == 1).all()


def test_replicas_that_fit_nowhere_wait_for_a_new_server(small_disks):
    with running(small_disks) as (nodes, table):
        add_one(table, range(32))
        wait_for_problem(nodes, "could not absorb the loss of a server")
        nodes.kill("server-1")
        nodes.servers.remove("server-1")
        wait_for_problem(nodes, "replicas fit on no disk: server")
        add_one(table, [32])
        add_server(nodes)
        nodes.settle()
        assert copied_mib(nodes, "checkpoint") > 18  # 21 shards of 1 MiB
        assert (table.pull(np.arange(33 * BLOCK)) == 1).all()


def test_a_copy_ends_when_its_server_would_refuse_it(small_disks):
    with running(small_disks) as (nodes, table):
        add_one(table, range(8))
        nodes.cli("cluster", "rebuild-limit", "1KiB")
        add_server(nodes)
        wait_until(lambda: nodes.cli("status")["moves"]["copying"], CLI_PERIOD)
        # The four copies under way would fit before the disk is full.
        take_room_for_copies(small_disks / "server-4")
        wait_until(
            lambda: not nodes.cli("status")["moves"]["copying"], CLI_PERIOD
        )
        assert not nodes.metric("server-4", "paramo_disk_full")


def test_a_refused_copy_ends_also_beside_an_old_copy(small_disks):
    # The log lacks the pushes to this table, so a returning server gets rows.
    grace = "--restart-grace=1h"
    with running(small_disks, grace, durability="replicated") as (nodes, table):
        add_one(table, range(8))
        nodes.settle()
        nodes.terminate("server-1")
        add_one(table, range(8))
        nodes.cli("cluster", "rebuild-limit", "1KiB")
        nodes.start()
        wait_until(lambda: nodes.cli("status")["moves"]["copying"], CLI_PERIOD)
        take_room_for_copies(small_disks / "server-1")
        nodes.cli("cluster", "rebuild-limit", "1GiB")
        wait_until(
            lambda: not nodes.cli("status")["moves"]["copying"], CLI_PERIOD
        )
        assert not nodes.metric("server-1", "paramo_disk_full")
        (small_disks / "server-1/ballast").unlink()
        nodes.settle()
        nodes.kill("server-2")
        assert (table.pull(np.arange(8 * BLOCK)) == 2).all()


def test_an_added_server_relieves_full_disks(small_disks):
    with running(small_disks) as (nodes, table):
        pushed = []
        for block in range(200):
            try:
                add_one(table, [block], deadline=2)
            except paramo.DeadlineExceeded as error:
                if "the disk is full" in str(error):
                    break
            else:
                pushed.append(block)
        add_server(nodes)
        add_one(table, [200])
        nodes.settle()
        wait_until(
            lambda: not any(
                nodes.metric(name, "paramo_disk_full") for name in nodes.servers
            ),
            period=0.1,
        )
        assert "refusing pushes" not in nodes.output("server-4")
        for block in pushed:
            assert (table.pull(np.arange(BLOCK) + block * BLOCK) == 1).all()
