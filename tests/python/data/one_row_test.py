"""New deepfm models of version 3 keep a key's embedding and weight in a row."""

import json

import numpy as np
import pandas as pd
import pytest
from data import use_tags_test as use_tags
from data.use_tags_test import FAN, LOAD, SAVE, fan_has_row
from support.snapshots import cli, table_names
from support.storage_cluster import StorageCluster
from support.worker_runs import JOB, finish, predict, run, started, train

import paramo

pytestmark = pytest.mark.two_servers

faults = use_tags.faults

DIM = 5
DEEPFM = {"kind": "deepfm", "dim": DIM, "hidden": [4], "l2": 1}
ADAM = {"rule": "adam", "lr": 0.01}
ONE_ROW, TWO_TABLES = {"key_rows"}, {"weight", "embedding"}
BEST = {"early_stopping": {"patience": 1, "keep": "best"}, "epochs": 4}


def write_day(name, day, **keys):
    job = {"model": DEEPFM, "optimizer": ADAM}
    use_tags.write_day(name, day, **job | keys)


def layout(cluster, name):
    tables = set(table_names(cluster))
    return {x for x in ONE_ROW | TWO_TABLES if f"{name}.{x}" in tables}


def read_parameters(file):
    parts = "_keys", "_values", "_slots", "_steps"
    return {x: y for x, y in np.load(file).items() if x.endswith(parts)}


def copy_as_two_tables(file, copy):
    arrays = dict(np.load(file))
    schema = json.loads(arrays["schema"].tobytes())
    assert schema.pop("model.joined")
    arrays["schema"] = np.frombuffer(json.dumps(schema).encode(), np.uint8)
    np.savez(copy, **arrays)


def keep_known_users(file):
    """Leaves out the users whose rows would start from different weights."""
    known = set(np.load(file)["weight_keys"].tolist())
    frame = pd.read_csv("day.csv")
    is_known = [paramo.feature_key("user", x) in known for x in frame.user]
    frame[is_known].to_csv("day.csv", index=False)


@pytest.mark.parametrize(
    ("keys", "wanted"),
    [
        ({"optimizer": ADAM | {"clipping": {"value": 1}}}, ONE_ROW),
        ({"model": {"kind": "logistic"}}, {"weight"}),
        ({"optimizer": ADAM | {"clipping": {"norm": 1}}}, TWO_TABLES),
        ({"optimizer": {"rule": "rowwise_adagrad", "lr": 0.1}}, TWO_TABLES),
        ({"tables": {"storage": "bf16"}}, TWO_TABLES),
    ],
)
def test_the_job_chooses_the_layout_of_a_new_model(cluster, name, keys, wanted):
    write_day(name, 0, **keys)
    run(JOB)
    assert layout(cluster, name) == wanted


@pytest.mark.parametrize("wanted", [TWO_TABLES, ONE_ROW])
def test_a_model_keeps_its_layout(cluster, name, wanted):
    write_day(name, 0)
    train()
    if wanted == TWO_TABLES:
        copy_as_two_tables("m.npz", "m.npz")
    write_day(name, 3)
    run(JOB, LOAD)
    write_day(name, 1)
    assert "continuing the stored model" in run(JOB, SAVE)[1]
    assert layout(cluster, name) == wanted
    write_day(f"{name}-copy", 2)
    run(JOB, "--load-weights=cluster.npz")
    assert layout(cluster, f"{name}-copy") == wanted


@pytest.mark.parametrize(
    "keys",
    [
        BEST,
        {"sync": "async", "optimizer": {"rule": "ftrl", "lr": 0.1}},
        {"strategy": "hybrid", "workers": 2},
    ],
    ids=str,
)
def test_both_layouts_train_the_same_digits(cluster, name, keys):
    write_day(name, 0, **keys)
    train()
    copy_as_two_tables("m.npz", "split.npz")
    for model, file in ("one", "m.npz"), ("two", "split.npz"):
        write_day(f"{name}-{model}", 1, **keys)
        keep_known_users(file)
        flags = JOB, f"--load-weights={file}", f"--save-weights={model}.npz"
        with started(*flags) as worker:
            if "workers" in keys:
                run(*flags)
            finish(worker)
    assert layout(cluster, f"{name}-one") == ONE_ROW
    assert layout(cluster, f"{name}-two") == TWO_TABLES
    one = read_parameters("one.npz")
    np.testing.assert_equal(one, read_parameters("two.npz"))
    assert use_tags.uses("one.npz") == use_tags.uses("two.npz")
    assert (one["weight_values"] != np.load("m.npz")["weight_values"]).any()


