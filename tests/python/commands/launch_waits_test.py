"""A program that waits says what it waits for, and which setting decides it."""

import os
import re
import signal
import socket
from pathlib import Path

import paramo
import pytest
from support.launch import command, run, write_job
from support.waiting import wait_until


@pytest.fixture
def start(processes, tmp_path, monkeypatch):
    """Starts a program, and returns a wait for a pattern in its log."""
    monkeypatch.chdir(tmp_path)

    def start(name, line):
        log = Path(f"{name}.log")
        processes.start(command(line), log=log)
        return lambda text: wait_until(lambda: re.search(text, log.read_text()))

    return start


@pytest.fixture
def nobody():
    """An address that refuses connections."""
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{unused.getsockname()[1]}"


def test_all_programs_name_an_address_that_does_not_answer(start, nobody):
    write_job()
    patient = f"--address={nobody} --timeout=9m"
    expected = {
        f"paramo-server --coordinator={nobody} --data-dir=s "
        "--register-timeout=1h": "--coordinator.*--register-timeout",
        f"paramo-worker --job=job.yaml --address={nobody}": "check the address",
        f"paramo model list {patient}": "check the address",
        f"paramo status {patient}": "--timeout",
        f"paramo job list {patient}": "--timeout",
    }
    logs = [start(number, line) for number, line in enumerate(expected)]
    for log, advice in zip(logs, expected.values(), strict=True):
        log(f"(?m)^(?=.*{nobody}).*{advice}")


def test_a_new_cluster_counts_its_servers(start):
    coordinator = start(
        "coordinator",
        "paramo-coordinator --data-dir=c --servers=3 --shards=4 "
        "--listen=127.0.0.1:0 --failure-timeout=1m",
    )
    address = coordinator(r"listening on (\S+)\n")[1]
    coordinator("0 of 3 servers have registered")
    for name in "ab":
        start(name, f"paramo-server --coordinator={address} --data-dir={name}")
    missing = "2 of 3 servers have registered; start 1 more, .* --servers"
    coordinator(missing)
    coordinator(r"server 2 at \S+ has registered")
    assert re.search(missing, run(f"paramo status --address={address}"))
    models = f"paramo model list --address={address}"
    start("client", f"{models} --timeout=9m")(missing)

    start("last", f"paramo-server --coordinator={address} --data-dir=last")
    coordinator("all expected servers have registered")
    assert "registered" not in run(f"paramo status --address={address}")


def test_a_worker_counts_the_missing_workers(start, address):
    logs = {}
    for name, keys in {
        "ps": {},
        "hybrid": {"strategy": "hybrid", "model": {"kind": "deepfm"}},
    }.items():
        write_job({"global_batch": 99}, job=name, workers=3, **keys)
        Path("job.yaml").rename(f"{name}.yaml")
        line = f"paramo-worker --job={name}.yaml --address={address}"
        logs[name] = start(name, line)
        logs[name]("joined job")
    missing = "2 of 3 workers to join; .*`workers"
    for name, log in logs.items():
        assert "deadline" not in log(missing).string
        described = run(f"paramo job describe {name} --address={address}")
        assert re.search(missing, described)


def test_a_barrier_counts_the_missing_workers(address, name, capfd):
    with (
        pytest.raises(paramo.DeadlineExceeded),
        paramo.connect(address) as cluster,
        cluster.job(name, sync=paramo.BSP(), workers=3) as job,
    ):
        job.barrier("start", deadline=6.5)
    assert "2 of them have not joined; start 2 more" in capfd.readouterr().err


def test_a_waiting_call_counts_the_servers_that_are_down(capfd):
    said = []
    with (
        paramo.LocalCluster(2, replicas=1) as local,
        paramo.connect(local) as c,
    ):
        table = c.table("rows", dim=1)
        pids = [x["pid"] for x in local.processes if "server" in x["process"]]
        os.kill(pids[0], signal.SIGKILL)
        table.pull_async(range(64), deadline=300)
        wait_until(
            lambda: (
                said.append(capfd.readouterr().err)
                or "1 of 2 servers are down" in "".join(said)
            )
        )
