"""How `paramo wait job`, the history and the job list report a run's end."""

import contextlib
from pathlib import Path

import pytest
from support.fault_points import FaultPoints
from support.processes import PIPED, finish, started
from support.snapshots import cli, command, run
from support.storage_cluster import StorageCluster
from support.waiting import TIMEOUT, wait_until
from support.worker_runs import JOB, write_job

import paramo
from paramo.listing import Listing
from paramo.local import binary

FAILED = 3
ROWS = 1000
ENDLESS = 100_000  # epochs


@pytest.fixture(autouse=True)
def faults(tmp_path, monkeypatch, address):
    """The fault points of the workers, which run in `tmp_path`."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PARAMO_ADDRESS", address)
    with FaultPoints(tmp_path / "faults") as faults:
        monkeypatch.setenv("PARAMO_FAULT_DIR", str(faults.directory))
        yield faults


def write_rows(file, first=0, last_line=""):
    rows = (f"{i % 2},u{i}\n" for i in range(first, first + ROWS))
    Path(file).write_text("y,user\n" + "".join(rows) + last_line)


def write_csv_job(name, file="a.csv", epochs=1, **keys):
    data = {"format": "csv", "file": file, "global_batch": 50}
    write_job(data | {"test_file": "test.csv"}, job=name, epochs=epochs, **keys)
    write_rows("test.csv", first=10**6)


def worker(*flags):
    return started([binary("paramo-worker"), JOB, *flags], **PIPED)


def train(status=0, count=1):
    with contextlib.ExitStack() as stack:
        for process in [stack.enter_context(worker()) for _ in range(count)]:
            finish(process, status)


def kill_after(faults, steps):
    with (
        faults.hold("worker.push.before", allowed=steps) as hold,
        worker("--lease=1s"),
    ):
        hold.kill()


def result_of(cluster, job):
    """Returns the status and the message of a wait that does not wait."""
    flags = "--earlier-run=accept", "--timeout=0s"
    result = run(cluster, "wait", "job", job, *flags)
    return result.returncode, result.stderr


def runs_of(cluster, name, *keys):
    runs = cli(cluster, "history", name)
    return [tuple(x.get(key) for key in keys) for x in runs]


def listed(cluster, job):
    return next(x for x in cli(cluster, "job", "list") if x["job"] == job)


@pytest.mark.parametrize("earlier_runs", [0, 1])
def test_a_stop_ends_the_wait_for_a_worker_that_died_reading(
    local, name, faults, earlier_runs
):
    write_rows("a.csv")
    write_csv_job(name)
    for _ in range(earlier_runs):
        train()
    wait = command("wait", "job", name, "--earlier-run=skip")
    with started(wait, **PIPED) as waiting:
        assert "waiting" in waiting.stderr.readline()
        with faults.hold("worker.phase.advanced") as hold, worker():
            hold.kill()
        assert "is not training" in run(local, "job", "stop", name).stderr
        assert "was stopped" in finish(waiting, status=1)[1]
    train()
    assert result_of(local, name)[0] == 0


@pytest.mark.parametrize("workers", [1, 2])
def test_a_bad_file_fails_one_run_and_not_its_repeat(local, name, workers):
    write_rows("a.csv", last_line="1\n")
    write_csv_job(name, workers=workers)
    train(status=1, count=workers)
    status, message = result_of(local, name)
    assert (status, "a.csv" in message) == (FAILED, True), message
    events = [x["event"] for x in cli(local, "cluster", "events")]
    assert any(f"Job {name} failed" in x and "a.csv" in x for x in events)

    write_rows("a.csv")
    wait = command("wait", "job", name, "--earlier-run=skip")
    with started(wait, **PIPED) as waiting:
        assert "has not started" in waiting.stderr.readline()
        train(count=workers)
        finish(waiting)
    assert runs_of(local, name, "state", "examples") == [
        ("failed", None),
        ("finished", ROWS),
    ]


def test_a_missing_file_fails_the_run(local, name):
    write_csv_job(name, "@absent.txt")
    train(status=1)
    status, message = result_of(local, name)
    assert (status, "absent.txt" in message) == (FAILED, True), message


@pytest.mark.leases_expire
def test_a_killed_worker_returns_and_no_example_is_missing(local, name, faults):
    write_rows("a.csv")
    write_csv_job(name)
    kill_after(faults, steps=10)
    wait_until(lambda: listed(local, name)["live"] == 0)
    assert "has not finished" in result_of(local, name)[1]
    with worker("--lease=1s") as process:
        finish(process)
    assert result_of(local, name)[0] == 0
    assert listed(local, name)["examples"] == ROWS
    assert runs_of(local, name, "state", "examples") == [("finished", ROWS)]


def interrupt(local, name):
    with worker() as process:
        wait_until(lambda: run(local, "history", name).returncode == 0)
        process.terminate()
        finish(process, status=1)


def test_two_days_with_one_label_are_two_runs(local, name):
    write_csv_job(name, "@live.txt", epochs=ENDLESS)
    write_rows("mon.csv")
    Path("live.txt").write_text("mon.csv\n")
    interrupt(local, name)
    cli(local, "job", "stop", name)
    write_csv_job(name, "@live.txt")
    write_rows("tue.csv", first=ROWS)
    Path("live.txt").write_text("tue.csv\n")
    train()
    monday, tuesday = runs_of(local, name, "label", "state", "examples")
    assert monday[:2] == ("@live.txt", "interrupted")
    assert tuesday == ("@live.txt", "finished", ROWS)


def test_a_job_whose_model_has_moved_on_is_replaced(local, name):
    write_rows("a.csv")
    write_csv_job(name, epochs=ENDLESS, tables={"prefix": name})
    interrupt(local, name)
    assert listed(local, name)["phase"] == "waiting"
    write_rows("b.csv", first=ROWS)
    write_csv_job(f"{name}-next", "b.csv", tables={"prefix": name})
    train()
    assert listed(local, name)["phase"] == "replaced"
    status, message = result_of(local, name)
    assert (status, f"replaced by job {name}-next" in message) == (1, True)


def test_many_files_have_a_short_label(local, name):
    files = [f"{'day' * 20}-{number}.csv" for number in range(30)]
    for number, file in enumerate(files):
        Path(file).write_text(f"y,user\n0,a{number}\n1,b{number}\n")
    write_csv_job(name, files)
    train()
    [(label,)] = runs_of(local, name, "label")
    assert "-29.csv and 29 more #" in label
    assert len(label) < 100
    assert cli(local, "history", name, "--run", label)
    cli(local, "model", "publish", name, "--store=store", "--notes=für Köln")
    shown = run(local, "model", "versions", name).stdout
    assert label in shown
    assert "für Köln" in shown


def test_a_long_path_still_selects_its_run(local, name):
    file = f"{'day' * 80}.csv"
    write_rows(file)
    write_csv_job(name, file)
    train()
    [label] = {x["label"] for x in cli(local, "history", name, "--run", file)}
    assert len(label) < 100


@pytest.mark.parametrize("steps", [0, 1], ids=["last step", "trains on"])
def test_a_failure_counts_unless_a_peer_trains_on(local, name, steps):
    with (
        paramo.connect(local.address) as first,
        paramo.connect(local.address) as second,
        second.job(name, sync=paramo.Async(), workers=2) as peer,
    ):
        with (
            pytest.raises(OSError, match="full"),
            first.job(name, sync=paramo.Async(), workers=2) as job,
        ):
            assert {peer.rank, job.rank} == {0, 1}
            job.report(loss=1)
            peer.report(loss=1)
            raise OSError("the store is full")
        assert "1 live worker" in result_of(local, name)[1]
        for _ in range(steps):
            peer.report(loss=1)
    assert result_of(local, name)[0] == (0 if steps else FAILED)
    assert listed(local, name)["phase"] == ("done" if steps else "failed")
    events = [x["event"] for x in cli(local, "cluster", "events")]
    failure = f"A worker of job {name} failed: OSError: the store is full"
    assert events.count(failure) == 1


def test_results_outlast_the_coordinator_but_not_a_delete(tmp_path):
    with StorageCluster(tmp_path / "cluster") as nodes:
        nodes.start()
        with paramo.connect(nodes.address, timeout=TIMEOUT) as cluster:
            for job, error in ("good", None), ("bad", KeyError("price")):
                listing = Listing(cluster, job)
                listing.count_step(loss=0.5, examples=1)
                listing.close(error)
        nodes.stop()
        nodes.start()
        assert nodes.cli("job", "list") == []
        assert result_of(nodes, "good")[0] == 0
        status, message = result_of(nodes, "bad")
        assert (status, "KeyError: 'price'" in message) == (FAILED, True)
        nodes.cli("job", "delete", "bad")
        assert "gave up" in result_of(nodes, "bad")[1]
