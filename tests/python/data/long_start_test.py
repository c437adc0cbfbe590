"""A worker checks first, and stops in any phase (docs/train/data.md)."""

import itertools
import os
import re
import shutil
import signal
from pathlib import Path

import numpy as np
import pytest
from support.fault_points import FaultPoints
from support.jobs import cli, summary
from support.processes import finish
from support.snapshots import table_names
from support.waiting import TIMEOUT, wait_until
from support.worker_runs import (
    JOB,
    needs_parquet,
    run,
    train,
    write_job,
    write_part,
)

from paramo.local import binary

PHASE = "worker.phase.advanced"
DELETED, RESUMES = "was deleted", "start the worker again to resume"
DEBUG = "--log-level=debug"
START = {"opening", "reading", "counting"}
MODEL = {"kind": "logistic", "l2": 1}
BEST = {
    "model": {"kind": "logistic", "l2": 0.01},
    "early_stopping": {"patience": 2, "keep": "best"},
}
HYBRID = {
    "strategy": "hybrid",
    "model": {"kind": "deepfm", "hidden": [4], "l2": 1},
}


@pytest.fixture(autouse=True)
def faults(tmp_path, monkeypatch, address):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PARAMO_ADDRESS", address)
    with FaultPoints() as points:
        monkeypatch.setenv("PARAMO_FAULT_DIR", str(points.directory))
        yield points


@pytest.fixture
def start(processes):
    """Starts a worker whose attribute `log` is the file of its output."""
    numbers = itertools.count()

    def start(*flags, watched=True):
        log = Path(f"{next(numbers)}.log")
        env = os.environ | ({} if watched else {"PARAMO_FAULT_DIR": ""})
        command = [binary("paramo-worker"), *flags]
        worker = processes.start(command, log=log, env=env)
        worker.log = log
        return worker

    return start


def write(name, data=(), padding=0, **keys):
    """Writes a job of 1,000 rows with random labels, which it overfits."""
    random = np.random.default_rng(131)
    rows = random.integers([2, 200], size=(1000, 2))
    lines = (f"{y},u{u},{i},{'x' * padding}\n" for i, (y, u) in enumerate(rows))
    Path("day.csv").write_text("y,user,id,note\n" + "".join(lines))
    columns = {"format": "csv", "file": "day.csv", "id": "id"} | dict(data)
    write_job(columns, **{"job": name, "model": MODEL, "epochs": 1} | keys)


class Tour:
    """Leads the successive workers of a job to each of its phases."""

    def __init__(self):
        self._visited = set()

    @property
    def phases(self):
        """The first words of their names."""
        return {phase.split()[0] for phase, _ in self._visited}

    def reach_new_phase(self, hold, worker, or_text=None):
        """Returns False if the worker ends or logs `or_text` first."""

        def is_over():
            has_text = or_text and or_text in worker.log.read_text()
            return has_text or worker.poll() is not None

        while True:
            wait_until(lambda: hold.held or is_over())
            if is_over():
                return False
            log = worker.log.read_text()
            # A phase recurs after each epoch.
            place = re.findall("began (.*)", log)[-1], log.count("after epoch")
            if place not in self._visited:
                self._visited.add(place)
                return True
            hold.allow()


def await_join(worker):
    wait_until(lambda: "joined job" in worker.log.read_text())


def stop(worker, hold=None):
    """Returns the log. A held worker may not begin another piece of work."""
    worker.terminate()
    if hold:
        hold.allow()
    assert worker.wait(TIMEOUT) == 1, worker.log.read_text()
    assert "stopped by a signal" in worker.log.read_text()
    return worker.log.read_text()


def assert_equals_reference(file):
    train()
    got, expected = np.load(file), np.load("m.npz")
    for key in expected.files:
        if key.endswith(("_keys", "_values", "_slots")):
            np.testing.assert_allclose(got[key], expected[key], atol=1e-4)


