"""Assign, delete, read, scan, the row lifecycle and learning-rate scales."""

import subprocess
import time

import numpy as np
import pytest
from support.jobs import run_workers
from support.waiting import wait_until
from numpy.testing import assert_array_equal
from support.storage_cluster import StorageCluster

import paramo
from paramo.local import binary

RULES = paramo.Rule.__subclasses__()


def noise(*shape, seed=0):
    return np.random.default_rng(seed).standard_normal(shape, np.float32)


def keys_in(table, **options):
    return sorted(key for batch in table.scan(**options)
                  for key in batch.keys.tolist())


@pytest.mark.parametrize("rule", RULES)
def test_a_copied_table_trains_identically(cluster, name, rule):
    source = cluster.table(name, dim=5, rule=rule(), init=paramo.Normal(1))
    copy = cluster.table(f"{name}-copy", dim=5, rule=rule(), codec="int8")
    keys = [2**64 - 1, *range(99)]
    for seed in range(3):
        source.push(keys, noise(100, 5, seed=seed))
    for batch in source.scan(state=True, batch_rows=7):
        assert 1 <= len(batch.keys) <= 7
        copy.assign(*batch)
    np.testing.assert_equal(copy.read(keys), source.read(keys))
    for table in source, copy:
        table.push(keys, noise(100, 5), codec="f32")
    assert_array_equal(copy.read(keys).values, source.pull(keys))


@pytest.mark.parametrize("rule", RULES)
def test_copied_tensors_train_identically(cluster, name, rule):
    grads = {"w": noise(70, 130), "b": noise(1)}  # w ends in a partial block
    source = cluster.dense(name, grads, rule=rule())
    copy = cluster.dense(f"{name}-copy", grads, rule=rule())
    source.push(grads)
    copy.assign(*source.read())
    np.testing.assert_equal(copy.read(), source.read())
    for dense in source, copy:
        dense.push(grads)
    np.testing.assert_equal(copy.pull(), source.pull())


def test_each_rule_of_the_cli_has_a_class_with_its_defaults(
        cluster, address, name):
    def create(rule):
        return subprocess.run(
            [binary("paramo"), "table", "create", f"{name}-{rule}", "--dim=1",
             f"--rule={rule}", f"--address={address}"],
            capture_output=True, text=True)

    offered = create("none").stderr.partition("one of ")[2].strip().split(", ")
    classes = {x.name: x for x in RULES if x is not paramo.UncorrectedAdam}
    assert sorted(offered) == sorted(classes)
    for rule in offered:
        create(rule).check_returncode()
        # Opening a table fails if a parameter differs.
        cluster.table(f"{name}-{rule}", dim=1, rule=classes[rule]())
        with pytest.raises(paramo.ParamoError, match="lr"):
            cluster.table(f"{name}-{rule}", dim=1, rule=classes[rule](lr=7))


def test_assign_keeps_the_state_that_it_is_not_given(cluster, name):
    table = cluster.table(name, dim=1, rule=paramo.Adam(beta1=.5, beta2=.75))
    table.push([1], [[8]])
    table.assign([2, 1], [[-0.0], [1e-42]])
    _, values, state = table.read([1, 2, 1, 3])
    assert values.tobytes() == np.float32([1e-42, -0.0, 1e-42, 0]).tobytes()
    assert state["mean"].tolist() == [[4], [0], [4], [0]]
    assert state["mean_square"].tolist() == [[16], [0], [16], [0]]
    assert state["step"].tolist() == [1, 0, 1, 0]
    assert state["count"].tolist() == [2, 1, 2, 0]
    table.assign([1], [[0]], {"step": 70.0})
    state = table.read([1]).state
    assert (state["step"], state["mean"]) == (70, 4)


def test_a_deleted_row_starts_over(cluster, name):
    table = cluster.table(name, dim=3, rule=paramo.Adam(),
                          init=paramo.Normal(1))
    untouched = table.read([1])
    table.push([1, 2], noise(2, 3))
    table.delete([1, 1, 77])
    np.testing.assert_equal(table.read([1]), untouched)
    assert keys_in(table) == [2]


def test_empty_calls_do_nothing(table):
    table.assign(*table.read([]))
    table.delete([])
    assert list(table.scan()) == []


@pytest.mark.parametrize(("keys", "values", "state", "message"), [
    ([3, 3], [[1], [2]], None, "key 3 is assigned more than once"),
    ([1, 2], [[1], [np.nan]], None, "value assigned to key 2"),
    ([1], [[1, 2]], None, "shape"),
    ([1], [[1]], [[1]], "state is a list"),
    ([1], [[1]], {"velocity": [[1]]}, "no state 'velocity'"),
    ([1], [[1]], {"mean": [[1]]}, "lacks 'mean_square'"),
    ([1], [[1]], {"mean": [[1]], "mean_square": [[np.inf]]}, "state assigned"),
    ([1], [[1]], {"count": 1}, "lacks 'step'"),
    ([1], [[1]], {"step": -1}, "whole numbers"),
    ([1], [[1]], {"step": 0.5}, "whole numbers"),
])
def test_a_bad_assign_changes_nothing(cluster, name, keys, values, state,
                                      message):
    table = cluster.table(name, dim=1, rule=paramo.Adam())
    with pytest.raises(paramo.InvalidArgument, match=message):
        table.assign(keys, values, state)
    assert keys_in(table) == []


