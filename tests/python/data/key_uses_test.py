"""A job with l2 tags its rows while it trains (docs/adr/0030-daily-runs.md)."""

import contextlib
import json
import random
import shutil
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from data import use_tags_test as use_tags
from data.use_tags_test import (
    FAN,
    LOAD,
    SAVE,
    SEED,
    assert_like_reference,
    delete_fan_from_file,
    kill_at,
    uses,
)
from support.snapshots import cli, table_names
from support.worker_runs import JOB, finish, run, started, train

from paramo.records import Records

faults = use_tags.faults

NOTE = "x" * 1100  # makes a day large enough for shares


def write_day(name, day, columns=1, batch=12, **keys):
    """Writes a job whose tags are written several times during an epoch."""
    use_tags.write_day(name, day, columns, **keys)
    job = json.loads(Path("job.yaml").read_text())
    job["data"] |= {"global_batch": batch, "batches_per_data_shard": 2}
    Path("job.yaml").write_text(json.dumps(job))


def evaluate_one_class():
    """Hundreds of copies of a column overfit, but no constant is compared."""
    frame = pd.read_csv("day.csv", nrows=50)
    frame[frame.y == 0].to_csv("test.csv", index=False)
    job = json.loads(Path("job.yaml").read_text())
    job["data"]["test_file"] = "test.csv"
    Path("job.yaml").write_text(json.dumps(job))


def train_first_day(name, **keys):
    write_day(name, 0, **keys)
    run(JOB, "--lease=1m", "--save-weights=m.npz")


def kill_at_point(faults, point, local, name):
    with faults.hold(f"worker.uses.{point}") as hold:
        kill_at(hold, local, name)


@pytest.mark.parametrize("sync", ["bsp", "async"])
def test_an_undisturbed_job_leaves_no_tag_for_its_end(sync, name):
    for day in range(2):
        write_day(name, day, sync=sync, epochs=day + 1)
        train(*[LOAD] * day)
        log = run(JOB, SAVE, "--log-level=debug")[1]
        assert "storing the keys' uses for model.l2: 0 batches" in log
        assert_like_reference()


def test_three_shares_with_several_parts_train_like_one_process(name):
    for day in range(2):
        write_day(
            name,
            day,
            columns=600,
            batch=60,
            workers=3,
        )
        evaluate_one_class()
        train(*[LOAD] * day)
        with contextlib.ExitStack() as stack:
            peers = [stack.enter_context(started(JOB)) for _ in range(2)]
            assert "in shares" in run(JOB, SAVE)[1]
            for peer in peers:
                finish(peer)
    assert len(uses("m.npz")) > 2**19
    assert_like_reference()


@pytest.mark.leases_expire
@pytest.mark.parametrize("point", ["counted", "frozen", "tagged"])
def test_a_peer_replaces_a_killed_worker(point, name, faults):
    write_day(name, 0, note=NOTE)
    train()
    write_day(name, 1, note=NOTE, workers=2)
    flags = JOB, "--lease=2s", LOAD, SAVE
    with (
        faults.hold(f"worker.uses.{point}") as hold,
        started(*flags) as first,
        started(*flags) as second,
    ):
        survivor = second if hold.kill() == first.pid else first
        hold.release()
        assert "in shares" in finish(survivor)[1]
    train(LOAD)
    assert uses("cluster.npz") == uses("m.npz")


@pytest.mark.leases_expire
def test_only_finished_days_count_in_any_sequence(local, cluster, name, faults):
    draw = random.Random(SEED)
    actions = ["restart", "abandon", "kill the undo", "erase"]
    draw.shuffle(actions)
    train_first_day(name)
    for day, action in enumerate(actions, 1):
        print(action)
        if action in ("abandon", "kill the undo"):
            write_day(name, draw.choice([day, 100 + day]))
            kill_at_point(faults, "tagged", local, name)
            cli(local, "job", "delete", name)
        write_day(name, day)
        if action == "erase":
            cli(local, "table", "erase", f"{name}.weight", f"--key={FAN}")
            delete_fan_from_file()
        elif action == "restart":
            kill_at_point(faults, "tagged", local, name)
        elif action == "kill the undo":  # which precedes the new job
            with faults.hold("worker.uses.undone") as hold, started(JOB):
                hold.kill()
        assert "model.l2:" not in run(JOB, SAVE)[1]
        train(LOAD)
        assert uses("cluster.npz") == uses("m.npz")
        assert f"{name}.use_lists" not in table_names(cluster)


@pytest.mark.leases_expire
def test_an_abandoned_run_on_all_data_keeps_the_history(local, name, faults):
    train_first_day(name)
    shutil.move("day.csv", "day0.csv")
    write_day(name, 1)
    job = Path("job.yaml").read_text()
    Path("job.yaml").write_text(job.replace("day.csv", "day*.csv"))
    kill_at_point(faults, "tagged", local, name)
    cli(local, "job", "delete", name)
    write_day(name, 2)
    run(JOB, SAVE)
    train(LOAD)
    assert uses("cluster.npz") == uses("m.npz")


