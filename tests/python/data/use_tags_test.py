"""A key's uses live with its row (docs/adr/0030-daily-runs.md)."""

import os
import time

import numpy as np
import pandas as pd
import pytest
from support import snapshots, worker_runs
from support.fault_points import FaultPoints
from support.jobs import summary
from support.snapshots import cli, table_names
from support.waiting import wait_until
from support.worker_runs import JOB, finish, run, started, train

import paramo
from paramo.records import Records

pytestmark = pytest.mark.two_servers

SEED = int(os.environ.get("PARAMO_SEED", "110"))
SAVE, LOAD = "--save-weights=cluster.npz", "--load-weights=m.npz"
FAN = paramo.feature_key("user", "fan")
WIDE = 75  # columns of 1,000 values, which need two batches of 65,536 keys
DAY = 86400
BEST = {"early_stopping": {"patience": 1, "keep": "best"}, "epochs": 20}


@pytest.fixture(autouse=True)
def faults(tmp_path, monkeypatch, address):
    print("seed", SEED)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PARAMO_ADDRESS", address)
    with FaultPoints() as points:
        monkeypatch.setenv("PARAMO_FAULT_DIR", str(points.directory))
        yield points


def write_day(name, day, columns=0, note="", **keys):
    """Writes a job of 1,000 rows. On day 0, the user `fan` always clicks."""
    random = np.random.default_rng([SEED, day])
    users = ["fan"] * 200 + [f"u{i}" for i in random.integers(200, size=800)]
    rows = np.arange(1000)
    y = random.integers(2, size=1000) | ((rows < 200) & (day == 0))
    features = {"user": users} | {f"c{i}": rows for i in range(columns)}
    others = {"y": y, "id": rows + 1000 * day, "note": note}
    frame = pd.DataFrame(features | others).iloc[random.permutation(rows)]
    frame.to_csv("day.csv", index=False)
    data = {"format": "csv", "file": "day.csv", "id": "id"}
    keys = {"job": name, "model": {"kind": "logistic", "l2": 1}} | keys
    keys.setdefault("epochs", 1)
    if columns:  # a model that learns these labels is worse than a constant
        keys.setdefault("optimizer", {"rule": "adagrad", "lr": 0.001})
    worker_runs.write_job(data | {"categorical": list(features)}, **keys)


def uses(file):
    """Returns the uses in a file's training summary by key."""
    rest = np.load(file)["history"][16:].view(np.uint64)
    for _ in "files", "sample":
        rest = rest[1 + int(rest[0]) :]
    keys = rest[1 : 1 + 2 * int(rest[0])].view("u8,f4,f4")
    return {key: count for key, count, _ in keys.tolist()}


def delete_fan_from_file():
    arrays = dict(np.load("m.npz"))
    kept = arrays["weight_keys"] != np.uint64(FAN)
    assert not kept.all()
    rows = {x: arrays[x][kept] for x in arrays if x.startswith("weight_")}
    np.savez("m.npz", **arrays | rows)


def assert_like_reference():
    assert uses("cluster.npz") == uses("m.npz")
    np.testing.assert_allclose(
        np.load("cluster.npz")["weight_values"],
        np.load("m.npz")["weight_values"],
        atol=1e-5,
    )


def fan_has_row(table):
    return table.read([FAN]).state["count"][0] > 0


def age_fan(file):
    """Makes the row of `fan` two days old, and returns its time."""
    arrays = dict(np.load(file))
    is_fan = arrays["weight_keys"] == np.uint64(FAN)
    arrays["weight_last_use"][is_fan] -= np.uint64(2 * DAY)
    np.savez(file, **arrays)
    return arrays["weight_last_use"][is_fan][0]


def leave_out_fan():
    frame = pd.read_csv("day.csv")
    frame[frame.user != "fan"].to_csv("day.csv", index=False)


def kill_at(hold, local, name):
    with started(JOB, "--lease=2s") as worker:
        wait_until(lambda: hold.held or worker.poll() is not None)
        assert hold.held, worker.stderr.read()
        hold.kill()
        worker.wait()
    wait_until(lambda: summary(local.address, name)["live"] == 0)


