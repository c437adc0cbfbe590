"""Runs whose files were all trained before (docs/reference/data_details.md)."""

import json
from pathlib import Path

import numpy as np
import pytest
from data import use_tags_test as use_tags
from data.use_tags_test import FAN, LOAD, write_day
from support.worker_runs import JOB, finish, run, started, train

faults = use_tags.faults

DEEPFM = {"kind": "deepfm", "dim": 2, "hidden": [4], "l2": 1}
ADAM = {
    "model": DEEPFM,
    "epochs": 3,
    "optimizer": {"rule": "adam", "lr": 0.01},
}
BEST = {"early_stopping": {"patience": 1, "keep": "best"}}


def run_two_workers():
    with started(JOB) as peer:
        return run(JOB, "--json=result.json")[1] + finish(peer)[1]


def read_model(cluster, name):
    """Returns all that the servers keep of each row, by table and key."""
    model = {}
    for entry in cluster.models.show(name)["entries"].values():
        if entry["kind"] != "parameter":
            continue
        for keys, values, state in cluster.table(entry["table"]).scan(
            state=True
        ):
            for i, key in enumerate(keys.tolist()):
                row = {part: state[part][i].tolist() for part in state}
                row["values"] = values[i].tolist()
                model[entry["table"], key] = row
    return model


@pytest.mark.parametrize(
    "keys",
    [
        {"sync": "bsp"} | BEST,
        {"sync": "async"},
        {"sync": "ssp:2"} | BEST,
        {"sync": "round:1"},
        {"compress": "topk:0.1"},
        {"strategy": "hybrid", "checkpoint_steps": 2} | BEST,
    ],
    ids=str,
)
def test_a_repeated_day_changes_nothing_in_a_cluster(keys, cluster, name):
    for day in range(2):
        write_day(name, day, **ADAM)
        run(JOB)
    cluster.table(f"{name}.key_rows").delete([FAN])
    before = read_model(cluster, name)
    write_day(name, 1, workers=2, **ADAM | keys)
    assert "learns nothing" in run_two_workers()
    assert read_model(cluster, name) == before
    result = json.loads(Path("result.json").read_text())
    assert not result["stopped"] and 0 < result["held_out_log_loss"] < 5


def test_a_repeated_day_changes_nothing_in_a_file(name):
    write_day(name, 0, **ADAM)
    run(JOB, "--save-weights=m.npz")  # only a cluster gives rows their ages
    write_day(name, 1, **ADAM)
    train(LOAD)
    use_tags.delete_fan_from_file()
    before = dict(np.load("m.npz"))
    before["weight_last_use"] -= np.uint64(use_tags.DAY)
    np.savez("m.npz", **before)
    log = train(LOAD)
    assert "learns nothing" in log and "epoch 3/3" in log
    after = np.load("m.npz")
    for array in before.keys() - {"schema", "history"}:
        np.testing.assert_equal(after[array], before[array], err_msg=array)


@pytest.mark.parametrize("l2", [0, 1])
def test_a_repeated_first_day_trains_and_says_so(l2, name):
    write_day(name, 0, model={"kind": "logistic", "l2": l2})
    assert "again" not in train()
    before = np.load("m.npz")["weight_values"]
    log = train(LOAD)
    assert "trains on all of it again" in log and "learns nothing" not in log
    assert not np.array_equal(np.load("m.npz")["weight_values"], before)