def test_a_key_that_is_erased_after_its_tag_starts_anew(local, name, faults):
    train_first_day(name)
    write_day(name, 1)
    with (
        faults.hold("worker.uses.tagged") as hold,
        started(JOB, SAVE) as worker,
    ):
        hold.wait()
        cli(local, "table", "erase", f"{name}.weight", f"--key={FAN}")
        hold.release()
        finish(worker)
    delete_fan_from_file()
    train(LOAD)
    assert uses("cluster.npz")[FAN] == uses("m.npz")[FAN]


def test_the_file_of_a_stopped_job_lacks_its_uses(local, name, faults):
    train_first_day(name)
    write_day(name, 1)
    with (
        faults.hold("worker.uses.tagged") as hold,
        started(JOB, SAVE) as worker,
    ):
        hold.wait()
        cli(local, "job", "stop", name)
        hold.release()
        finish(worker)
    assert uses("cluster.npz") == uses("m.npz")


def test_a_copy_of_a_model_in_training_warns(cluster, name, faults):
    train_first_day(name)
    write_day(name, 1)
    with faults.hold("worker.uses.tagged") as hold, started(JOB) as worker:
        hold.wait()
        cluster.models.copy(name, f"{name}-copy")
        hold.release()
        assert "model.l2:" not in finish(worker)[1]
    write_day(f"{name}-copy", 2)
    assert "keep its uses" in run(JOB)[1]
    write_day(f"{name}-copy", 3)
    assert "model.l2:" not in run(JOB)[1]


@pytest.mark.leases_expire
def test_lists_that_lost_rows_name_the_remedy(local, cluster, name, faults):
    write_day(name, 0)
    kill_at_point(faults, "frozen", local, name)
    lists = cluster.table(f"{name}.use_lists")
    for keys, rows, _ in lists.scan():
        lists.delete(keys[rows[:, -1] > 0])  # the full rows of the counts
    log = run(JOB, status=1)[1]
    assert f"`paramo table drop {lists.name}`" in log
    cluster.drop(lists.name)
    run(JOB, SAVE)
    train()
    assert_like_reference()


@pytest.mark.leases_expire
def test_a_job_ignores_the_lists_of_another_job(local, cluster, name, faults):
    train_first_day(name)
    write_day(name, 100)
    with faults.hold("worker.pull.before") as hold:
        kill_at(hold, local, name)
    cli(local, "job", "delete", name)
    lists = cluster.table(f"{name}.use_lists")
    left_over = list(lists.scan())
    write_day(name, 1)
    kill_at_point(faults, "counted", local, name)
    cluster.drop(lists.name)
    lists = cluster.table(lists.name, dim=1024, seed=0x6C69737473)
    for keys, rows, _ in left_over:
        lists.assign(keys, rows)
    run(JOB, SAVE)
    train(LOAD)
    assert_like_reference()


def test_a_stop_while_counting_leaves_no_lists(cluster, name, faults):
    write_day(name, 0)
    with faults.hold("worker.uses.counted") as hold, started(JOB) as worker:
        hold.wait()
        worker.terminate()
        hold.release()
        assert "was deleted" in finish(worker, 1)[1]
    assert f"{name}.use_lists" not in table_names(cluster)


def store_uses_as_release_9(cluster, name):
    """Replaces the lists of an unfinished job, whose result is in m.npz."""
    before = np.load("before.npz")
    weights = dict(
        zip(
            before["weight_keys"].tolist(),
            before["weight_values"].ravel().tolist(),
            strict=True,
        )
    )
    earlier = uses("before.npz")
    rows = {
        key: [
            count - earlier.get(key, 0),
            earlier.get(key, 0),
            weights.get(key, 0),
        ]
        for key, count in uses("m.npz").items()
        if count != earlier.get(key)
    }
    table = cluster.table(f"{name}.uses", dim=3, seed=0x75736573)
    table.assign(list(rows), list(rows.values()))
    cluster.drop(f"{name}.use_lists")
    Records(cluster, f"{name}.model").commit({"worker/tagging": None})


@pytest.mark.leases_expire
@pytest.mark.parametrize(
    "was_ending, killed_at",
    [(False, None), (False, "frozen"), (False, "tagged"), (True, None)],
)
def test_an_unfinished_job_of_release_9_continues(
    was_ending, killed_at, local, cluster, name, faults
):
    train_first_day(name, batch=100)
    shutil.copy("m.npz", "before.npz")
    write_day(name, 1, batch=100)
    train(LOAD)
    with faults.hold("worker.push.before", allowed=5) as hold:
        kill_at(hold, local, name)  # before it has written any tag
    store_uses_as_release_9(cluster, name)
    if was_ending:
        final = np.load("m.npz")["history"].tobytes()
        final = final[: -8 - 16 * len(uses("m.npz"))]
        changes = {"worker/final-history": final, "worker/committing": b"1"}
        Records(cluster, f"{name}.model").commit(changes)
    if killed_at:  # during the conversion, or after it
        kill_at_point(faults, killed_at, local, name)
        has_table = f"{name}.uses" in table_names(cluster)
        assert has_table == (killed_at == "frozen")
    assert "model.l2:" not in run(JOB, SAVE)[1]
    if was_ending:
        saved, expected = uses("cluster.npz"), uses("m.npz")
        assert saved == {key: expected[key] for key in saved} != {}
    elif killed_at == "tagged":  # during a step, whose push may be partial
        assert uses("cluster.npz") == uses("m.npz")
    else:
        assert_like_reference()
    assert f"{name}.uses" not in table_names(cluster)