@pytest.mark.parametrize("during_run", [False, True])
def test_an_erased_key_returns_as_a_new_one(
    during_run, local, cluster, name, faults
):
    def erase():
        cli(local, "table", "erase", f"{name}.weight", f"--key={FAN}")

    write_day(name, 0)
    run(JOB, "--save-weights=m.npz")
    assert uses("m.npz")[FAN] > 150
    write_day(name, 1)
    if not during_run:
        erase()
    with (
        faults.hold("worker.pull.before") as hold,
        started(JOB, SAVE) as worker,
    ):
        hold.wait()
        if during_run:
            erase()
        hold.release()
        finish(worker)
    delete_fan_from_file()
    train(LOAD)
    assert_like_reference()
    assert uses("cluster.npz")[FAN] <= 200
    assert f"{name}.use_lists" not in table_names(cluster)


@pytest.mark.parametrize("limit", [{"expire_after": "16s"}, {"max_rows": 64}])
def test_a_limit_of_the_job_file_ends_an_old_history(limit, cluster, name):
    write_day(name, 0)
    run(JOB, "--save-weights=m.npz")
    age_fan("m.npz")
    write_day(name, 1, tables=limit)
    leave_out_fan()
    assert ("have expired" in run(JOB, LOAD)[1]) == ("expire_after" in limit)
    wait_until(lambda: not fan_has_row(cluster.table(f"{name}.weight")))
    write_day(name, 2, tables={"max_rows": 0, "expire_after": "0s"})
    run(JOB, SAVE)
    assert 150 < uses("cluster.npz")[FAN] <= 200


def test_files_keep_the_ages_of_rows(name):
    began = int(time.time())
    write_day(name, 0)
    run(JOB, "--save-weights=m.npz")
    old = age_fan("m.npz")
    write_day(name, 1)
    leave_out_fan()
    run(JOB, LOAD, SAVE)
    train(LOAD)
    for arrays in map(np.load, ("cluster.npz", "m.npz")):
        times = arrays["weight_last_use"]
        assert times[times < began - DAY].tolist() == [old]
    write_day(name, 2)
    train(LOAD)
    arrays = dict(np.load("m.npz"))
    assert arrays["weight_last_use"].min() > old
    np.savez("m.npz", **arrays | {"weight_last_use": times[:5]})
    assert "weight_last_use" in train(LOAD, status=1)


def test_a_short_run_does_not_save_an_expired_row_again(name):
    model = {"kind": "deepfm", "dim": 2, "hidden": [2], "l2": 1}
    write_day(name, 0, model=model)
    run(JOB, "--save-weights=m.npz")
    age_fan("m.npz")
    write_day(name, 1, model=model, tables={"expire_after": "24h"})
    leave_out_fan()
    train(LOAD)
    expected = dict(np.load("m.npz"))
    log = run(JOB, LOAD, SAVE)[1]
    assert "learns nothing" in log
    assert f"1 of the {len(expected['weight_keys'])} saved rows" in log
    saved = np.load("cluster.npz")
    kept = expected["weight_keys"] != np.uint64(FAN)
    for part in "keys", "values", "slots", "last_use":
        np.testing.assert_equal(
            saved[f"weight_{part}"], expected[f"weight_{part}"][kept]
        )


def test_a_key_that_is_not_admitted_gets_no_history(name):
    model = {"kind": "deepfm", "hidden": [4], "l2": 1}
    write_day(name, 0, columns=1, model=model, tables={"admit_after": 3})
    assert "ignores admit_after" in train()
    run(JOB, SAVE)
    keys = np.load("cluster.npz")["weight_keys"].tolist()
    assert FAN in keys and len(keys) < 200
    assert list(uses("cluster.npz")) == keys
    np.testing.assert_allclose(
        worker_runs.predict("day.csv", "--model", name),
        worker_runs.predict("day.csv", "--load-weights=cluster.npz"),
        atol=1e-6,
    )
    write_day(name, 1, columns=1, model=model)  # the tables keep the limit
    run(JOB, SAVE)
    assert len(uses("cluster.npz")) <= 201


@pytest.mark.parametrize(
    "keys",
    [
        {"early_stopping": {"patience": 1, "keep": "best"}, "epochs": 6},
        {"strategy": "hybrid", "model": {"kind": "deepfm", "l2": 1}},
        {"sync": "async"},
    ],
)
def test_shares_add_up_their_uses(keys, name):
    for day in range(2):
        write_day(name, day, note="x" * 1100, workers=2, **keys)
        train(*[LOAD] * day)
        with started(JOB) as peer:
            assert "in shares" in run(JOB, SAVE)[1]
            finish(peer)
    assert uses("cluster.npz") == uses("m.npz")


