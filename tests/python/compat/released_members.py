"""The data directories in RELEASE-members.tar.xz.

Seven servers form two copysets. The second worker of a job has been replaced
until the job removed its first holders. Each member has added one to a row.
Committed archives depend on everything defined here.
"""

import json

import numpy as np
from archives import remove_scratch_files
from released_limits import ask
from support.jobs import counters
from support.storage_cluster import CLI_PERIOD, StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo

KEYS = np.arange(1, 200)
WRONG_SHARD, OTHER_SHARD, NOT_A_MEMBER = 5, 14, 21  # in data.proto


def cluster_in(directory):
    return StorageCluster(
        directory,
        servers=7,
        shards=8,
        flags=["--log-buffer-bytes=64MiB"],
        coordinator_flags=["--balance-after=100ms"],
    )


def read_placement(nodes):
    shards = nodes.cli("shard", "list")
    return {
        "copysets": [x["copyset"] for x in nodes.cli("status")["servers"]],
        "replicas": [sorted(x["in_sync"].split()) for x in shards],
    }


def listed_sessions(nodes):
    job = ask(nodes.address, "Coordinator/DescribeJob", name="long")
    return [member.session for member in job.state.members]


def join(nodes):
    request = {"job": "long"}
    reply = ask(nodes.address, "Coordinator/JoinJob", **request)
    fields = "job", "worker", "session", "session_epoch", "first_clock"
    return {field: getattr(reply, field) for field in fields}


def leave(nodes, member):
    request = {field: member[field] for field in ("job", "worker", "session")}
    ask(nodes.address, "Coordinator/LeaveJob", error="replaced", **request)


def push_to_primary(nodes, section):
    """Returns the primary's reason for refusing the section, or 0.

    The balancer moves primaries after a restart. Like a client, this function
    reads the shard map again when a server says that it is not the primary.
    """
    reasons = []

    def primary_responds():
        primary = nodes.cli("shard", "list")[section["shard"]]["primary"]
        address = nodes.cli("server", "list")[int(primary) - 1]["address"]
        reply = ask(address, "Data/Push", push=[section])
        reasons.append(reply.reason or reply.push[0].reason)
        return reasons[-1] != WRONG_SHARD

    wait_until(primary_responds)
    return reasons[-1]


def add_one(nodes, member, seq):
    """Pushes to row 0 of "visits". Returns the reason of a refusal, or 0."""
    table = ask(nodes.address, "Coordinator/DescribeTable", name="visits")
    section = {
        "table": table.id,
        "session": member["session"],
        "session_epoch": member["session_epoch"],
        "clock": member["first_clock"],
        "seq": seq,
        "keys": bytes(8),
        "values": np.float32(-1).tobytes(),
    }
    for shard in range(nodes.shards):
        reason = push_to_primary(nodes, section | {"shard": shard})
        if reason != OTHER_SHARD:
            break
    return reason


def write(directory):
    with cluster_in(directory) as nodes:
        nodes.start()
        nodes.settle()
        wait_until(lambda: all(read_placement(nodes)["copysets"]), CLI_PERIOD)
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            values = KEYS[:, None].astype(np.float32)
            counters(client, "visits").assign(KEYS, values)
        spec = {"name": "long", "workers": 2, "lease_ms": 600_000, "epochs": 1}
        spec |= {"examples": 9, "batch": 1, "batches_per_data_shard": 1}
        ask(nodes.address, "Coordinator/CreateJob", spec=spec)
        members = []
        while len(members) < 6:
            if len(members) >= 2:
                leave(nodes, members[-1])
            members.append(join(nodes))
            wait_until(lambda: add_one(nodes, members[-1], seq=1) == 0)
        assert members[1]["session"] not in listed_sessions(nodes)
        stored = {"members": members, "placement": read_placement(nodes)}
        nodes.stop()
    (directory / "stored.json").write_text(json.dumps(stored))
    remove_scratch_files(directory)