def refusal_before_reading(*flags):
    """Reading would wait forever, because nobody writes to the pipe."""
    Path("day.csv").unlink()
    os.mkfifo("day.csv")
    try:
        return run(JOB, *flags, status=1)[1]
    finally:
        Path("day.csv").unlink()


def test_a_changed_rate_is_refused_before_reading(name):
    write(name)
    run(JOB)
    write(name, optimizer={"rule": "adagrad", "lr": 0.1})
    assert "`paramo table alter`" in refusal_before_reading()


def test_an_unfinished_job_is_compared_before_reading(
    name, faults, start, cluster
):
    write(name)
    with faults.hold("worker.pull.after", allowed=1) as hold:
        worker = start(JOB)
        hold.wait()
        assert RESUMES in stop(worker, hold)
    write(name, seed=1)
    assert f"job {name} differs: definition" in refusal_before_reading()
    write(name)
    cluster.drop(f"{name}.weight")
    assert f"its table {name}.weight is gone" in refusal_before_reading()


@pytest.mark.parametrize(
    "flag, cause",
    [
        ("--trace-dir=job.yaml", "--trace-dir: cannot write to job.yaml"),
        ("--listen=0.0.0.0:0", "--insecure-listen"),
    ],
)
def test_flags_are_checked_before_reading(name, flag, cause):
    write(name, **HYBRID)
    assert cause in refusal_before_reading(flag)


@pytest.mark.parametrize("workers", [1, 2])
def test_the_test_columns_are_checked_before_reading(name, workers):
    write(name, {"test_file": "test.csv"}, padding=1100, workers=workers)
    with open("day.csv", "a") as file:
        file.write("a torn line\n")
    Path("test.csv").write_text("y,name,id\n1,u1,1\n")
    assert "test.csv:1: " in run(JOB, status=1)[1]


def test_the_file_to_score_is_found_before_the_model_is_loaded():
    flags = "--predict=absent.csv", "--load-weights=absent.npz"
    assert "absent.csv" in run(*flags, status=1)[1]


def test_a_cache_that_cannot_fit_ends_the_reading_early():
    """The file has 24 MB of rows, followed by a hole that would be an error."""
    columns = [f"c{i}" for i in range(50)]
    write_job({"format": "csv", "file": "day.csv", "categorical": columns})
    with open("day.csv", "w") as file:
        file.write(",".join(["y", *columns]) + "\n")
        file.write("".join(f"{y}{',abcdefg' * 50}\n" for y in "01") * 30_000)
        file.truncate(3 * shutil.disk_usage(".").free)
    log = train("--cache-dir=.", status=1)
    assert re.search("will not fit: .* need about .* --cache-dir", log)


@pytest.mark.parametrize(
    "keys, phases",
    [
        (BEST, {"evaluating", "copying", "reverting", "fetching", "writing"}),
        (HYBRID, {"evaluating", "fetching", "writing"}),
    ],
    ids=["ps", "hybrid"],
)
def test_stops_in_every_phase_leave_the_result_exact(
    name, address, faults, start, keys, phases
):
    write(name, epochs=2, **keys)
    tour, has_trained = Tour(), False
    while True:
        with faults.hold(PHASE) as hold:
            worker = start(JOB, "--save-weights=cluster.npz", DEBUG)
            if not tour.reach_new_phase(hold, worker):
                break
            log = stop(worker, hold)
        assert not (has_trained and DELETED in log)
        has_trained |= RESUMES in log
        assert bool(summary(address, name)) == has_trained, log
        assert not list(Path().glob(".paramo-*"))
    assert worker.wait(TIMEOUT) == 0, worker.log.read_text()
    assert phases | START <= tour.phases
    assert summary(address, name)["phase"] == "done"
    assert_equals_reference("cluster.npz")


