"""Every process is killed at once and restarts under another boot id."""

import json
import os
import random
import shutil

import pytest
from support.recovery_cluster import KEYS, ONES, RecoveryCluster, open_table
from support.storage_cluster import CLI_PERIOD, copy_sparse
from support.waiting import wait_until
from storage_compat_test import OTHER_BOOT, set_boot_id

import paramo


@pytest.fixture
def nodes(tmp_path):
    with RecoveryCluster(tmp_path) as nodes:
        nodes.create()
        yield nodes


def lose_power(nodes):
    nodes.kill()
    for name in nodes.servers:
        set_boot_id(nodes.root / name, OTHER_BOOT)


def test_synced_shards_return_by_themselves(nodes):
    seed = int(os.environ.get("PARAMO_SEED", random.randrange(2**32)))
    print(f"PARAMO_SEED={seed}")
    rng = random.Random(seed)
    with paramo.connect(nodes.address, deadline=60) as client:
        table = open_table(client, "safe", durability="synced")
        for _ in range(3):
            pushes = [table.push_async(KEYS, ONES) for _ in range(30)]
            rng.choice(pushes).result()
            lose_power(nodes)
            nodes.start_coordinator()
            for name in rng.sample(nodes.servers, 2):
                nodes.start_servers(name)
            for push in pushes:  # the session survives, and so do its retries
                push.result()
            nodes.settle()

    # The reboot does not count against a later crash of the processes alone.
    nodes.push("logged")
    nodes.kill()
    nodes.start()
    assert nodes.counts() == {"safe": {90}, "logged": {1}}


@pytest.mark.parametrize("servers", [1, 2])
def test_a_kill_under_a_new_boot_id_loses_nothing(tmp_path, servers):
    with RecoveryCluster(tmp_path, servers=servers) as nodes:
        nodes.create()
        with paramo.connect(nodes.address, deadline=60) as client:
            table = open_table(client, "rows")
            for _ in range(50):
                table.push(KEYS, ONES)
            nodes.kill(*nodes.servers)
        for name in nodes.servers:
            set_boot_id(nodes.root / name, OTHER_BOOT, keeps_stamp=True)
        nodes.start_servers()
        assert nodes.counts() == {"rows": {50}}
        assert nodes.cli("cluster", "losses") == []


@pytest.mark.parametrize("coordinator_lost", [False, True])
def test_recover_promises_no_loss_only_with_proof(nodes, coordinator_lost):
    for level in ("synced", "logged", "replicated"):
        nodes.push(level, durability=level)
    nodes.kill()
    if coordinator_lost:  # so the files may be from an earlier kill
        nodes.replace_store(from_backup=False)
    nodes.start_coordinator()
    nodes.start_servers("server-1", wait=not coordinator_lost)

    def find_losses():
        done = nodes.run("cluster", "recover", "--allow-missing-servers")
        return json.loads(done.stdout or "{}").get("tables")

    wait_until(find_losses, CLI_PERIOD)
    spared = {one["table"] for one in find_losses()
              if one["may_lose"] == "nothing"}
    assert spared == (set() if coordinator_lost else {"synced", "logged"})


@pytest.mark.parametrize("coordinator_lost", [False, True])
def test_one_command_recovers_the_other_levels(nodes, coordinator_lost):
    for level in ("synced", "logged", "replicated"):
        nodes.push(level, durability=level)
    nodes.settle()
    lose_power(nodes)
    if coordinator_lost:
        nodes.replace_store(from_backup=False)
    nodes.start_coordinator()
    nodes.start_servers(wait=not coordinator_lost)

    report, error = nodes.refused("cluster", "recover", "--timeout=30s")
    assert "--yes-lose-data" in error
    loss = {one["table"]: one["may_lose"] for one in report["tables"]}
    assert loss["synced"].startswith("only pushes after a restored volume")
    assert "not written to disk" in loss["logged"]
    assert "last flushed" in loss["replicated"]
    assert {one["state"] for one in nodes.cli("shard", "list")} == {"offline"}

    assert nodes.recover("--yes-lose-data")["promoted"] == nodes.shards
    nodes.settle()
    nodes.push("synced", durability="synced")
    counts = nodes.counts()
    assert counts["synced"] == {2}
    assert counts["logged"] | counts["replicated"] <= {0, 1}


@pytest.mark.parametrize("lagging", ["server-1", "server-2"])
def test_the_most_advanced_replica_is_chosen(nodes, lagging):
    nodes.push("rows")
    nodes.settle()
    nodes.stop()
    copy_sparse(nodes.root / lagging, nodes.root / "early")
    nodes.start()
    nodes.settle()
    nodes.push("rows")
    nodes.push("barrier", durability="synced")  # syncs the push before it
    nodes.kill()
    for part in ("log", "rows"):  # this disk lost the second run's writes
        shutil.rmtree(nodes.root / lagging / part)
        (nodes.root / "early" / part).rename(nodes.root / lagging / part)
    shutil.copytree(nodes.root / "early", nodes.root / lagging,
                    ignore=shutil.ignore_patterns("meta*", "PARAMO", "shm"),
                    dirs_exist_ok=True)
    lose_power(nodes)
    nodes.start_coordinator()
    nodes.start_servers(lagging)
    _, error = nodes.refused(
        "cluster", "recover", "--yes-lose-data", "--timeout=2s")
    assert "--allow-missing-servers" in error

    nodes.start_servers()
    nodes.recover("--yes-lose-data")
    assert nodes.counts()["rows"] == {2}
