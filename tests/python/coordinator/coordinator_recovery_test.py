"""A stale, damaged or lost coordinator store costs no rows."""

import os
import random
import shutil

import pytest
from support.processes import THRIFTY_GO
from support.recovery_cluster import KEYS, ONES, RecoveryCluster, open_table
from support.storage_cluster import CLI_PERIOD, StartFailed
from support.waiting import wait_until

import paramo

HINT = "paramo cluster recover"


@pytest.fixture
def nodes(tmp_path, request, monkeypatch):
    store = getattr(request, "param", "embedded")
    if store == "etcd" and shutil.which("etcd") is None:
        pytest.skip("etcd is not installed")
    for name, value in THRIFTY_GO.items():
        monkeypatch.setenv(name, value)
    with RecoveryCluster(tmp_path, store=store) as nodes:
        nodes.create()
        nodes.push("old")
        yield nodes


@pytest.mark.parametrize(("nodes", "from_backup", "restart_servers"), [
    ("embedded", True, False), ("embedded", False, True),
    ("etcd", True, True), ("etcd", False, False),
    pytest.param("embedded", True, True, marks=pytest.mark.soak),
    pytest.param("embedded", False, False, marks=pytest.mark.soak),
], indirect=["nodes"])
def test_recover_rebuilds_the_store(nodes, from_backup, restart_servers):
    nodes.push("dropped")
    if from_backup:
        nodes.back_up()
    nodes.push("new")
    with paramo.connect(nodes.address) as client:
        client.drop("dropped")
    tables = nodes.cli("table", "list")
    nodes.kill_coordinator()
    if restart_servers:
        nodes.kill()
    nodes.replace_store(from_backup=from_backup)
    nodes.start_coordinator()
    nodes.start_servers(wait=False)

    for name in ["coordinator", *nodes.servers]:
        nodes.wait_for_log(name, HINT)
    assert HINT in nodes.refused("table", "create", "x", "--dim=2")[1]
    assert HINT in nodes.refused("status", "--timeout=1s")[1]
    assert nodes.recover()["rebuilt"]

    assert nodes.cli("table", "list") == tables
    for name in ("new", "new", "dropped"):
        nodes.push(name)
    nodes.settle()
    nodes.kill()
    nodes.start_coordinator()
    nodes.start_servers()
    assert not nodes.recover()["rebuilt"]
    assert nodes.counts() == {"old": {1}, "new": {3}, "dropped": {1}}


def test_a_connected_client_keeps_working_throughout(nodes):
    with paramo.connect(nodes.address) as client:
        table = open_table(client, "old")
        table.push(KEYS, ONES)
        nodes.kill_coordinator()
        nodes.replace_store(from_backup=False)
        nodes.start_coordinator()
        nodes.wait_for_log("coordinator", HINT)
        table.push(KEYS, ONES)
        nodes.recover()
        table.push(KEYS, ONES)
        open_table(client, "new").push(KEYS, ONES)
    assert nodes.counts() == {"old": {4}, "new": {1}}


def test_a_job_runs_again_after_recovery(nodes):
    for _ in range(2):
        with paramo.connect(nodes.address) as client:
            table = open_table(client, "old")
            with client.job("train") as job:
                table.push(KEYS, ONES)
                job.clock()
        nodes.kill_coordinator()
        nodes.replace_store(from_backup=False)
        nodes.start_coordinator()
        nodes.recover()
    assert nodes.counts() == {"old": {3}}


def test_a_missing_server_needs_consent_and_may_return(nodes):
    nodes.settle()
    nodes.kill("coordinator", "server-2")
    nodes.replace_store(from_backup=False)
    nodes.start_coordinator()
    nodes.wait_for_log("coordinator", HINT)
    _, error = nodes.refused("cluster", "recover", "--timeout=1s")
    assert "no report from server 2" in error
    assert nodes.recover("--allow-missing-servers")["missing_servers"] == [2]
    nodes.push("old")
    nodes.start_servers()
    nodes.settle()
    nodes.kill("server-1")
    assert nodes.counts() == {"old": {2}}


def test_a_flipped_length_bit_in_the_wal_is_refused(nodes):
    seed = int(os.environ.get("PARAMO_SEED", random.randrange(2**32)))
    print(f"PARAMO_SEED={seed}")
    nodes.push("new")
    nodes.kill_coordinator()
    wal = max((nodes.store / "store").glob("*.log"))
    data = bytearray(wal.read_bytes())
    # A record has a checksum (4 bytes), a length (2), a type (1) and a payload.
    # Records do not span 32 KiB blocks.
    starts, at = [], (len(data) - 1) // 32768 * 32768
    while at + 7 <= len(data):
        starts.append(at)
        at += 7 + int.from_bytes(data[at + 4:at + 6], "little")
    data[random.Random(seed).choice(starts[-3:]) + 5] ^= 0x20
    wal.write_bytes(data)

    ready = (nodes.root / "coordinator.ready").read_text()
    with pytest.raises(StartFailed, match=HINT):
        nodes.start_coordinator()
    nodes.kill_coordinator()
    (nodes.root / "coordinator.ready").write_text(ready)  # keeps the address
    nodes.replace_store(from_backup=False)
    nodes.start_coordinator()
    nodes.recover()
    assert nodes.counts() == {"old": {1}, "new": {1}}


def test_the_replication_factor_changes_only_on_request(nodes):
    nodes.kill_coordinator()
    nodes.start_coordinator("--balance-after=10ms")
    nodes.start_servers("server-3")
    # Surplus replicas would be dropped before any replica is moved.
    wait_until(lambda: sorted(
        one["replicas"] for one in nodes.cli("server", "list")) == [2, 3, 3],
        CLI_PERIOD)
    nodes.kill_coordinator()
    nodes.start_coordinator("--balance-after=10ms", "--replicas=1")
    wait_until(lambda: all(len(shard["in_sync"].split()) == 1
                           for shard in nodes.cli("shard", "list")), 0.1)
    assert nodes.counts() == {"old": {1}}


def test_added_servers_get_shards_with_one_replica(tmp_path):
    with RecoveryCluster(tmp_path, servers=1) as nodes:
        nodes.create("--balance-after=10ms", "--replicas=1")
        with paramo.connect(nodes.address) as client:
            table = open_table(client, "rows")
            acks = [table.push(KEYS, ONES)]
            nodes.start_servers("server-2", "server-3", "server-4")

            def push_and_check_balance():
                acks.append(table.push(KEYS, ONES))
                return all(one["shards"] == one["replicas"] == 1
                           for one in nodes.cli("server", "list"))

            wait_until(push_and_check_balance, 0.1)
        assert nodes.counts() == {"rows": {len(acks)}}
