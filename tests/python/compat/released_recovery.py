"""The data directories in RELEASE-recovery.tar.xz and RELEASE-conflict.tar.xz.

In `recovery`, older directories have undone an erasure, and the coordinator has
recorded that loss. It also knows the commit positions of a later push, which
the directories under `older` lack. `stored.json` has what the release showed.
In `conflict`, the two servers have conflicting copies of every shard.
Committed archives depend on everything defined here.
"""

import json
import shutil

from archives import remove_scratch_files
from storage.older_copies_test import create_conflict
from support import plain_rpc
from support.processes import frozen
from support.recovery_cluster import KEYS, ONES, RecoveryCluster
from support.storage_cluster import CLI_PERIOD, FAILOVER, PATIENT, copy_sparse
from support.waiting import TIMEOUT, wait_until

import paramo

COMMITTED = "paramo_known_committed_records"


def cluster_in(directory):
    nodes = RecoveryCluster(directory)
    nodes.failure_timeout = PATIENT
    nodes.flags = ["--log-buffer-bytes=64MiB"]
    return nodes


def start_older_copies(nodes, *, are_marked=False):
    """Starts the stopped cluster on `older`, and waits until it is offline."""
    for name in nodes.servers:
        shutil.rmtree(nodes.root / name)
        (nodes.root / "older" / name).rename(nodes.root / name)
        if are_marked:
            (nodes.root / name / "RESTORED").touch()
    nodes.failure_timeout = FAILOVER  # the former processes must count as down
    nodes.start()
    nodes.failure_timeout = PATIENT
    wait_until(
        lambda: nodes.cli("status")["offline"] == nodes.shards, CLI_PERIOD
    )


def write(directory):
    with cluster_in(directory) as nodes:
        _undo_an_erasure(nodes)
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            items = client.table("items")
            items.push(KEYS, ONES)
            nodes.settle()
            _copy_servers(nodes)
            items.push(KEYS, ONES)
        wait_until(lambda: _knows_all_commits(nodes), CLI_PERIOD)
        stored = {
            "losses": nodes.cli("cluster", "losses"),
            "committed": nodes.metric("coordinator", COMMITTED),
        }
        nodes.stop()
    (directory / "stored.json").write_text(json.dumps(stored))
    remove_scratch_files(directory)



def write_conflict(directory):
    with cluster_in(directory) as nodes:
        create_conflict(nodes)
        nodes.stop()
    remove_scratch_files(directory)


def _undo_an_erasure(nodes):
    nodes.create()
    for table in "users", "items":
        nodes.push(table, durability="synced")
    _copy_servers(nodes)
    nodes.cli("table", "erase", "users", "--key=7")
    nodes.stop()
    start_older_copies(nodes, are_marked=True)
    nodes.recover("--yes-lose-data")
    nodes.stop()
    nodes.start()
    nodes.settle()


def _copy_servers(nodes):
    """The tables are synced, so nothing in the copies shows their age."""
    (nodes.root / "older").mkdir(exist_ok=True)
    for name in nodes.servers:
        with frozen(nodes.processes[name].pid):
            copy_sparse(nodes.root / name, nodes.root / "older" / name)


def _knows_all_commits(nodes):
    stats = [
        plain_rpc.call(nodes.address_of(name), "Admin/Stats")
        for name in nodes.servers
    ]
    shards, lsn = 5, 4  # fields of StatsReply and ShardStats
    records = sum(x.number(lsn) for one in stats for x in one.messages(shards))
    return nodes.metric("coordinator", COMMITTED) == records
