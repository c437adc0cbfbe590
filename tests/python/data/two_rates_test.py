"""Under ssp and async, rare rows keep the full learning rate."""

import contextlib
import json
from pathlib import Path

import numpy as np
import pytest
from support.fault_points import FaultPoints
from support.processes import finish
from support.worker_runs import (
    JOB,
    predict,
    run,
    started,
    train,
    write_job,
    write_test_rows,
)

import paramo

pytestmark = pytest.mark.two_servers

WORKERS, BATCH, USERS = 4, 16, 400
RATE = 1e-5  # so small that the gradients hardly change
REDUCED = WORKERS**-0.75
# A worker's first batch has the reduced rate.
FIRST_USERS = BATCH // WORKERS


@pytest.fixture(autouse=True)
def users(tmp_path, monkeypatch):
    """Each user occurs once, and one site occurs in every batch.

    Only user 0 does not click, and has no weight. The bias then starts at 0,
    and the gradients of all batches agree.
    """
    monkeypatch.chdir(tmp_path)
    rows = "".join(f"1,1,{user},s\n" for user in range(1, USERS))
    Path("a.csv").write_text("y,w,user,site\n0,0,0,s\n" + rows)


def write(name, optimizer=(), **keys):
    data = {"format": "csv", "file": "a.csv"}
    data["test_file"] = write_test_rows("a.csv")
    data |= {"categorical": "*", "weight": "w", "global_batch": BATCH}
    job = {"epochs": 1, "workers": WORKERS, "sync": "ssp:1"}
    job["optimizer"] = {"rule": "adam", "lr": RATE} | dict(optimizer)
    write_job(data, job=name, **job | keys)


def flags_of(address):
    return JOB, f"--address={address}", "--threads=1"


def train_together(address):
    """Returns the arrays of the trained model, and the log of one worker."""
    workers = json.loads(Path("job.yaml").read_text())["workers"]
    with contextlib.ExitStack() as stack:
        peers = [
            stack.enter_context(started(*flags_of(address)))
            for _ in range(1, workers)
        ]
        _, log = run(*flags_of(address), "--save-weights=m.npz")
        for peer in peers:
            finish(peer)
    return dict(np.load("m.npz")), log


def is_user(model):
    return model["weight_keys"] != np.uint64(paramo.feature_key("site", "s"))


def count_reduced(model):
    """Checks that each user who clicks took one step, at one of the rates."""
    clicks = model["weight_keys"] != np.uint64(paramo.feature_key("user", "0"))
    steps = model["weight_values"][is_user(model) & clicks]
    factors = abs(steps.ravel()) / RATE
    is_reduced = np.isclose(factors, REDUCED, rtol=0.01)
    assert len(factors) == USERS - 1
    np.testing.assert_allclose(factors[~is_reduced], 1, rtol=0.01)
    return is_reduced.sum()


@pytest.mark.parametrize(
    ("optimizer", "keys"),
    [
        ({"clipping": {"norm": 0.01}}, {"sync": "async"}),
        ({"rule": "adamw"}, {"compress": "topk:0.5"}),
        pytest.param({}, {"compress": "f16"}, marks=pytest.mark.soak),
    ],
)
def test_only_the_rates_of_rare_rows_change(address, name, optimizer, keys):
    keys = keys | {"model": {"kind": "deepfm", "l2": 0.01}}
    # In these rounds, a user's row gets the same gradient at the reduced rate.
    reduced = optimizer | {"lr": RATE * REDUCED}
    write(f"{name}-rounds", reduced, **keys | {"sync": "bsp"})
    rounds, _ = train_together(address)
    write(name, optimizer, **keys)
    new, _ = train_together(address)
    # With one row for each key, the weights do not start at zero.
    write(f"{name}-start", optimizer | {"lr": 1e-30}, **keys)
    start = train_together(address)[0]["weight_values"]
    for model in rounds, new:
        model["weight_values"] -= start

    assert count_reduced(rounds) == USERS - 1
    assert FIRST_USERS <= count_reduced(new) <= WORKERS * FIRST_USERS
    users = is_user(new)
    # A frequent row takes one reduced step for each batch of each worker.
    wanted = USERS // FIRST_USERS * RATE * REDUCED
    for part, rows in ("weight_values", ~users), ("bias_values", 0):
        np.testing.assert_allclose(new[part][rows], wanted, rtol=0.1)
    # Every row got its own gradient, and the embeddings took longer steps too.
    # The order of the steps can switch a few hidden units on or off.
    for slots in "weight_slots", "embedding_slots":
        same = np.isclose(new[slots], rounds[slots], rtol=0.2, atol=0)
        assert same[users].mean() > 0.8
    further = abs(new["embedding_values"] - rounds["embedding_values"])[users]
    assert np.median(further) == pytest.approx(RATE * (1 - REDUCED), rel=0.02)


def test_a_row_with_embedding_and_weight_has_two_rates(address, name):
    deepfm = {"kind": "deepfm"}
    write(f"{name}-start", {"lr": 1e-30}, model=deepfm)
    train()
    start = np.load("m.npz")["weight_values"]
    write(name, model=deepfm)
    model, _ = train_together(address)
    model["weight_values"] = model["weight_values"] - start
    assert FIRST_USERS <= count_reduced(model) <= WORKERS * FIRST_USERS


def test_admission_counts_each_push_once(address, name):
    write(name, tables={"admit_after": 2})
    train_together(address)
    scores = predict("a.csv", f"--model={name}", f"--address={address}")
    assert len(set(scores)) == 1 and scores[0] > 0.5  # only the site has a row


def test_a_restarted_worker_begins_with_the_reduced_rate(
    address, name, monkeypatch
):
    write(name)
    with contextlib.ExitStack() as stack:
        faults = stack.enter_context(FaultPoints())
        hold = stack.enter_context(faults.hold("worker.round.ended", allowed=5))
        others = stack.enter_context(FaultPoints())
        # The others pause after about six steps each, so that data remains.
        pause = others.hold("worker.pull.after", allowed=18)
        stack.enter_context(pause)
        monkeypatch.setenv("PARAMO_FAULT_DIR", str(others.directory))
        peers = [
            stack.enter_context(started(*flags_of(address)))
            for _ in range(1, WORKERS)
        ]
        monkeypatch.setenv("PARAMO_FAULT_DIR", str(faults.directory))
        first = stack.enter_context(started(*flags_of(address)))
        hold.wait()
        first.terminate()
        hold.release()
        finish(first, status=1)
        with faults.hold("worker.pull.before") as has_batch:
            flags = *flags_of(address), "--save-weights=m.npz"
            peers.append(stack.enter_context(started(*flags)))
            has_batch.wait()
        pause.release()
        for peer in peers:
            finish(peer)
    assert count_reduced(np.load("m.npz")) == (WORKERS + 1) * FIRST_USERS


@pytest.mark.parametrize("keys", [{"sync": "bsp"}, {"workers": 1}])
def test_without_stale_peers_all_rows_have_the_full_rate(address, name, keys):
    write(name, **keys)
    assert count_reduced(train_together(address)[0]) == 0
