"""A quota, and the fact that it is full, outlive every process."""

import shutil

import pytest
from support.processes import THRIFTY_GO
from support.quotas import await_refusal, is_refused
from support.recovery_cluster import KEYS, ONES, RecoveryCluster, open_table
from support.storage_cluster import CLI_PERIOD
from support.waiting import TIMEOUT, wait_until

import paramo

STORED = len(KEYS) * (32 + 2 * 4)  # a row has a header of 32 bytes


def fill(nodes, client):
    table = open_table(client, "ads.ids")
    table.push(KEYS, ONES)
    nodes.cli("quota", "set", "ads.", "--bytes=1000", "--rate=1GB")
    await_refusal(table)
    return table


def assert_is_full(nodes, table):
    """The quota stays closed while the rows are counted again."""

    def is_counted():
        (use,) = nodes.cli("quota", "list", f"--timeout={TIMEOUT}s")
        assert (use["stored_limit"], use["rate_limit"]) == (1000, 1e9)
        assert use["state"] == "full" and is_refused(table, 5000)
        return use["stored"] == STORED

    wait_until(is_counted, CLI_PERIOD)
    table.push(KEYS, ONES)


def test_a_standby_coordinator_takes_over_the_quotas(tmp_path, monkeypatch):
    if shutil.which("etcd") is None:
        pytest.skip("etcd is not installed")
    for name, value in THRIFTY_GO.items():
        monkeypatch.setenv(name, value)

    class Pair(RecoveryCluster):
        @property
        def address(self):
            names = "coordinator", "coordinator-2"
            return ",".join(self.address_of(name) for name in names)

    with Pair(tmp_path, servers=1, store="etcd") as nodes:
        nodes.start_coordinator("--shards=4")
        nodes.wait_for_log("coordinator", "made cluster")
        nodes.start_coordinator(name="coordinator-2")
        nodes.start_servers()
        with paramo.connect(nodes.address, deadline=TIMEOUT) as client:
            table = fill(nodes, client)
            nodes.kill("coordinator")
            assert_is_full(nodes, table)
            table.delete(KEYS)
            wait_until(lambda: not is_refused(table, 5000), 0.1)


def test_a_quota_outlives_a_lost_store_and_a_server(tmp_path):
    with RecoveryCluster(tmp_path) as nodes:
        nodes.create()
        with paramo.connect(nodes.address, deadline=TIMEOUT) as client:
            table = fill(nodes, client)
            nodes.kill_coordinator()
            assert is_refused(table, 5000)
            nodes.replace_store(from_backup=False)
            nodes.start_coordinator()
            nodes.recover()
            assert_is_full(nodes, table)
            nodes.settle()
            nodes.kill("server-1")
            table.push(KEYS, ONES)
            assert_is_full(nodes, table)
            table.delete(KEYS)
            wait_until(lambda: not is_refused(table, 5000), 0.1)
