"""From files to a model that scores other files (docs/train/data.md)."""

import csv
import io
import json
import os
import re
import subprocess
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import safetensors.numpy
import scipy.sparse
from sklearn import linear_model, metrics, preprocessing
from support.manual_blocks import SOURCE
from support.processes import PIPED, Processes, spawn
from support.snapshots import table_names
from support.terminal import BUILD, Terminal
from support.waiting import TIMEOUT, wait_until

from paramo.local import binary

COLUMNS = {"label": "y", "numeric": ["price"], "categorical": ["user", "ad"]}
SAVED = ("--load-weights", "m.npz")


def make_clicks(rows, users=40, seed=1):
    random = np.random.default_rng(seed)
    user, ad = random.integers(users, size=rows), random.integers(8, size=rows)
    price = random.integers(100, size=rows)
    logit = np.sin(user) + ad % 2 - 0.5 + (price - 50) / 40
    y = (random.logistic(size=rows) < logit).astype(int)
    weight = random.choice([0, 0.5, 1, 2], rows) * (1 + y)
    return pd.DataFrame(
        {"y": y, "user": user, "ad": ad, "price": price, "weight": weight}
    )


@pytest.fixture(autouse=True)
def clicks(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    frame = make_clicks(1000)
    frame.to_csv("train.csv", index=False)
    return frame


def write(data=None, model=None, **keys):
    source = {"format": "csv", "file": "train.csv", "scaling": "standard"}
    job = {
        "job": "t",
        "epochs": 2,
        "workers": 1,
        "data": source | COLUMNS | {"global_batch": 64} | (data or {}),
        "model": {"kind": "deepfm"} | (model or {}),
        "optimizer": {"rule": "adagrad", "lr": 0.1},
    }
    Path("job.yaml").write_text(json.dumps(job | keys))


def start(*flags):
    return spawn([binary("paramo-worker"), *flags], **PIPED)


def finish(process, status=0):
    with process:
        try:
            out, err = process.communicate(timeout=TIMEOUT)
        finally:
            process.kill()
    assert process.returncode == status, err
    return out, err


def run(*flags, status=0):
    return finish(start(*flags), status)


def train(file="m.npz"):
    flags = ("--reference", "--json=-", "--save-weights", file)
    return json.loads(run("--job=job.yaml", *flags)[0].splitlines()[-1])


def predict(file, *flags):
    return np.array(run("--predict", file, *flags)[0].split(), float)


def encode(train, test, numeric, categorical):
    """Returns the features of both frames as scikit-learn wants them."""
    scaler = preprocessing.StandardScaler().fit(train[numeric])
    one_hot = preprocessing.OneHotEncoder(handle_unknown="ignore")
    one_hot.fit(train[categorical])
    return [
        scipy.sparse.hstack(
            [scaler.transform(x[numeric]), one_hot.transform(x[categorical])]
        ).tocsr()
        for x in (train, test)
    ]


@pytest.mark.skipif(
    not (BUILD / "bin/libparamo_parquet.so").exists(),
    reason="needs the Parquet module",
)
def test_the_manual_predicts_ratings_as_well_as_ridge(tmp_path):
    guide = (SOURCE / "docs/train/data.md").read_text()
    page = (SOURCE / "docs/reference/data_details.md").read_text()
    with Terminal(tmp_path) as terminal:
        terminal.env["PATH"] += f":{BUILD}/bin"
        terminal.follow(guide)
        terminal.follow(page.split("\n## A Parquet example")[1])
    frames = [pd.read_parquet(f"{x}.parquet") for x in ("train", "test")]
    genres = preprocessing.MultiLabelBinarizer().fit(frames[0].genres)
    x_train, x_test = (
        scipy.sparse.hstack([x, genres.transform(frame.genres)])
        for x, frame in zip(
            encode(*frames, ["year"], ["user", "movie"]), frames, strict=True
        )
    )
    ridge = linear_model.Ridge(alpha=1).fit(x_train, frames[0].rating)
    scores = pd.read_csv("scores.csv", names=["row", "score"])
    assert list(scores.row) == list(frames[1].row)
    ours, theirs = (
        metrics.root_mean_squared_error(frames[1].rating, predicted)
        for predicted in (scores.score, ridge.predict(x_test))
    )
    assert ours == pytest.approx(theirs, rel=0.01)

    text = frames[1].assign(genres=frames[1].genres.map("|".join))
    text.to_csv("test.csv", index=False)
    from_text, _ = run("--predict=test.csv", "--load-weights=model.safetensors")
    assert from_text == Path("scores.csv").read_text()


def test_weights_l2_and_metrics_match_scikit_learn():
    frame, test = make_clicks(4000, 400), make_clicks(3000, 420, seed=2)
    frame.to_csv("train.csv", index=False)
    test.to_csv("test.csv", index=False)
    data = {"test_file": "test.csv", "weight": "weight", "global_batch": 500}
    write(data, {"kind": "logistic", "l2": 4}, epochs=100)
    result = train()
    scores = predict("test.csv", *SAVED)
    weighted = {"sample_weight": test.weight}
    expected = {
        "metric": metrics.roc_auc_score(test.y, scores, **weighted),
        "held_out_log_loss": metrics.log_loss(test.y, scores, **weighted),
        "mean_score": np.average(scores, weights=test.weight),
        "mean_label": np.average(test.y, weights=test.weight),
    }
    assert {key: result[key] for key in expected} == pytest.approx(expected)
    assert result["unseen"]["user"] == pytest.approx(
        np.mean(~test.user.isin(frame.user))
    )

    x_train, x_test = encode(frame, test, ["price"], ["user", "ad"])
    model = linear_model.LogisticRegression(C=1 / 4, tol=1e-6, max_iter=1000)
    theirs = model.fit(x_train, frame.y, frame.weight).predict_proba(x_test)
    assert result["metric"] == pytest.approx(
        metrics.roc_auc_score(test.y, theirs[:, 1], **weighted), abs=0.005
    )
    assert np.abs(scores - theirs[:, 1]).mean() < 0.005


def test_both_file_formats_predict_without_job_file_or_data(clicks):
    write()
    train("m.npz")
    train("m.safetensors")
    assert "m.pt will hold NumPy's .npz" in (
        run("--job=job.yaml", "--reference", "--save-weights=m.pt")[1]
    )
    expected = predict("train.csv", "--job=job.yaml", *SAVED)
    Path("job.yaml").unlink()
    Path("train.csv").unlink()
    clicks[["price", "ad", "user"]].to_csv("new.csv", index=False)
    for file in ("m.npz", "m.safetensors", "m.pt"):
        scores = predict("new.csv", "--load-weights", file)
        np.testing.assert_array_equal(scores, expected)
    arrays = safetensors.numpy.load_file("m.safetensors")
    np.testing.assert_equal(arrays, dict(np.load("m.npz")))
    schema = json.loads(arrays["schema"].tobytes())
    assert schema["data.categorical"] == ["user", "ad"]
    assert schema["label.positive"] == "1"

    for change, message in [
        ({"version": 2}, "later release"),
        ({"model.dim": -1}, "model.dim is missing or invalid"),
        ({"model.dim": 4}, "does not match the model"),
    ]:
        text = json.dumps(schema | change).encode()
        np.savez("m.npz", **arrays | {"schema": np.frombuffer(text, np.uint8)})
        assert message in run("--predict=new.csv", *SAVED, status=1)[1]


def test_a_job_file_that_disagrees_is_refused(address, name):
    write(job=name)
    run("--job=job.yaml", "--address", address, "--save-weights=m.npz")
    for data, model, message in [
        (
            {"categorical": ["ad", "user"]},
            {},
            'data.categorical is ["ad","user"] but was ["user","ad"]',
        ),
        ({"scaling": "log"}, {}, 'data.scaling is "log"'),
        ({"positive": "0"}, {}, 'the positive label is "0" but was "1"'),
        ({}, {"task": "regression"}, "model.task"),
    ]:
        write(data, model, job=name)
        for flags in (
            ("--predict=train.csv", *SAVED),
            ("--predict=train.csv", "--address", address),
            ("--address", address),
        ):
            assert message in run("--job=job.yaml", *flags, status=1)[1]


def test_continued_training_keeps_the_statistics(
    clicks, cluster, address, name
):
    def statistics():
        run("--job=job.yaml", "--address", address, "--save-weights=m.npz")
        return json.loads(np.load("m.npz")["schema"].tobytes())["statistics"]

    clicks[:99].to_csv("test.csv")  # other values would change the split
    write({"test_file": "test.csv"}, {"kind": "logistic"}, job=name)
    first = statistics()
    clicks.assign(price=clicks.price + 20).to_csv("train.csv", index=False)
    assert statistics() == first
    for table in ("weight", "bias"):
        cluster.drop(f"{name}.{table}")
    assert statistics()[0][1] == pytest.approx(first[0][1] + 20)


def follow_advice(message, address):
    """Runs the shell commands with which `message` ends."""
    folder = Path(binary("paramo")).parent
    path = f"{folder}:{os.environ['PATH']}"
    subprocess.run(
        ["sh", "-ec", re.search(r"`([^`]+)`$", message.strip())[1]],
        env=os.environ | {"PATH": path, "PARAMO_ADDRESS": address},
        check=True,
    )


def test_a_refused_start_leaves_no_job_behind(clicks, address, name):
    flags = ("--job=job.yaml", "--address", address)
    write(job=name)
    run(*flags)
    clicks.assign(y=clicks.y + 1).to_csv("other.csv", index=False)
    write({"file": "other.csv"}, job=name)
    assert "the positive label is" in run(*flags, status=1)[1]
    slip = {"rule": "adagrad", "lr": 0.01}
    for _ in range(2):
        write(job=name, optimizer=slip)
        message = run(*flags, status=1)[1]
        assert "0.01 asked" in message and "paramo table alter" in message
        write(job=name)
        run(*flags)
    write(job=name, optimizer=slip)
    follow_advice(run(*flags, status=1)[1], address)
    run(*flags)


@pytest.mark.parametrize(
    "keys", [{"early_stopping": {"patience": 1}}, {"strategy": "hybrid"}]
)
def test_the_rate_may_be_altered_on_all_tables(cluster, address, name, keys):
    flags = ("--job=job.yaml", "--address", address)
    write(job=name, **keys)
    run(*flags)
    tables = [x for x in table_names(cluster) if x.startswith(f"{name}.")]
    assert {f"{name}.stopping", f"{name}.checkpoint"} & set(tables)
    for table in tables:
        alter = ["table", "alter", table, "--param=lr=0.02"]
        subprocess.run(
            [binary("paramo"), *alter, "--address", address], check=True
        )
    write(job=name, optimizer={"rule": "adagrad", "lr": 0.02}, **keys)
    assert "continuing the stored model" in run(*flags)[1]


def test_a_job_does_not_resume_without_its_tables(cluster, address, name):
    flags = ("--job=job.yaml", "--address", address)
    write(job=name, epochs=100_000)
    settings = Path("job.yaml").read_text()[:-1]
    Path("job.yaml").write_text(settings + ",\nseed: 1}")
    worker = start(*flags)
    next(line for line in worker.stderr if "after epoch" in line)
    worker.terminate()
    finish(worker, status=1)
    cluster.drop(f"{name}.key_rows")
    for _ in range(2):  # the first attempt has created nothing
        message = run(*flags, status=1)[1]
        assert f"its table {name}.key_rows is gone" in message
    Path("job.yaml").write_text(settings + ",\nseed: 2}")
    assert "`seed: 1}` there, `seed: 2}` asked" in run(*flags, status=1)[1]
    long_lines = f"\n# {'x' * 300}\n# {'y' * 300}"
    Path("job.yaml").write_text(Path("job.yaml").read_text() + long_lines)
    assert f"`paramo job delete {name}`" in run(*flags, status=1)[1]
    follow_advice(message, address)
    write(job=name, model={"dim": 3})
    assert "first step 0" in run(*flags)[1]


@pytest.mark.parametrize(
    "kind, table",
    [("deepfm", "key_rows"), ("logistic", "weight"), ("logistic", "bias")],
)
def test_a_model_that_has_lost_a_table_is_not_trained_or_published(
    cluster, address, name, kind, table
):
    flags = ("--job=job.yaml", "--address", address)
    write(job=name, model={"kind": kind})
    run(*flags)
    cluster.drop(f"{name}.{table}")
    cause = f"lacks its table(s) {name}.{table};"
    message = run(*flags, status=1)[1]
    assert cause in message
    command = ["model", "publish", name, f"--store={Path('store').absolute()}"]
    publish = spawn([binary("paramo"), *command, "--address", address], **PIPED)
    assert cause in finish(publish, status=1)[1]
    follow_advice(message, address)
    assert "continuing" not in run(*flags)[1]


def test_a_file_replaces_a_model_that_has_lost_a_table(cluster, address, name):
    flags = ("--job=job.yaml", "--address", address)
    write(job=name)
    run(*flags, "--save-weights=m.npz")
    cluster.drop(f"{name}.key_rows")
    assert "loading the saved model" in run(*flags, *SAVED)[1]


def test_prediction_warns_of_odd_numeric_columns(clicks):
    write()
    train()
    for price, warning in [
        (None, "all values in column `price` are missing"),
        (clicks.price * 100, "in column `price` are more than 4 standard"),
    ]:
        clicks.assign(price=price).to_csv("new.csv", index=False)
        assert warning in run("--predict=new.csv", *SAVED)[1]


def test_unseen_values_add_nothing_and_are_reported(
    clicks, cluster, address, name
):
    write(job=name)
    run("--job=job.yaml", "--address", address, "--save-weights=m.npz")
    new = clicks.assign(user=[f"u{i}" for i in clicks.index], ad=3, price=5)
    new.to_csv("new.csv", index=False)
    outputs = set()
    for flags in (SAVED, ("--address", address, "--model", name)):
        assert not run("--predict=train.csv", *flags)[1]
        out, err = run("--predict=new.csv", *flags)
        outputs |= set(out.split())
        assert "100.0 % of the values in column `user`" in err
        assert "(0.0 % in held-out data)" in err and "`u0` in row 1" in err
        assert "`ad`" not in err
    assert len(outputs) == 1
    rows = cluster.table(f"{name}.key_rows").scan()
    assert sum(len(batch.keys) for batch in rows) == 40 + 8 + 1

    write({"test_file": "new.csv"})
    assert "data.test_file: 100.0 %" in run("--job=job.yaml", "--reference")[1]


def test_ids_are_quoted(clicks):
    ids = ["007", "a,b", 'say "x"', "two\nlines", "", "é"]
    write({"id": "key"})
    train()
    clicks[:6].assign(key=ids).to_csv("new.csv", index=False)
    rows = list(csv.reader(io.StringIO(run("--predict=new.csv", *SAVED)[0])))
    assert [row[0] for row in rows] == ids
    scores = predict("train.csv", *SAVED, "--id=none")
    np.testing.assert_allclose([float(x[1]) for x in rows], scores[:6], 1e-5)


def write_overfitting_job(name, **keys):
    make_clicks(1000, 500).to_csv("train.csv", index=False)
    make_clicks(500, 500, seed=2).to_csv("test.csv", index=False)
    write(
        {"test_file": "test.csv"},
        {"l2": 0.01},
        job=name,
        workers=2,
        epochs=200,
        early_stopping={"patience": 2},
        **keys,
    )


@pytest.mark.leases_expire
@pytest.mark.parametrize(
    "keys", [{}, {"strategy": "hybrid"}, {"sync": "ssp:1"}], ids=str
)
def test_early_stopping_ends_the_job_for_all_workers(keys, address, name):
    write_overfitting_job(name, **keys)
    result = train()
    assert result["epochs"] == result["best_epoch"] + 2
    flags = ("--job=job.yaml", "--address", address, "--save-weights=c.npz")
    workers = [start(*flags), start(*flags)]
    try:
        log = "".join(finish(worker)[1] for worker in workers)
    finally:
        workers[1].kill()
    assert "stopping early" in log and "after epoch 200" not in log
    assert ("(the final model)" in log) == ("strategy" not in keys)
    np.testing.assert_allclose(
        predict("test.csv", "--load-weights=c.npz"),
        predict("test.csv", "--address", address, "--model", name),
        atol=1e-6,
    )


@pytest.mark.leases_expire
def test_early_stopping_survives_the_evaluating_worker(address, name):
    write_overfitting_job(name)
    command = [binary("paramo-worker"), "--job=job.yaml", "--address", address]
    logs = [Path("0.log"), Path("1.log")]
    with Processes() as processes:
        workers = [processes.start(command, log=log) for log in logs]

        def evaluated():
            return ["after epoch" in log.read_text() for log in logs]

        wait_until(lambda: any(evaluated()))
        victim = evaluated().index(True)
        workers[victim].kill()
        assert workers[1 - victim].wait(TIMEOUT) == 0
    text = "".join(log.read_text() for log in logs)
    assert "stopping early" in text and "after epoch 200" not in text


def test_a_snapshot_holds_the_schema(cluster, address, name):
    write(model={"kind": "logistic"}, job=name)
    run("--job=job.yaml", "--address", address)
    tables = [f"{name}.{part}" for part in ("weight", "bias", "schema")]
    store = Path("snapshots").absolute()
    cluster.snapshot(name, store, tables=tables)
    cluster.restore(name, store, prefix="copy.")
    flags = ("train.csv", "--address", address, "--model")
    np.testing.assert_array_equal(
        predict(*flags, f"copy.{name}"), predict(*flags, name)
    )


def test_a_model_that_lost_its_schema_is_refused(cluster, address, name):
    """Its keys would otherwise be taken for those of release 0.2.0."""
    flags = ("--job=job.yaml", "--address", address)
    write(job=name)
    run(*flags)
    scores = predict("train.csv", *flags)
    store, schema = Path("snapshots").absolute(), f"{name}.schema"
    cluster.snapshot(name, store, tables=[schema])
    cluster.drop(schema)
    for more in ((), ("--predict=train.csv",)):
        assert "has lost its schema" in run(*flags, *more, status=1)[1]
    cluster.restore(name, store)
    np.testing.assert_array_equal(predict("train.csv", *flags), scores)
    cluster.drop(schema)
    follow_advice(run(*flags, status=1)[1], address)
    run(*flags)


def test_a_model_of_release_0_2_0_keeps_its_scores(cluster, address, name):
    # Its keys are those of the values as written, such as `1.0` and `True`.
    model = SOURCE / "tests/compat/a2f3b90-model.npz"
    rows = [f"{i % 3 % 2},{i % 3}.0,{i % 2 == 0},{i}\n" for i in range(60)]
    Path("train.csv").write_text("y,user,ad,price\n" + "".join(rows))
    write(model={"kind": "logistic"}, job=name)
    saved = ("--load-weights", model)
    assert "--job" in run("--predict=train.csv", *saved, status=1)[1]
    scores = predict("train.csv", "--job=job.yaml", *saved)
    assert scores[:3] == pytest.approx([0.2137708, 0.5961229, 0.2039712])

    # The first run creates the tables, which then get the released rows.
    run("--job=job.yaml", "--address", address)
    run("--job=job.yaml", "--address", address, "--record-schema", status=1)
    for part in ("schema", "model"):  # that release had neither table
        cluster.drop(f"{name}.{part}")
    arrays = np.load(model)
    for part in ("weight", "bias"):
        table = cluster.table(f"{name}.{part}")
        table.delete(np.concatenate([batch.keys for batch in table.scan()]))
        table.assign(arrays[f"{part}_keys"], arrays[f"{part}_values"])
    remote = predict("train.csv", "--job=job.yaml", "--address", address)
    np.testing.assert_array_equal(remote, scores)

    flags = ("--job=job.yaml", "--address", address)
    for scaling in ("log", "standard"):  # the first is a slip
        write({"scaling": scaling}, {"kind": "logistic"}, job=name)
        run(*flags, "--record-schema")
    by_name = ("--address", address, "--model", name)
    np.testing.assert_array_equal(predict("train.csv", *by_name), scores)

    # Training on does not guess a schema.
    cluster.drop(f"{name}.schema")
    assert "has no schema" in run(*flags, "--save-weights=m.npz")[1]
    continued = np.load("m.npz")
    assert "schema" not in continued
    np.testing.assert_array_equal(
        continued["weight_keys"], arrays["weight_keys"]
    )
    assert "--job" in run("--predict=train.csv", *by_name, status=1)[1]
