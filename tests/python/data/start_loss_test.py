"""A continued run compares itself with its start (docs/train/data.md)."""

import json
import os
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from sklearn import metrics
from support import worker_runs
from support.combinations import covering
from support.fault_points import FaultPoints
from support.jobs import summary
from support.processes import PIPED
from support.snapshots import cli
from support.storage_cluster import CLI_PERIOD
from support.waiting import wait_until
from support.worker_runs import JOB, finish, predict, run, started, train

from paramo.local import binary
from paramo.records import Records

LOAD = "--load-weights=m.npz"
WORSE = "this run made the model worse"


@pytest.fixture(autouse=True)
def days(tmp_path, monkeypatch):
    """The labels of the day `bad` are random."""
    monkeypatch.chdir(tmp_path)
    random = np.random.default_rng(1)
    effects = random.normal(0, 1.5, size=100)
    for name in "first", "good", "bad", "test":
        rows = 8000 if name == "test" else 1000  # so that a rise is clear
        user = random.integers(100, size=rows)
        y = random.logistic(size=rows) < effects[user] * (name != "bad")
        weight = random.integers(1, 4, size=rows)
        frame = pd.DataFrame({"y": 1 * y, "user": user, "w": weight})
        frame.to_csv(name, index=False)


def write_job(file, **keys):
    data = {"format": "csv", "file": file, "test_file": "test", "weight": "w"}
    worker_runs.write_job(data, **keys)


def read_result(file="result.json"):
    return json.loads(Path(file).read_text().splitlines()[-1])


def compute_loss(*model):
    test = pd.read_csv("test")
    scores = predict("test", *model)
    return pytest.approx(metrics.log_loss(test.y, scores, sample_weight=test.w))


def test_only_a_continued_run_has_a_start():
    write_job("first")
    train("--json=result.json")
    first = read_result()
    assert "start_log_loss" not in first

    write_job("good")
    log = train(LOAD, "--json=result.json")
    assert read_result()["start_log_loss"] == first["held_out_log_loss"]
    assert "at the start" in log
    assert "\nW" not in log


@pytest.mark.parametrize(
    ("keys", "advice"),
    [
        ({"epochs": 3}, "set `epochs: 1`, or `early_stopping: {patience: 1"),
        ({"early_stopping": {"patience": 1, "keep": "last"}}, ".keep: best`"),
        ({"early_stopping": {"patience": 1}}, "; lower optimizer.lr"),
        ({"epochs": 1}, "; lower optimizer.lr, or set model.l2"),
    ],
)
def test_a_worse_run_names_the_likely_setting(keys, advice):
    write_job("first")
    train()
    before = compute_loss()
    write_job("bad", **keys)
    log = train(LOAD, "--json=result.json")

    (warning,) = (line for line in log.splitlines() if WORSE in line)
    assert warning.startswith("W")
    assert advice in warning
    assert "`paramo model resume`" in warning
    assert read_result()["start_log_loss"] == before
    assert read_result()["held_out_log_loss"] == compute_loss()


def test_a_regression_compares_its_rmse():
    model = {"kind": "logistic", "task": "regression"}
    write_job("first", model=model)
    train("--json=result.json")
    before = read_result()["metric"]
    write_job("bad", model=model)
    assert f"{WORSE}: the held-out RMSE" in train(LOAD, "--json=result.json")
    assert read_result()["start_rmse"] == before


@covering(
    keys=[{"strategy": "ps"}, {"strategy": "hybrid"}, {"sync": "async"}],
    stopping=[{}, {"early_stopping": {"patience": 1}}],
    loads=[False, True],
)
def test_every_worker_and_the_version_have_both_figures(
    keys, stopping, loads, local, cluster, name, tmp_path
):
    flags = JOB, f"--address={cluster.address}"
    model = {"kind": "deepfm", "hidden": [4], "l2": 1}
    keys = keys | stopping | {"job": name, "workers": 2, "model": model}

    def train_on(file, *more):
        write_job(file, **keys)
        with started(*flags, *more, "--json=peer.json") as peer:
            log = run(*flags, *more, "--json=result.json")[1] + finish(peer)[1]
        assert read_result("peer.json") == read_result()
        return log

    if loads:
        write_job("first", **keys)
        train()
    else:
        train_on("first")
        assert "start_log_loss" not in read_result()
    before = compute_loss() if loads else compute_loss(*flags)
    log = train_on("bad", *[LOAD] * loads)

    assert log.count(WORSE) == 1
    cluster.models.publish(name, store=str(tmp_path / "store"))
    for figures in read_result(), cluster.models.versions(name).get(1).metrics:
        assert figures["start_log_loss"] == before
        assert figures["held_out_log_loss"] == compute_loss(*flags)
    assert "start_log_loss" in str(cli(local, "model", "versions", name))


def test_a_repeated_job_measures_its_own_start(address, name):
    write_job("first", job=name)
    starts, ends = [], []
    for _ in range(3):
        run(JOB, f"--address={address}", "--json=result.json")
        starts.append(read_result().get("start_log_loss"))
        ends.append(read_result()["held_out_log_loss"])
    assert starts == [None, *ends[:2]]
    assert len(set(ends)) == 3


@pytest.fixture
def faults():
    with FaultPoints() as faults:
        yield faults


@pytest.fixture
def start_worker(processes, faults):
    return lambda *flags: processes.start(
        [binary("paramo-worker"), *flags],
        env=os.environ | faults.environment,
        **PIPED,
    )


@pytest.mark.parametrize("source", ["nothing", "cluster", "file", "no record"])
def test_a_restart_keeps_the_start(source, faults, start_worker, cluster, name):
    flags = [JOB, f"--address={cluster.address}"]
    write_job("first", job=name)
    before = None
    if source == "file":
        train()
        before = compute_loss()
        flags.append(LOAD)
    elif source != "nothing":
        run(*flags)
        before = compute_loss(*flags)
    write_job("bad", job=name, epochs=3)
    with faults.hold("worker.pull.after", allowed=6) as hold:  # of 12 steps
        worker = start_worker(*flags)
        hold.wait()
        worker.terminate()
    finish(worker, status=1)
    if source == "no record":  # as if an earlier release had begun the job
        Records(cluster, f"{name}.model").commit({"worker/start_loss": None})
        before = None

    log = run(*flags, "--json=result.json")[1]
    assert read_result().get("start_log_loss") == before
    assert (WORSE in log) == (before is not None)


@pytest.mark.leases_expire
@pytest.mark.parametrize("has_trained", [False, True])
def test_a_peer_has_the_start_if_its_measurer_dies(
    has_trained, faults, start_worker, address, name
):
    flags = JOB, f"--address={address}"
    write_job("first", job=name)
    run(*flags)
    before = compute_loss(*flags)
    write_job("bad", job=name, workers=2)
    with faults.hold("worker.start.measured") as measured:
        victim = start_worker(*flags, "--lease=3s")
        measured.wait()
        with (
            faults.hold("worker.push.sent", allowed=2) as pushed,
            started(*flags, "--lease=3s", "--json=result.json") as peer,
        ):
            wait_until(
                lambda: summary(address, name)["phase"] == "running", CLI_PERIOD
            )
            if has_trained:
                measured.release()
                pushed.wait()
            victim.kill()
            assert WORSE in finish(peer)[1]
    assert read_result()["start_log_loss"] == before