def test_workers_with_shares_stop_in_every_phase(
    name, address, cluster, faults, start
):
    write(name, padding=1100, workers=2)
    tour, has_trained = Tour(), False
    while True:
        with faults.hold(PHASE) as hold:
            first = start(JOB, "--save-weights=cluster.npz", DEBUG)
            if tour.reach_new_phase(hold, first, or_text="joined job"):
                stop(first, hold)
                continue
            second = start(JOB, watched=False)  # has the higher rank
            if not tour.reach_new_phase(hold, first):
                break
            second.terminate()
            second.wait(TIMEOUT)
            assert summary(address, name)
            log = stop(first, hold)
        has_trained |= RESUMES in log
        assert bool(summary(address, name)) == has_trained, log
        assert has_trained or f"{name}.survey" not in table_names(cluster)
    assert [x.wait(TIMEOUT) for x in (first, second)] == [0, 0]
    assert START | {"evaluating", "writing"} <= tour.phases
    assert has_trained
    assert_equals_reference("cluster.npz")


def test_only_the_last_waiting_worker_deletes_the_job(name, address, start):
    write(name, workers=3, data={"global_batch": 300})
    workers = start(JOB), start(JOB)
    for worker in workers:
        await_join(worker)
    assert RESUMES in stop(workers[0])
    assert summary(address, name)
    assert DELETED in stop(workers[1])
    assert not summary(address, name)


@pytest.mark.parametrize("keys", [{}, HYBRID], ids=["ps", "hybrid"])
def test_a_continued_job_is_kept_although_its_counters_are_zero(
    name, address, start, keys
):
    write(name, workers=2, epochs=100_000, **keys)
    workers = start(JOB), start(JOB)
    wait_until(lambda: any("after epoch" in x.log.read_text() for x in workers))
    cli(address, "job", "stop", name)
    assert [x.wait(TIMEOUT) for x in workers] == [0, 0]
    worker = start(JOB)
    await_join(worker)
    assert RESUMES in stop(worker)
    assert summary(address, name)


def test_a_worker_on_its_way_to_a_deleted_job_creates_it_again(
    name, faults, start
):
    write(name, workers=2)
    with faults.hold("worker.join.before") as hold:
        late = start(JOB, "--save-weights=cluster.npz")
        hold.wait()
        early = start(JOB, watched=False)
        await_join(early)
        assert DELETED in stop(early)
    await_join(late)
    run(JOB)
    finish(late)
    assert_equals_reference("cluster.npz")


def test_a_worker_that_waits_for_a_pipe_stops(name, address, start):
    write(name)
    Path("day.csv").unlink()
    os.mkfifo("day.csv")
    worker = start(JOB)
    with open("day.csv", "w"):  # returns when the worker has opened the pipe
        stop(worker)
    assert not summary(address, name)


@pytest.mark.parametrize(
    "flags",
    [
        [JOB, "--reference", "--save-weights=new.npz"],
        ["--predict=day.csv", "--load-weights=m.npz"],
    ],
    ids=["reference", "predict"],
)
def test_a_run_without_a_cluster_ends_at_once_and_leaves_no_file(
    name, faults, start, flags
):
    write(name)
    train()
    tour = Tour()
    while True:
        with faults.hold(PHASE) as hold:
            worker = start(*flags, DEBUG)
            if not tour.reach_new_phase(hold, worker):
                break
            worker.terminate()
            assert worker.wait(TIMEOUT) == -signal.SIGTERM
        left = {x.name for x in Path().iterdir() if x.suffix != ".log"}
        assert left == {"day.csv", "job.yaml", "m.npz"}
    assert worker.wait(TIMEOUT) == 0
    last = (
        {"counting", "evaluating", "writing"} if JOB in flags else {"scoring"}
    )
    assert {"opening", "reading"} | last <= tour.phases


@needs_parquet
def test_slips_that_small_data_survives_give_warnings():
    rows = {"y": [0, 1] * 50, "user": list(range(100))}
    write_part("day/a.parquet", rows)
    Path("day/b.parquet").touch()
    write_job({"file": "day"})
    assert "day/b.parquet has no bytes" in train(status=1)
    Path("day/b.parquet").unlink()
    log = train("--cache-dir=absent")
    assert re.search("--cache-dir.*larger data will fail", log)
