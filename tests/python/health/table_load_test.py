"""Health names the table that takes a server's memory from another team."""

import json
import subprocess

import numpy as np
from support.storage_cluster import CLI_PERIOD, found_by_check
from support.tls import TlsCluster
from support.waiting import wait_until

from paramo.local import binary

DIM = 1024
ROW_BYTES = 4 * DIM


def fill(table, size):
    keys = np.arange(int(size // ROW_BYTES))
    for part in np.array_split(keys, len(keys) // 1000):
        table.assign(part, np.ones((len(part), DIM), np.float32))
    return keys


def test_a_table_that_evicts_another_is_named_to_those_who_may_see_it(tmp_path):
    def status(identity, *flags):
        command = [binary("paramo"), "status", f"--address={nodes.address}"]
        command += [f"--tls-dir={nodes.tls_dir(identity)}", *flags]
        return subprocess.check_output(command, text=True)

    def report(identity):
        return json.loads(status(identity, "--output=json"))

    def crowding(identity):
        return found_by_check(report(identity)["problems"]).get("table load")

    def reports_under_load():
        """Returns None unless the crowding has lasted through all of them."""
        for part in np.array_split(keys, 8):
            victim.pull(part)
        if not crowding("admin"):
            return None
        found = report(team), status(team), crowding(team), crowding("admin")
        return found if all(found) else None

    team = "trainer:ctr:ads."
    with TlsCluster(tmp_path, flags=["--memory-limit=256MiB"]) as nodes:
        nodes.start()
        room = nodes.metric("server-1", "paramo_row_memory_limit_bytes")
        with nodes.connect("admin") as cluster:
            victim = cluster.table("ads.items", dim=DIM)
            keys = fill(victim, 0.7 * room)
            assert crowding("admin") is None
            fill(cluster.table("search.runaway", dim=DIM), room)
            own, shown, for_team, for_admin = wait_until(
                reports_under_load, 3 * CLI_PERIOD
            )
        assert "need: search.runaway (" in for_admin
        assert "need: a table outside your prefix (" in for_team
        assert own["table_memory"][0]["traffic"] > 0
        assert "search" not in shown
        assert "largest table: ads.items" in shown
        assert "busiest table: ads.items" in shown
