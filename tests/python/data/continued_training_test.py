"""paramo-worker continues, keeps and saves models (docs/train/data.md)."""

import json
import re
import shutil

import numpy as np
import pandas as pd
import pytest
from support import worker_runs
from support.combinations import covering
from support.quotas import await_refusal
from support.snapshots import cli, table_names
from support.worker_runs import JOB, finish, predict, run, started, train

import paramo

LOAD = "--load-weights=m.npz"
DEEP = {"kind": "deepfm", "hidden": [4]}
PRICE = {"numeric": "price", "scaling": "standard"}


def write_job(data, **keys):
    worker_runs.write_job({"format": "csv"} | data, **keys)


@pytest.fixture(autouse=True)
def days(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    random = np.random.default_rng(1)
    for day, name in enumerate("abc"):
        user = random.integers(300, size=1000) + 50 * day
        price = random.normal(size=1000)
        y = random.logistic(size=1000) < price
        frame = pd.DataFrame({"y": y, "user": user, "price": price, "w": 1})
        frame.to_csv(name, index=False)


@pytest.mark.parametrize(
    "rule", ["sgd", "rowwise_adagrad", "adam", "ftrl", "partial_rowwise_adam"]
)
def test_a_file_continues_as_if_training_had_not_ended(rule, address, name):
    data = PRICE | {"file": "a", "partition": "contiguous"}
    keys = {"job": name, "model": DEEP, "optimizer": {"rule": rule, "lr": 0.05}}
    write_job(data, epochs=3, **keys)
    train()
    expected = predict("b")
    write_job(data, epochs=1, **keys)
    train()
    run(JOB, "--address", address, LOAD, "--save-weights=m.safetensors")
    train("--load-weights=m.safetensors")
    np.testing.assert_allclose(predict("b"), expected, atol=1e-5)


def test_a_refused_load_is_not_continued(local, cluster, address, name):
    write_job({"file": "a"}, job=name)
    train()
    flags = JOB, "--address", address
    run(*flags, "--save-weights=old.npz")
    write_job({"file": "c"}, job=name)
    train(LOAD)  # the file has keys that the cluster lacks
    cli(local, "quota", "set", f"{name}.", "--bytes=1000")
    await_refusal(cluster.table(f"{name}.weight"))
    assert "quota" in run(*flags, LOAD, status=1)[1]
    cli(local, "quota", "remove", f"{name}.")
    with pytest.raises(paramo.NotFound):  # the failed start has deleted it
        cluster.delete_job(name)
    assert "is incomplete" in run(*flags, status=1)[1]
    run(*flags, LOAD)
    run(*flags)


def test_another_rule_starts_from_the_saved_weights():
    write_job({"file": "a"})
    train()
    before = predict("a")
    write_job({"file": "b"}, optimizer={"rule": "ftrl", "lr": 0.0001})
    assert "no state of the rule ftrl" in train(LOAD)
    np.testing.assert_allclose(predict("a"), before, atol=1e-3)


def test_a_file_replaces_only_a_model_that_is_saved(address, name):
    flags = (JOB, "--address", address)
    write_job({"file": "a"})
    train()
    write_job({"file": "c"}, job=name)
    run(*flags)
    assert "would replace model" in run(*flags, LOAD, status=1)[1]
    run(*flags, "--save-weights=other.npz")
    write_job({"file": "b"}, job=name)
    for _ in range(2):
        run(*flags, LOAD)
    train(LOAD)
    np.testing.assert_allclose(predict("c", *flags), predict("c"), atol=1e-6)


@pytest.mark.parametrize("strategy", ["ps", "hybrid"])
def test_the_model_is_copied_published_and_rolled_back(
    strategy, cluster, name, tmp_path
):
    def write(file, model, **keys):
        keys |= {"model": DEEP | {"l2": 3}, "strategy": strategy}
        write_job(PRICE | {"file": file}, job=model, **keys)

    def scores(model, file=None):
        if file:
            write(file, model)
            run(JOB, address)
        return predict("c", address, "--model", model).tolist()

    address, models = f"--address={cluster.address}", cluster.models
    first = scores(name, "a")
    models.copy(name, f"{name}-copy")
    models.publish(name, store=str(tmp_path / "store"))
    second = scores(name, "b")
    assert second != first
    models.publish(name)
    versions = models.versions(name)
    versions.promote(1)
    versions.promote(2)
    versions.rollback("production")
    models.branch(name, "production", f"{name}-branch")

    write("c", name, epochs=100_000)
    with started(JOB, address) as worker:
        next(line for line in worker.stderr if "after epoch" in line)
        with pytest.raises(paramo.ParamoError, match="worker"):
            models.resume(name, "production")
        worker.terminate()
        finish(worker, status=1)
    models.resume(name, "production")
    for model in (f"{name}-copy", f"{name}-branch", name):
        assert scores(model) == first
        assert scores(model, "b") == second
        models.delete(model)
    assert not [t for t in table_names(cluster) if re.match(rf"{name}\b", t)]


@covering(strategy=["ps", "hybrid"], epochs=[3, 50])
def test_every_worker_saves_the_best_epoch(strategy, epochs, cluster, name):
    def loss(*model):
        scores = predict("b", *model)
        return -np.log(np.where(pd.read_csv("b").y, scores, 1 - scores)).mean()

    def losses(log):
        return list(map(float, re.findall(r"held_out_log_loss (\S+)", log)))

    data = PRICE | {"file": "a", "test_file": "b"}
    keys = {"job": name, "workers": 2, "strategy": strategy, "epochs": epochs}
    keys["model"] = DEEP
    write_job(data, early_stopping={"patience": 3, "keep": "last"}, **keys)
    seen = losses(train())
    assert loss() == pytest.approx(seen[-1], abs=1e-3)
    assert min(seen) < seen[-1] - 0.01
    write_job(data, early_stopping={"patience": 3}, **keys)
    train()
    assert loss() == pytest.approx(min(seen), abs=1e-3)

    flags = (JOB, "--address", cluster.address)
    with started(*flags, "--save-weights=0.npz") as peer:
        seen = losses(run(*flags, "--save-weights=1.npz")[1] + finish(peer)[1])
    for model in (flags, ["--load-weights=0.npz"], ["--load-weights=1.npz"]):
        assert loss(*model) == pytest.approx(min(seen), abs=1e-3)
    assert not [t for t in table_names(cluster) if f"{name}.best" in t]


@pytest.mark.parametrize("sync", ["async", "ssp:20"])
def test_the_kept_model_is_the_evaluated_model(sync, address, name):
    """The peer trains on during an evaluation, or is still in the last epoch
    with keys that have no rows yet."""
    frame = pd.read_csv("a").assign(user=range(1000))
    frame.to_csv("a", index=False)
    # Epoch 1 is the best. With both labels, it would be worse than a constant.
    frame[~frame.y].assign(y=True).to_csv("b", index=False)
    data = {"file": "a", "test_file": "b", "partition": "contiguous"}
    data |= {"global_batch": 20, "batches_per_data_shard": 30}
    keys = {"job": name, "workers": 2, "sync": sync, "model": DEEP}
    write_job(data, epochs=4, early_stopping={"patience": 1}, **keys)
    flags = JOB, "--address", address
    with started(*flags) as peer:
        log = run(*flags)[1] + finish(peer)[1]
    *seen, final = map(float, re.findall(r"held_out_log_loss (\S+)", log))

    assert final == min([*seen, final])
    assert "keeping the model" not in log or final in seen


def test_odd_days_give_warnings():
    data = PRICE | {"weight": "w"}
    write_job(data | {"file": "a"})
    train()
    shutil.copy("m.npz", "first.npz")
    frame = pd.read_csv("b")
    for changed, more, warning in [
        (frame, {}, None),
        (frame.assign(price=frame.price * 100), {}, "`price` has moved far"),
        (frame.assign(price=frame.price + 9), {}, "`price` has moved far"),
        (frame.assign(w=0), {}, "all weights in column `w` are zero"),
        (pd.read_csv("a").assign(w=0), {}, "`w` are zero"),
        (frame.assign(price=np.nan), {}, "values of column `price` are miss"),
        (frame.assign(y=True), {}, "has no AUC"),
        (frame[:2], {}, "has no AUC"),
    ]:
        changed.to_csv("today", index=False)
        write_job(data | {"file": "today"} | more)
        log = train("--load-weights=first.npz")
        assert re.search(warning, log) if warning else "\nW" not in log
    frame.to_csv("today", index=False)
    write_job(data | {"file": "today", "test_file": ["c", "a"]})
    log = train("--load-weights=first.npz", status=1)
    assert "an earlier run trained on the test file a" in log
    write_job(data | {"file": "today", "test_file": ["c", "b"]})
    log = train("--load-weights=first.npz", status=1)
    assert "the test file b has the same rows as today" in log
    write_job({"file": "a"}, optimizer={"rule": "ftrl", "lr": 0.1, "l1": 9})
    assert "held-out data uses are zero" in train()


def test_a_file_that_does_not_fit_is_refused():
    write_job({"file": "a"})
    train()
    arrays = dict(np.load("m.npz"))
    schema = json.loads(arrays["schema"].tobytes()) | {"reading_version": 5}
    later = np.frombuffer(json.dumps(schema).encode(), np.uint8)
    for change, message in [
        ({"history": arrays["history"][:-3]}, "summary is damaged"),
        ({"weight_slots": arrays["weight_slots"][1:]}, "optimizer state"),
        ({"bias_keys": arrays["bias_keys"] + 1}, "does not match"),
        ({"schema": later}, "later release"),
    ]:
        np.savez("bad.npz", **arrays | change)
        assert message in train("--load-weights=bad.npz", status=1)
    write_job({"file": "a", "numeric": "price"})
    assert "to add columns, set" in train(LOAD, status=1)
    np.testing.assert_equal(dict(np.load("m.npz")), arrays)
