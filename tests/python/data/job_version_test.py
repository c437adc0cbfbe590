"""The arithmetic of a job file, and what earlier versions of it have stored."""

import contextlib
import json
import subprocess
from pathlib import Path

import numpy as np
import pytest
from support.fault_points import FaultPoints
from support.jobs import summary
from support.processes import finish
from support.snapshots import cli
from support.waiting import wait_until
from support.worker_runs import JOB, predict, run, started, train, write_job

from paramo.local import binary

BATCH = 16
LOAD = "--load-weights=m.npz"
WORSE = "worse than a constant"


@pytest.fixture(autouse=True)
def distinct_users(tmp_path, monkeypatch):
    """Each of 82 users occurs once, so the last round and batch are short."""
    monkeypatch.chdir(tmp_path)
    rows = "".join(f"{user % 2},{user}\n" for user in range(82))
    Path("a.csv").write_text("y,user\n" + rows)


def write(optimizer, batch=BATCH, **keys):
    data = {"format": "csv", "file": "a.csv", "test_file": "a.csv"}
    data |= {"categorical": "*", "global_batch": batch}
    write_job(data, optimizer=optimizer, **{"epochs": 1} | keys)


def train_together(address):
    """Trains m.npz on the cluster, and returns the log of one worker."""
    flags = JOB, f"--address={address}", "--threads=1"
    workers = json.loads(Path("job.yaml").read_text())["workers"]
    with contextlib.ExitStack() as stack:
        peers = [
            stack.enter_context(started(*flags)) for _ in range(1, workers)
        ]
        _, log = run(*flags, "--save-weights=m.npz")
        for peer in peers:
            finish(peer)
    return log


def assert_weights_have_size(size):
    """The rates are so small that an example's gradient stays at 1/2."""
    with np.load("m.npz") as model:
        weights = model["weight_values"].ravel()
    np.testing.assert_allclose(abs(weights), np.full(82, size), rtol=0.01)


@pytest.mark.parametrize("sync", ["bsp", "ssp:2", "async"])
def test_every_example_has_the_same_weight(address, name, sync):
    write({"rule": "sgd", "lr": 1e-3}, job=name, workers=4, sync=sync)
    train_together(address)
    assert_weights_have_size(1e-3 * 0.5 / BATCH)
    train()
    assert_weights_have_size(1e-3 * 0.5 / BATCH)


def test_adam_has_its_factors(address, name):
    write({"rule": "adam", "lr": 1e-4}, job=name, workers=4, sync="async")
    train_together(address)
    # A first step equals the rate, which is reduced in a worker's first batch.
    factors = abs(np.load("m.npz")["weight_values"].ravel()) / 1e-4
    is_reduced = np.isclose(factors, 4**-0.75, rtol=0.01)
    assert BATCH // 4 <= is_reduced.sum() <= BATCH
    np.testing.assert_allclose(factors[~is_reduced], 1, rtol=0.01)
    means = np.load("m.npz")["weight_slots"][:, 0]
    np.testing.assert_allclose(abs(means), 0.1 * 0.5 / BATCH, rtol=0.01)


@pytest.mark.parametrize("users, warmup", [(96, 8), (400, 30)])
def test_adagrad_warms_up(address, name, users, warmup):
    rows = "".join(f"{user % 2},{user}\n" for user in range(users))
    Path("a.csv").write_text("y,user\n" + rows)
    write({"rule": "adagrad", "lr": 1e-4}, 4, job=name, workers=2, sync="ssp:0")
    train_together(address)
    with np.load("m.npz") as model:
        # A row's only step equals the rate at its clock.
        factors = np.sort(abs(model["weight_values"].ravel())) / 1e-4
        squares = model["weight_slots"]
    clocks = np.arange(users) // 4
    expected = np.interp(clocks, [0, warmup], [1 / 2, 1])
    np.testing.assert_allclose(factors, expected, rtol=1e-3)
    np.testing.assert_allclose(squares, (0.5 / 4) ** 2, rtol=0.01)


def read_job_version():
    schema = json.loads(np.load("m.npz")["schema"].tobytes())
    return schema.get("job_version", 1)


def save_untrained_model(optimizer, version, **keys):
    """Writes m.npz with the schema that a job file of `version` has left."""
    write(optimizer, **keys)
    train()
    arrays = dict(np.load("m.npz"))
    for name in "weight_values", "weight_slots", "bias_values", "bias_slots":
        arrays[name][:] = 0
    schema = json.loads(arrays["schema"].tobytes())
    del schema["job_version"]
    schema |= {"job_version": version} if version > 1 else {}
    arrays["schema"] = np.frombuffer(json.dumps(schema).encode(), np.uint8)
    np.savez("m.npz", **arrays)


@pytest.mark.parametrize("version", [1, 2])
def test_an_earlier_version_is_refused_with_the_upgrade_step(version):
    write({"rule": "sgd", "lr": 0.1}, version=version)
    _, error = run(JOB, "--reference", status=78)
    assert f"version: {version} is no longer supported; delete" in error


