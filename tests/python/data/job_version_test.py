"""Version 2 of the job file, and the warnings about poor settings."""

import contextlib
import json
import subprocess
from pathlib import Path

import numpy as np
import pytest
from support.processes import finish
from support.worker_runs import JOB, predict, run, started, train, write_job

from paramo.local import binary

BATCH = 16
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
    write_job(data, optimizer=optimizer, **{"version": 2, "epochs": 1} | keys)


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
    assert "version:" not in train_together(address)
    assert_weights_have_size(1e-3 * 0.5 / BATCH)
    train()
    assert_weights_have_size(1e-3 * 0.5 / BATCH)


def test_adam_has_its_factors(address, name):
    write({"rule": "adam", "lr": 1e-4}, job=name, workers=4, sync="async")
    train_together(address)
    assert_weights_have_size(1e-4 / 4**0.75)  # a first step equals the rate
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


@pytest.mark.parametrize("first, second", [(1, 2), (2, 1)])
def test_an_ftrl_model_keeps_its_version(address, name, first, second):
    ftrl, load = {"rule": "ftrl", "lr": 0.1}, "--load-weights=m.npz"
    write(ftrl, job=name, version=first)
    train_together(address)
    write(ftrl, job=name, version=second)
    remedy = f"to continue the model, set `version: {first}`"
    assert remedy in run(JOB, f"--address={address}", status=1)[1]
    assert remedy in train(load, status=1)
    write(ftrl, job=name, version=first)
    train_together(address)
    train(load)


def test_an_asynchronous_adam_model_only_moves_to_version_2():
    adam, load = {"rule": "adam", "lr": 0.01}, "--load-weights=m.npz"
    write(adam, workers=2, sync="async", version=1)
    train()
    write(adam, workers=2, sync="async")
    assert "up to 2 times smaller" in train(load)
    assert "version:" not in train(load)
    write(adam, workers=2, sync="async", version=1)
    assert "set `version: 2`" in train(load, status=1)
    write(adam, workers=2, version=1)
    assert "version:" not in train(load)


def test_version_1_warns_and_its_model_continues_in_version_2(address, name):
    sgd = {"rule": "sgd", "lr": 1e-4}
    write(sgd, 4, job=name, version=1, workers=2, sync="async")
    assert "`version: 3`" in train_together(address)
    assert_weights_have_size(1e-4 * 0.5 / 2)
    write(sgd, 4, job=name, workers=4, sync="async")
    train_together(address)
    assert_weights_have_size(1e-4 * (0.5 / 2 + 0.5 / 4))


@pytest.mark.parametrize("batch, workers", [(1, 1), (16, 4), (2048, 1)])
def test_ftrl_follows_its_paper_at_any_batch_size(batch, workers):
    ftrl = {"rule": "ftrl", "lr": 1e-3, "l1": 0.2, "l2": 500}
    write(ftrl, batch, workers=workers)
    assert "optimizer.beta" not in train()
    # (|z| - l1) / ((beta + sqrt(n)) / lr + l2)
    assert_weights_have_size((0.5 - 0.2) / ((1 + 0.5) / 1e-3 + 500))


def test_ftrl_of_version_1_gets_means_and_warns():
    write({"rule": "ftrl", "lr": 1e-3}, 2, version=1)
    assert "optimizer.beta" in train()
    assert_weights_have_size(0.25 / ((1 + 0.25) / 1e-3))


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