def test_a_delta_snapshot_forgets_a_recreated_row(cluster, name, tmp_path):
    write_day(name, 0)
    run(JOB, "--save-weights=m.npz")
    cluster.snapshot("first", tmp_path / "store", models=[name])
    table = cluster.table(f"{name}.weight")
    table.delete([FAN])
    table.assign([FAN], [[0]])
    cluster.snapshot("second", tmp_path / "store", models=[name])
    cluster.models.delete(name)
    cluster.restore("second", tmp_path / "store")
    write_day(name, 1)
    run(JOB, SAVE)
    delete_fan_from_file()
    train(LOAD)
    assert_like_reference()


@pytest.mark.leases_expire
@pytest.mark.parametrize(
    "point, resumes",
    [("frozen", True), ("committed", True), ("committed", False)],
)
def test_a_killed_run_counts_once(point, resumes, local, name, faults):
    write_day(name, 0, WIDE)
    run(JOB, "--lease=1m", "--save-weights=m.npz")
    write_day(name, 1, WIDE)
    train(LOAD)
    with faults.hold(f"worker.uses.{point}") as hold:
        kill_at(hold, local, name)
    if not resumes:
        write_day(name, 2, WIDE)
        train(LOAD)
    run(JOB, SAVE)
    assert uses("cluster.npz") == uses("m.npz")


@pytest.mark.leases_expire
def test_a_peer_completes_a_commit(name, faults):
    write_day(name, 0, WIDE)
    train()
    write_day(name, 1, WIDE, workers=2)
    flags = JOB, "--lease=2s", LOAD, SAVE
    with (
        faults.hold("worker.uses.committed") as hold,
        started(*flags) as first,
        started(*flags) as second,
    ):
        survivor = second if hold.kill() == first.pid else first
        hold.release()
        finish(survivor)
    train(LOAD)
    assert uses("cluster.npz") == uses("m.npz")


@pytest.mark.leases_expire
def test_a_killed_migration_is_repeated(local, cluster, name, faults):
    write_day(name, 0, WIDE)
    run(JOB, "--lease=1m", "--save-weights=m.npz")
    # Release 0.7.0 stores no tags, and a file's summary as its record.
    table = cluster.table(f"{name}.weight")
    for batch in table.scan(state=True):
        table.assign(*batch)
    records = Records(cluster, f"{name}.model")
    history = np.load("m.npz")["history"].tobytes()
    records.commit({"worker/final-history": history})
    table.delete([FAN])
    delete_fan_from_file()

    write_day(name, 1, WIDE)
    with faults.hold("worker.uses.stored") as hold:
        kill_at(hold, local, name)
    assert not fan_has_row(table)
    run(JOB, SAVE)
    train(LOAD)
    assert uses("cluster.npz") == uses("m.npz")
    assert max(x.size for x in records.list().values()) < 10_000


def write_overfitting_day(name, **keys):
    """In the test file, the users who never click always do, so the first epoch
    is the best. With both labels, the run would be worse than a constant.
    The rows have new ids, because a trained id is not evaluated."""
    frame = pd.read_csv("day.csv")
    frame = frame[frame.groupby("user").y.transform("max") == 0]
    frame.assign(y=1, id=frame.id + 10**6).to_csv("test.csv", index=False)
    data = {"format": "csv", "file": "day.csv", "test_file": "test.csv"}
    worker_runs.write_job(data | {"id": "id"}, job=name, **BEST | keys)


def advance_to_best_copy(hold, cluster, name):
    """Lets the worker push until it has copied the model."""
    hold.wait()
    while f"{name}.best1.weight" not in table_names(cluster):
        hold.allow()
        hold.wait()


@pytest.mark.parametrize("is_trained", [False, True])
def test_the_best_epoch_lacks_an_erased_row(
    is_trained, local, cluster, name, faults
):
    write_day(name, 0, model={"kind": "logistic"}, epochs=4)
    run(JOB)
    table = cluster.table(f"{name}.weight")
    if not is_trained:
        leave_out_fan()
    write_overfitting_day(name)
    with faults.hold("worker.push.before") as hold, started(JOB) as worker:
        advance_to_best_copy(hold, cluster, name)
        best = snapshots.contents(table)
        cli(local, "table", "erase", table.name, f"--key={FAN}")
        hold.release()
        assert "keeping the model of epoch 1" in finish(worker)[1]
    assert fan_has_row(table) == is_trained
    final = snapshots.contents(table)
    for row in *best.values(), *final.values():
        del row[1]  # the count of updates
    assert [key for key in best if final.get(key) != best[key]] == [FAN]