@pytest.mark.leases_expire
@pytest.mark.parametrize("end", ["stop", "kill"])
@pytest.mark.parametrize("first, second", [(3, None), (None, "3")])
def test_a_job_continues_after_its_version_was_edited(
    local, cluster, name, monkeypatch, end, first, second
):
    def write_with(version):
        keys = {"version": version} if version else {}
        write({"rule": "sgd", "lr": 1e-3}, 2, job=name, **keys)

    flags = JOB, f"--address={local.address}", "--lease=2s"
    write_with(first)
    with (
        FaultPoints() as faults,
        monkeypatch.context() as patch,
        faults.hold("worker.push.before", allowed=20) as hold,
    ):
        patch.setenv("PARAMO_FAULT_DIR", str(faults.directory))
        with started(*flags) as worker:
            hold.wait()
            if end == "kill":
                worker.kill()
                worker.wait()
                wait_until(lambda: summary(local.address, name)["live"] == 0)
            else:
                cli(local, "job", "stop", name)
                hold.release()
                finish(worker)
    write_with(second)
    _, log = run(*flags)
    assert "new job" not in log
    batches = cluster.table(f"{name}.weight").scan(state=True)
    counts = [x for _, _, state in batches for x in state["count"]]
    assert counts == [1] * 82


@pytest.mark.parametrize("version, gradient", [(1, 0.25), (2, 0.5), (3, 0.5)])
def test_an_ftrl_model_keeps_its_gradient_scale(
    address, name, version, gradient
):
    """Version 1 gave ftrl the mean gradient of a batch, and not the sum."""
    ftrl = {"rule": "ftrl", "lr": 1e-3}
    kept = 1 if version == 1 else 3
    for where in "--reference", f"--address={address}":
        save_untrained_model(ftrl, version, batch=2, job=name)
        run(JOB, where, LOAD, "--save-weights=m.npz")
        assert_weights_have_size(gradient / ((1 + gradient) / 1e-3))
        assert read_job_version() == kept
    train_together(address)  # takes the scale from the cluster's schema
    squares = np.load("m.npz")["weight_slots"][:, 1]
    np.testing.assert_allclose(squares, 2 * gradient**2, rtol=0.01)
    assert read_job_version() == kept


@pytest.mark.parametrize("version", [1, 2])
def test_asynchronous_adam_warns_once_of_the_state_of_version_1(version):
    adam = {"rule": "adam", "lr": 0.01}
    save_untrained_model(adam, version, workers=2, sync="async")
    assert ("up to 2 times smaller" in train(LOAD)) == (version == 1)
    assert "times smaller" not in train(LOAD)


@pytest.mark.parametrize("batch, workers", [(1, 1), (16, 4), (2048, 1)])
def test_ftrl_follows_its_paper_at_any_batch_size(batch, workers):
    ftrl = {"rule": "ftrl", "lr": 1e-3, "l1": 0.2, "l2": 500}
    write(ftrl, batch, workers=workers)
    train()
    # (|z| - l1) / ((beta + sqrt(n)) / lr + l2)
    assert_weights_have_size((0.5 - 0.2) / ((1 + 0.5) / 1e-3 + 500))


@pytest.mark.parametrize(
    "keys",
    [
        {"workers": 2, "model": {"kind": "deepfm", "l2": 1}},
        {"workers": 2, "strategy": "hybrid"},
        {"workers": 1, "sync": "ssp:0"},
    ],
)
def test_the_cluster_equals_the_reference(address, name, keys):
    adagrad = {"rule": "adagrad", "lr": 0.1, "eps": 0.01}
    adagrad["schedule"] = {"warmup": 3}
    write(adagrad, job=name, epochs=3, **{"model": {"kind": "deepfm"}} | keys)
    train_together(address)
    scores = predict("a.csv")
    train()
    np.testing.assert_allclose(scores, predict("a.csv"), atol=1e-5)


def test_options_for_stale_gradients_lock_no_worker_out(address, name):
    write({"rule": "sgd", "lr": 1e-3}, job=name, sync="async")
    train_together(address)
    alter = ["table", "alter", f"{name}.weight", f"--address={address}"]
    options = ["--staleness-scaling=on", "--delay-compensation=0.04"]
    subprocess.run([binary("paramo"), *alter, *options], check=True)
    train_together(address)
    assert_weights_have_size(2 * 1e-3 * 0.5 / BATCH)


@pytest.mark.parametrize("task", ["classification", "regression"])
def test_a_model_that_is_worse_than_a_constant_warns(address, name, task):
    rows = "".join(f"{i % 2},{i % 7}\n" for i in range(400))
    Path("a.csv").write_text("y,user\n" + rows)
    keys = {"job": name, "model": {"kind": "logistic", "task": task}}
    write({"rule": "adam", "lr": 0.01}, **keys)
    assert WORSE not in train()  # although there is nothing to learn
    write({"rule": "adam", "lr": 100}, **keys)
    for log in train(), train_together(address):
        (line,) = (line for line in log.splitlines() if WORSE in line)
        assert "optimizer.lr" in line
        assert ("0.5)" if task == "regression" else "0.6931)") in line
