"""`paramo wait` and `paramo status --watch`."""

import json
import subprocess

import pytest
from support.processes import PIPED, finish, started
from support.serving import release
from support.storage_cluster import StorageCluster
from support.worker_runs import JOB, run, write_job, write_test_rows

import paramo
from paramo.local import binary

SKIP, ACCEPT = "--earlier-run=skip", "--earlier-run=accept"


def start(*words):
    return started([binary("paramo"), *map(str, words)], **PIPED)


def fail(*words):
    with start(*words) as command:
        return finish(command, status=1)[1]


@pytest.fixture
def job(tmp_path, monkeypatch, name):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "a.csv").write_text("y,user\n" + "0,a\n1,b\n" * 50)
    data = {
        "format": "csv",
        "file": "a.csv",
        "test_file": write_test_rows("a.csv"),
    }

    def write(**keys):
        write_job(data | {"categorical": "user"}, job=name, **keys)

    return write


def test_the_wait_for_a_cluster_ends_when_its_server_returns(tmp_path):
    with StorageCluster(tmp_path) as cluster:
        cluster.start()
        wait = "wait", "cluster", f"--address={cluster.address}"
        cluster.kill("server-1")
        for flags in [], ["--allow-care"]:
            error = fail(*wait, "--timeout=0s", *flags)
            assert "gave up after 0 (--timeout): health is BAD" in error
        with start(*wait, "--allow-care") as waiting:
            cluster.start()
            assert finish(waiting)[0] == "the cluster is ready\n"


def test_a_wait_does_not_take_the_last_run_for_the_next(address, name, job):
    wait = "wait", "job", name, f"--address={address}"
    assert name in fail(*wait, "--timeout=0s")
    job()
    for cause, flags in [(name, []), ("has not started", [SKIP])]:
        with start(*wait, *flags) as waiting:
            assert cause in waiting.stderr.readline()
            run(JOB, f"--address={address}")
            assert finish(waiting)[0] == f"job {name} has finished\n"
    assert "was over before this wait" in fail(*wait)
    with start(*wait, ACCEPT) as waiting:
        finish(waiting)


def test_a_stopped_job_fails_the_wait(address, name, job):
    job(epochs=100_000)
    flag = f"--address={address}"
    with started([binary("paramo-worker"), JOB, flag], **PIPED) as worker:
        next(line for line in worker.stderr if "joined job" in line)
        error = fail("wait", "job", name, flag, "--timeout=0s")
        assert "has not finished, and has 1 live worker" in error
        subprocess.check_call([binary("paramo"), "job", "stop", name, flag])
        assert "was stopped" in fail("wait", "job", name, flag, ACCEPT)


def test_the_wait_for_a_version_asks_every_process(cluster, name, job):
    job()
    run(JOB, f"--address={cluster.address}")
    release(cluster, name, "store")
    with paramo.LocalReplicas(name, "store", copies=2) as local:
        wait = "wait", "version", 2, f"--serving={local.address}"
        assert "serves version 1" in fail(*wait, "--timeout=0s")
        with start(*wait) as waiting:
            release(cluster, name, "store")
            assert finish(waiting)[0] == "version 2 is served\n"
        with paramo.Replicas(local) as client:
            assert [x["version"] for x in client.status()] == [2, 2]
    assert "does not answer" in fail(*wait, "--timeout=0s")


def test_a_watch_shows_changes_and_ends_with_its_reader(cluster, name):
    flags = f"--address={cluster.address}", "--watch", "-o", "json"

    def has_table(line):
        return name in [x["table"] for x in json.loads(line)["tables"]]

    with start("status", *flags) as watch:
        assert not has_table(watch.stdout.readline())
        cluster.table(name, dim=1)
        assert any(map(has_table, watch.stdout))
        watch.stdout.close()
        assert watch.wait(60) == 0
