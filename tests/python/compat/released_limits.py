"""The data directories in RELEASE-limits.tar.xz, with quotas and leases.

The quota of `ads.` is full, and `feed.` has a rate. Three sessions have each
added one to a row. The lease of one has ended, one with a lower id has been
renewed, and one is recent.
Committed archives depend on everything defined here.
"""

import json
import shutil

import grpc
import numpy as np
from support.jobs import counters
from support.quotas import await_refusal
from support.storage_cluster import StorageCluster
from support.tls import call
from support.waiting import TIMEOUT, wait_until

import paramo

QUOTAS = {"ads.": (1000, 0), "feed.": (0, 5_000_000)}  # bytes and rate
KEYS = np.arange(100)
SESSION_EXPIRED = 8  # in data.proto
SHORT_LEASE = "--session-lease=2s"


def cluster_in(directory, *coordinator_flags):
    return StorageCluster(
        directory,
        shards=1,
        flags=["--log-buffer-bytes=64MiB"],
        coordinator_flags=coordinator_flags,
    )


def ask(address, method, **fields):
    options = [("grpc.enable_http_proxy", 0)]
    with grpc.insecure_channel(address, options) as connection:
        return call(connection, method, **fields)


def open_session(nodes):
    return ask(nodes.address, "Coordinator/OpenSession").session


def add_one(nodes, session, seq, **options):
    """Pushes to row 0 of "visits". Returns the reason of a refusal, or 0."""
    table = ask(nodes.address, "Coordinator/DescribeTable", name="visits")
    section = {
        "shard": 0,
        "table": table.id,
        "session": session,
        "session_epoch": 1,
        "seq": seq,
        "keys": bytes(8),
        "values": np.float32(-1).tobytes(),
    }
    server = nodes.address_of("server-1")
    reply = ask(server, "Data/Push", push=[section], **options)
    return reply.reason or reply.push[0].reason


def has_ended(nodes, session):
    """Returns whether the session has ended. The probe skips a sequence number,
    so the probe is never applied."""
    return add_one(nodes, session, seq=3, deadline_ms=100) == SESSION_EXPIRED


def write(directory):
    with cluster_in(directory, SHORT_LEASE) as nodes:
        nodes.start()
        with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
            counters(client, "visits")
            rows = counters(client, "ads.rows")
            rows.assign(KEYS, KEYS[:, None].astype(np.float32))
            for prefix, (size, rate) in QUOTAS.items():
                limit = f"--bytes={size}" if size else f"--rate={rate}"
                nodes.cli("quota", "set", prefix, limit)
            await_refusal(rows)
        sessions = _leave_sessions(nodes)
        nodes.stop()
    (directory / "sessions.json").write_text(json.dumps(sessions))
    for pattern in "*.out", "*.ready":
        for path in directory.glob(pattern):
            path.unlink()
    shutil.rmtree(directory / "server-1/shm", ignore_errors=True)


def _leave_sessions(nodes):
    sessions = {name: open_session(nodes) for name in ("renewed", "ended")}
    for session in sessions.values():
        assert add_one(nodes, session, seq=1) == 0

    def renew_and_probe():
        renewed = sessions["renewed"]
        ask(nodes.address, "Coordinator/RenewSession", session=renewed)
        return has_ended(nodes, sessions["ended"])

    wait_until(renew_and_probe)
    sessions["recent"] = open_session(nodes)
    assert add_one(nodes, sessions["recent"], seq=1) == 0
    return sessions
