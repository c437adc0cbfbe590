"""Every report of health says so when a server fails its clients."""

import json
import subprocess
import threading
from typing import Any

import numpy as np
import pytest
from dashboard_support import request
from support.processes import frozen
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary


def reports(local: paramo.LocalCluster) -> list[str]:
    """Returns why requests fail according to doctor, status and the page."""
    def cli(command: str) -> Any:
        return json.loads(subprocess.run(
            [binary("paramo"), command, "--address", local.address,
             "--output", "json"], capture_output=True, check=False).stdout)

    page = json.loads(request(local.dashboard_url + "api/health")[1])
    return ["".join(row["found"] for row in rows
                    if row["check"] == "requests" and row["verdict"] == "BAD")
            for rows in (cli("doctor"), cli("status")["problems"],
                         page["problems"])]


def metrics(process: dict[str, Any]) -> str:
    page: str = request(f"http://{process['metrics']}/metrics")[1]
    return page


def test_refused_keys_show_although_other_pushes_succeed(
        monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PARAMO_MEMORY_LIMIT", "256MiB")
    keys, ones = np.arange(500), np.ones((500, 4), np.float32)
    with (paramo.LocalCluster(servers=1, shards=64) as local,
          paramo.connect(local, deadline=TIMEOUT) as cluster):
        first = cluster.table("first", dim=4)
        first.push(keys, ones)
        assert reports(local) == ["", "", ""]
        with pytest.raises(paramo.ResourceExhausted):
            for index in range(200):
                cluster.table(f"t{index}", dim=4).push(keys, ones)
        first.push(keys, ones)
        wait_until(lambda: all("no memory for new rows" in found
                               for found in reports(local)), period=0.2)
        assert ('paramo_requests_failing{activity="push"} 1\n'
                in metrics(local.processes[1]))


def test_a_push_that_hangs_shows_until_it_completes(
        monkeypatch: pytest.MonkeyPatch) -> None:
    # Otherwise the stopped replica is dropped, and the push completes.
    monkeypatch.setenv("PARAMO_FAILURE_TIMEOUT", "60s")
    keys, ones = np.arange(500), np.ones((500, 1), np.float32)
    failing = 'paramo_requests_failing{activity="waiting"} 1\n'
    with (paramo.LocalCluster(servers=2) as local,
          paramo.connect(local, deadline=TIMEOUT) as cluster):
        table = cluster.table("t", dim=1)
        table.push(keys, ones)
        primary, backup = local.processes[1:]
        push = threading.Thread(target=table.push, args=(keys, ones))
        with frozen(backup["pid"]):
            push.start()
            wait_until(lambda: failing in metrics(primary), period=0.2)
        push.join()
        wait_until(lambda: reports(local) == ["", "", ""], period=0.2)
        assert failing not in metrics(primary)