@pytest.mark.parametrize("admit_after", [0, 3])
def test_a_row_is_erased_while_it_is_reverted(
    admit_after, cluster, name, faults
):
    write_day(name, 0)
    write_overfitting_day(name, tables={"admit_after": admit_after})
    with faults.hold("worker.best.reverting") as hold, started(JOB) as worker:
        hold.wait()
        best = snapshots.contents(cluster.table(f"{name}.best1.weight"))
        table = cluster.table(f"{name}.weight")
        table.delete([FAN])
        hold.release()
        finish(worker)
    assert best.keys() ^ snapshots.contents(table).keys() == {FAN}


@pytest.mark.leases_expire
def test_the_tables_of_an_abandoned_job(local, cluster, name, faults):
    def erase():
        done = snapshots.run(local, "table", "erase", f"{name}.weight")
        assert done.returncode == 0
        return done.stderr

    write_day(name, 0)
    write_overfitting_day(
        name,
        model={"kind": "logistic", "l2": 1},
        tables={"expire_after": "1h", "max_rows": 10_000},
    )
    with faults.hold("worker.best.reverting") as hold:
        kill_at(hold, local, name)
    cli(local, "job", "delete", name)
    # The model would lose the rows that its copy has dropped.
    (copy,) = cli(local, "table", "describe", f"{name}.best1.weight")
    assert (copy["max_rows"], copy["expire_after"]) == (0, "never")
    warnings = erase()
    assert f"{name}.use_lists" in warnings
    assert f"{name}.best1.weight" in warnings
    write_day(name, 1, model={"kind": "logistic"})
    run(JOB)
    assert "unfinished job" not in erase()


def test_an_erasure_that_misses_a_row_gives_advice(local, cluster, name):
    def erase(table, key):
        table = f"{name}.{table}"
        return snapshots.run(local, "table", "erase", table, f"--key={key}")

    deepfm = {"kind": "deepfm", "dim": 2, "hidden": [2]}
    write_day(name, 0, model=deepfm, tables={"storage": "bf16"})  # two tables
    run(JOB)
    refused = erase("weight", 42)
    assert refused.returncode != 0 and "--column" in refused.stderr
    for table in "weight", "embedding":  # the second is a repetition
        done = erase(table, FAN)
        assert done.returncode == 0
        # The models of the earlier tests have the same key, and are named.
        for line in done.stderr.splitlines():
            assert "of another model" in line and f" {name}." not in line
        assert not fan_has_row(cluster.table(f"{name}.embedding"))


def test_a_version_with_expiry_warns_of_its_figures(local, name, tmp_path):
    write_day(name, 0, tables={"expire_after": "1h"})
    run(JOB)
    store = f"--store={tmp_path}/store"
    done = snapshots.run(local, "model", "publish", name, store)
    assert done.returncode == 0 and "have expired since" in done.stderr


def test_a_copy_of_an_unfinished_commit_warns(cluster, name):
    write_day(name, 0)
    run(JOB)
    assert "model.l2:" not in run(JOB)[1]  # has no new data to commit
    # A worker of release 0.9.0 has this record while it sets the tags.
    Records(cluster, f"{name}.model").commit({"worker/committing": b"1"})
    cluster.models.copy(name, f"{name}-copy")
    write_day(f"{name}-copy", 1)
    assert "lack that job's uses" in run(JOB)[1]


def test_lost_tags_are_reported(cluster, name):
    write_day(name, 0)
    run(JOB)
    table = cluster.table(f"{name}.weight")
    for batch in table.scan(state=True):  # as in an import
        table.assign(*batch)
    write_day(name, 1)
    assert "have lost their counts of uses" in run(JOB)[1]


def test_a_dropped_record_of_earlier_runs_is_reported(cluster, name):
    write_day(name, 0)
    assert "model.l2:" not in run(JOB)[1]
    cluster.drop(f"{name}.model")
    write_day(name, 1)
    assert "has no record of its earlier runs" in run(JOB)[1]


def test_a_run_without_l2_ends_the_history(name):
    for day, l2 in enumerate([1, 0, 1]):
        write_day(name, day, model={"kind": "logistic", "l2": l2})
        if day > 0:
            leave_out_fan()
        train(*[LOAD] * (day > 0))
        run(JOB, SAVE)
    assert_like_reference()