def test_daily_runs_with_an_erasure_equal_the_reference(local, cluster, name):
    write_day(name, 0)
    run(JOB, "--save-weights=m.npz")
    table = cluster.table(f"{name}.key_rows")
    saved = dict(np.load("m.npz"))
    rows = np.hstack([saved["embedding_values"], saved["weight_values"]])
    np.testing.assert_equal(table.pull(saved["weight_keys"]), rows)

    cli(local, "table", "erase", table.name, f"--key={FAN}")
    assert not fan_has_row(table)
    kept = saved["weight_keys"] != np.uint64(FAN)
    parts = "weight_", "embedding_"
    rest = {x: y[kept] for x, y in saved.items() if x.startswith(parts)}
    np.savez("m.npz", **saved | rest)
    write_day(name, 1)
    run(JOB, SAVE)
    train(LOAD)
    use_tags.assert_like_reference()


@pytest.mark.parametrize("tables", [{}, {"admit_after": 3}])
def test_a_key_without_a_row_adds_nothing_to_a_score(name, tables):
    # With this rate, trained rows look like the initial rows of unseen keys.
    slow = {"rule": "sgd", "lr": 1e-6}
    write_day(name, 0, optimizer=slow, tables=tables or {"admit_after": 1})
    run(JOB, "--save-weights=m.npz")
    users = ["", "new", "newer", "fan", *(f"u{i}" for i in range(200))]
    pd.DataFrame({"user": users, "id": 1}).to_csv("users.csv", index=False)
    scores = predict("users.csv", f"--model={name}")
    np.testing.assert_equal(scores, predict("users.csv"))
    assert scores[1] == scores[2] != scores[3]


def test_neighbours_compare_only_the_embeddings(local, cluster, name):
    write_day(name, 0)
    run(JOB, SAVE)
    saved = np.load("cluster.npz")
    keys, vectors = saved["embedding_keys"], saved["embedding_values"]
    vectors = vectors / np.linalg.norm(vectors, axis=1, keepdims=True)
    cosines = vectors @ vectors[keys == np.uint64(FAN)][0]
    found = cli(local, "table", "neighbours", f"{name}.key_rows", str(FAN))
    wanted = np.sort(cosines)[::-1][1:11]
    assert [x["cosine"] for x in found] == pytest.approx(wanted, abs=1e-4)


def test_a_file_that_cannot_be_joined_is_refused(cluster, name):
    write_day(name, 0)
    run(JOB, "--save-weights=m.npz")
    use_tags.delete_fan_from_file()
    assert "have the same keys" in run(JOB, LOAD, status=1)[1]
    assert fan_has_row(cluster.table(f"{name}.key_rows"))


def test_a_step_pulls_and_pushes_each_key_once(tmp_path, monkeypatch):
    steps, batch, columns = 4, 1500, 8
    names = [f"c{i}" for i in range(columns)]
    rows = np.arange(steps * batch)
    frame = pd.DataFrame({"y": rows % 2} | dict.fromkeys(names, rows))
    frame.to_csv("all.csv", index=False)
    frame[:2].to_csv("test.csv", index=False)
    data = {"format": "csv", "file": "all.csv", "test_file": "test.csv"}
    data |= {"categorical": names, "global_batch": batch}
    model = {"kind": "deepfm", "dim": DIM, "hidden": []}
    job = {"epochs": 1, "sync": "async", "model": model}
    use_tags.worker_runs.write_job(data, **job)
    monkeypatch.setenv("PARAMO_SHM", "off")
    with StorageCluster(tmp_path / "cluster") as servers:
        servers.start()
        run(JOB, f"--address={servers.address}")

        def count(metric):
            total = servers.metric("server-1", f"paramo_{metric}_total")
            return total / (steps * batch * columns)

        # Dense layers, records and the evaluation add a little.
        assert 1 <= count("push_rows") < 1.05
        assert 1 <= count("pull_rows") < 1.1
        # A key is in a pull and in a push, and the push has its gradient.
        assert count("received_bytes") < 1.25 * (2 * 8 + (DIM + 1) * 4)