def test_a_scan_leaves_out_rows_deleted_meanwhile(table):
    table.assign(range(400), noise(400, 4))
    scan = table.scan(batch_rows=5)
    first = set(next(scan).keys.tolist())
    table.delete(range(0, 400, 2))
    rest = []
    for keys, values, _ in scan:
        assert_array_equal(values, noise(400, 4)[keys])
        rest += keys.tolist()
    assert sorted(rest) == sorted(set(range(1, 400, 2)) - first)


def test_a_scan_of_a_dropped_table_fails(cluster, table):
    cluster.drop(table.name)
    with pytest.raises(paramo.NotFound):
        keys_in(table)


def test_a_scan_pages_through_a_large_shard(tmp_path):
    keys = np.arange(2**20 + 5, dtype=np.uint64)  # one listing has 2**20
    with StorageCluster(tmp_path, shards=1) as servers:
        servers.start()
        with paramo.connect(servers.address) as cluster:
            table = cluster.table("large", dim=1)
            table.assign(keys, noise(len(keys), 1))
            assert_array_equal(np.vstack([b.values for b in table.scan()]),
                               noise(len(keys), 1))


def test_a_key_is_admitted_at_its_nth_push(cluster, name):
    table = cluster.table(name, dim=1, rule=paramo.SGD(lr=1), admit_after=3)
    table.push([1, 1, 2], [[1], [1], [1]])
    table.push([1], [[10]])
    assert keys_in(table) == []
    table.push([1, 2], [[100], [100]])
    table.assign([3], [[7]])
    _, values, state = table.read([1, 2, 3])
    assert values.tolist() == [[-100], [0], [7]]
    assert state["count"].tolist() == [3, 2, 3]
    assert keys_in(table) == [1, 3]
    with pytest.raises(paramo.SchemaMismatch, match="admit_after"):
        cluster.table(name, dim=1, rule=paramo.SGD(lr=1))


def test_only_old_rows_expire(cluster, name):
    table = cluster.table(name, dim=1, expire_after=31)
    now = int(time.time())
    table.assign([1, 2], [[1], [2]],
                 {"step": 0, "last_use": [now - 100, now + 1000]})
    wait_until(lambda: keys_in(table) == [2], period=0.1)


@pytest.mark.parametrize("rule", [r for r in RULES if r is not paramo.FTRL])
def test_lr_scale_equals_another_learning_rate(cluster, name, rule):
    scaled = cluster.table(name, dim=3, rule=rule(lr=0.1), codec="f16")
    plain = cluster.table(f"{name}-p", dim=3, rule=rule(lr=0.1 * 3),
                          codec="f16")
    for seed in range(3):
        scaled.push(range(20), noise(20, 3, seed=seed), lr_scale=3)
        plain.push(range(20), noise(20, 3, seed=seed))
    assert_array_equal(scaled.read(range(20)).values,
                       plain.read(range(20)).values)


@pytest.mark.parametrize("scale", [-1, np.nan, np.inf])
def test_a_bad_lr_scale_is_refused(table, scale):
    with pytest.raises(paramo.InvalidArgument, match="lr_scale"):
        table.push([1], noise(1, 4), lr_scale=scale)


def test_rounds_use_per_table_scales_and_order_edits(address, name):
    def work(cluster, number):
        table = cluster.table(name, dim=1, rule=paramo.SGD(lr=1))
        dense = cluster.dense(name, {"w": [0]}, rule=paramo.SGD(lr=1))
        with cluster.job(f"{name}-job", workers=2) as job:
            for step, scale in enumerate([0, 0.5, 4]):
                grad = 1 + 2 * number  # the mean is 2
                cluster._push([table._push_part([step], [[grad]], scale),
                               *dense._push_parts({"w": [grad]}, 10 * scale)],
                              None)
                job.clock()
                assert keys_in(table) == list(range(step + 1))
            table.push([3], [[1]])
            job.clock()
            table.assign([3], [[9]])
            return [*table.pull(range(4)).ravel(), *dense.pull()["w"]]

    assert run_workers(address, 2, work) == [[0, -1, -8, 9, -90]] * 2


def test_altered_expiry_deletes_only_idle_rows(cluster, name):
    table = cluster.table(name, dim=1)
    table.assign([1, 2], [[1], [2]], {"step": 0, "last_use": [1000, 0]})
    cluster.alter(name, expire_after=30.5)
    wait_until(lambda: not table.pull([1]).any())
    # A program that restarts with the earlier options still opens the table.
    assert cluster.table(name, dim=1).pull([2]) == 2


def test_bad_row_limits_are_refused(cluster, name):
    cluster.dense(name, {"w": np.ones(3, np.float32)})
    with pytest.raises(paramo.InvalidArgument, match="dense"):
        cluster.alter(f"{name}.w", max_rows=1)
    with pytest.raises(paramo.NotFound):
        cluster.alter(name, max_rows=1)
    cluster.table(name, dim=1, max_rows=100)
    with pytest.raises(paramo.SchemaMismatch, match="max_rows"):
        cluster.table(name, dim=1)
    for limits in ({}, {"max_rows": -1}, {"admit_after": 0}):
        with pytest.raises(paramo.InvalidArgument):
            cluster.alter(name, **limits)
