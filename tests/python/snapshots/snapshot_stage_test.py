"""Restores in several processes, and stages that follow newer snapshots."""

import contextlib
import itertools
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from support.background import Background
from support.processes import PIPED, finish
from support.snapshots import (
    cli,
    cli_error,
    command,
    contents,
    files,
    table_names,
    train,
)
from support.storage_cluster import FAILOVER, StorageCluster
from support.versions import make_model
from support.waiting import TIMEOUT, wait_until

import paramo

ADAM = {"rule": paramo.Adam(lr=0.1), "init": paramo.Normal(1)}


class Interrupted(Exception):
    pass


@pytest.fixture(scope="module")
def old_servers(tmp_path_factory):
    """Each of the two servers writes its own chunks."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PARAMO_REPLICAS", "1")
        root = tmp_path_factory.mktemp("old")
        with StorageCluster(root, servers=2, shards=2) as servers:
            servers.start()
            yield servers


@pytest.fixture(scope="module")
def new_servers(tmp_path_factory):
    with StorageCluster(tmp_path_factory.mktemp("new"), shards=4) as servers:
        servers.start()
        yield servers


@contextlib.contextmanager
def emptied(servers):
    with paramo.connect(servers.address) as cluster:
        yield cluster
        for name in table_names(cluster):
            cluster.drop(name)


@pytest.fixture
def old(old_servers):
    with emptied(old_servers) as cluster:
        yield cluster


@pytest.fixture
def new(new_servers):
    with emptied(new_servers) as cluster:
        yield cluster


@pytest.fixture
def store(tmp_path):
    return tmp_path / "store"


def everything(cluster):
    """Returns the settings and the rows of all tables."""
    return {
        table["name"]: (
            {k: v for k, v in table.items() if k not in ("id", "version")},
            contents(cluster.table(table["name"])),
        )
        for table in cluster.tables()
    }


def churn(table, seed):
    """Changes, deletes and recreates rows, so the layers' order matters."""
    random = np.random.default_rng(seed)
    table.delete(random.choice(60, 10))
    train(table, random.choice(60, 10), seed)


def assign_idle(table, keys):
    """Writes rows that were last used 5,000 s ago."""
    count = len(keys)
    state = {"step": [0] * count, "last_use": [int(time.time()) - 5000] * count}
    table.assign(np.array(keys), np.ones((count, table.dim), np.float32), state)


def layered(cluster, store, layers, first=0):
    """Takes the snapshots s0, s1 and so on of a table that changes."""
    table = cluster.table("t", 4, **ADAM)
    if first == 0:
        train(table, range(2000))
    for layer in range(first, first + layers):
        churn(table, layer)
        cluster.snapshot(f"s{layer}", store)
    return table


@pytest.fixture(scope="module")
def history(old_servers, tmp_path_factory):
    """A store with s0 to s3, which no test changes, and what each holds."""
    store, saved = tmp_path_factory.mktemp("history"), {}
    with emptied(old_servers) as old:
        for layer in range(4):
            layered(old, store, 1, first=layer)
            saved[f"s{layer}"] = everything(old)
    return store, saved


def stage(cluster, name, store, **options):
    """Returns the bytes that the restore had to load."""
    reports = []
    options = {"publish": False, "progress": reports.append} | options
    cluster.restore(name, store, stage="move", **options)
    return reports[-1].total if reports else None


def test_the_last_step_reads_only_what_changed(old, new, old_servers, store):
    options = {
        "plain": ADAM,
        "narrow": ADAM | {"storage": "bf16"},
        "admitting": {"admit_after": 2},
        "expiring": {"expire_after": 10**6},
        "limited": {"max_rows": 10**6},
        "evicted": ADAM | {"memory_budget": 100_000},
        "dropped": {},
        "replaced": {},
    }
    tables = {x: old.table(x, 16, **options[x]) for x in options}
    for table in tables.values():
        train(table, range(3000))
    assign_idle(tables["expiring"], range(100, 150))
    background = Background(old_servers)
    background.finish("flushes")
    background.finish("eviction")
    old.snapshot("first", store)
    whole = stage(new, "first", store)
    assert all(x.startswith("stage-move.restoring.") for x in table_names(new))
    assert stage(new, "first", store) == 0

    for table in tables.values():
        churn(table, 1)
    old.alter("expiring", expire_after=1000)
    old.alter("limited", max_rows=2900)
    cli(old_servers, "table", "alter", "plain", "--param=lr=0.5")
    background.finish("trimming")
    old.drop("dropped")
    old.drop("replaced")
    for name in "replaced", "added":
        train(old.table(name, 3, **ADAM), range(20))
    assert 100 not in contents(tables["expiring"])
    assert len(contents(tables["limited"])) < 2950
    assert old_servers.metric("server-1", "paramo_resident_rows") < 1000
    # The new shards would each enforce their own share of the limit.
    old.alter("limited", max_rows=10**5)
    staged_files = files(store / "chunks")
    written = old.snapshot("last", store).bytes_written

    for file in staged_files:
        file.unlink()
    assert stage(new, "last", store, publish=True) == written < whole / 50
    assert (old.shards, new.shards) == (2, 4)
    assert everything(new) == everything(old)


def test_staged_rows_do_not_expire(new):
    names = "witness", "restoring.00000000000000aa.1"
    witness, staged = (new.table(x, 1, expire_after=1) for x in names)
    for table in staged, witness:
        assign_idle(table, range(500))
    wait_until(lambda: not contents(witness), 0.2)
    assert len(contents(staged)) == 500


def test_a_full_snapshot_replaces_the_staged_rows(old, new, store):
    table = layered(old, store, 2)
    stage(new, "s1", store)
    table.delete(np.arange(1000, 1100))
    written = old.snapshot("full", store, full=True).bytes_written
    assert stage(new, "full", store, publish=True) == written
    assert everything(new) == everything(old)


def test_merged_layers_apply_to_the_staged_ones(old, new, store):
    layered(old, store, 20)
    whole = stage(new, "s19", store)
    layered(old, store, 14, first=20)
    described = paramo.SnapshotStore(store).describe
    assert described("s32").bytes < described("s31").bytes  # they are merged
    assert stage(new, "s33", store, publish=True) < whole / 10
    assert everything(new) == everything(old)


def test_a_snapshot_that_skips_the_staged_one_applies(old, new, store):
    table = layered(old, store, 2)
    train(table, [7000])
    old.snapshot("staged", store)
    whole = stage(new, "staged", store)
    paramo.SnapshotStore(store).delete("staged")
    table.delete([7000])
    old.snapshot("sibling", store)
    assert stage(new, "sibling", store, publish=True) < whole / 10
    assert everything(new) == everything(old)


def test_an_older_snapshot_is_loaded_in_full(new, history):
    store, saved = history
    stage(new, "s3", store)
    stage(new, "s1", store, publish=True)
    assert everything(new) == saved["s1"]


def test_a_dropped_staging_table_is_loaded_in_full(new, history):
    store, saved = history
    stage(new, "s0", store)
    new.drop(max(table_names(new)))
    stage(new, "s1", store, publish=True)
    assert everything(new) == saved["s1"]


def test_a_crash_reloads_only_tables_without_a_log(old, store, tmp_path):
    train(old.table("logged", 4), range(1000))
    train(old.table("unlogged", 4, durability="replicated"), range(100))
    old.snapshot("a", store)
    with StorageCluster(tmp_path / "new", failure_timeout=FAILOVER) as servers:
        servers.start()
        with paramo.connect(servers.address) as new:
            stage(new, "a", store)
        servers.kill("server-1")
        servers.start()
        with paramo.connect(servers.address) as new:
            assert stage(new, "a", store, publish=True) == 100 * (32 + 4 * 4)
            assert everything(new) == everything(old)


def test_an_increment_never_changes_published_tables(new, history):
    store, saved = history
    stage(new, "s0", store, publish=True)
    train(new.table("t"), range(1990, 2010))
    trained = everything(new)
    with pytest.raises(paramo.AlreadyExists, match="table t already exists"):
        stage(new, "s1", store, publish=True)
    assert everything(new) == trained
    stage(new, "s1", store, publish=True, overwrite=True)
    assert everything(new) == saved["s1"]


@pytest.mark.parametrize("then", ["s2", "s3"])
@pytest.mark.parametrize("rounds", [0, 1, 3])
def test_an_interrupted_step_can_be_repeated(new, history, rounds, then):
    store, saved = history
    whole = stage(new, "s0", store)
    seen = set()

    def interrupt(now):
        if now.phase == "loading" and now.done > 0:
            seen.add(now.done)
        if len(seen) > rounds:
            raise Interrupted

    with pytest.raises(Interrupted):
        stage(new, "s2", store, publish=True, progress=interrupt)
    assert "t" not in table_names(new)
    assert stage(new, then, store, publish=True) < whole / 10
    assert everything(new) == saved[then]


def test_a_step_that_was_killed_after_publishing_only_cleans_up(
    new, new_servers, history, processes
):
    store, _ = history
    arguments = "snapshot", "restore", "s0", "--from", store, "--stage=move"
    with new_servers.faults.hold("client.restore.published") as hold:
        processes.start(
            command(*arguments, "--address", new.address),
            env=os.environ | new_servers.faults.environment,
        )
        hold.kill()
    train(new.table("t"), [5])
    trained = contents(new.table("t"))
    (warning,) = cli(new, *arguments)["warnings"]
    assert "no rows were changed" in warning
    assert table_names(new) == {"t"} and contents(new.table("t")) == trained


def test_parts_divide_each_round_and_wait_for_each_other(new, history):
    store, saved = history
    reports = {part: [] for part in range(3)}

    def run(part):
        progress = reports[part].append
        stage(new, "s3", store, publish=True, part=(part, 3), progress=progress)

    with ThreadPoolExecutor(3) as pool:
        running = [pool.submit(run, part) for part in (1, 0)]
        for part in 0, 1:
            wait_until(
                lambda x=reports[part]: x
                and x[-1].phase == "waiting"
                and any(now.phase == "loading" for now in x)
            )
        # Both have loaded their chunk of the first layer, and nothing else.
        for part in 0, 1:
            last = [x for x in reports[part] if x.phase == "loading"][-1]
            assert 0 < last.done < last.total
        for one in [*running, pool.submit(run, 2)]:
            one.result(TIMEOUT)
    assert everything(new) == saved["s3"]
    loaded = sum(max(x.done for x in part) for part in reports.values())
    assert loaded == stage(new, "s3", store, prefix="again.")


def test_a_killed_part_can_be_repeated(new, new_servers, history, processes):
    store, saved = history
    environment = os.environ | new_servers.faults.environment

    def start(part, **options):
        arguments = "--from", store, "--stage=s", f"--part={part}/2"
        return processes.start(
            command("snapshot", "restore", "s2", *arguments)
            + ["--address", new.address],
            **options,
            **PIPED,
        )

    for part in 1, 0:
        other = start(1 - part)
        with new_servers.faults.hold("client.restore.round", allowed=1) as hold:
            start(part, env=environment)
            hold.kill()
        assert "t" not in table_names(new)
        outputs = {part: finish(start(part)), 1 - part: finish(other)}
        assert outputs[0][0].startswith("restored s2")
        assert outputs[1][0].startswith("loaded a part of s2")
        assert everything(new) == saved["s2"]
        new.drop("t")


@pytest.mark.parametrize("successor", ["s1", "s2"])
def test_a_stalled_process_cannot_undo_later_layers(new, history, successor):
    store, saved = history
    stalled, released = threading.Event(), threading.Event()

    def stall(now):
        if now.phase == "loading":
            stalled.set()
            released.wait(TIMEOUT)

    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(stage, new, "s1", store, progress=stall)
        try:
            assert stalled.wait(TIMEOUT)
            stage(new, successor, store)
        finally:
            released.set()
        with pytest.raises(paramo.Aborted, match="taken over"):
            first.result(TIMEOUT)
    assert stage(new, successor, store, publish=True) == 0
    assert everything(new) == saved[successor]


def test_several_processes_branch_and_resume(old, new, store, processes):
    table = make_model(old, "shop")
    old.models.publish("shop", store)
    churn(table, 0)
    old.models.publish("shop")
    for verb, name in ("branch", "trial"), ("resume", "shop"):
        arguments = "shop", 2, name if verb == "branch" else "--yes"
        other = processes.start(
            command("model", verb, *arguments, "--store", store, "--stage=s")
            + ["--part=1/2", "--threads=2", "--address", new.address],
            **PIPED,
        )
        target = [name] if verb == "branch" else []
        getattr(new.models, verb)(
            "shop", 2, *target, store=store, stage="s", part=(0, 2)
        )
        finish(other)
        assert contents(new.table(f"{name}.rows")) == contents(table)
    assert table_names(new) == {
        f"{name}.{suffix}"
        for name, suffix in itertools.product(
            ["shop", "trial"], ["model", "rows"]
        )
    }


def test_a_mistyped_stage_is_named_and_can_be_dropped(old, new, store):
    make_model(old, "shop")
    old.snapshot("a", store)
    new.restore("a", store, stage="mvoe", publish=False)
    (warning,) = new.restore("a", store, stage="move").warnings
    assert "`paramo snapshot unstage mvoe`" in warning
    with pytest.raises(paramo.AlreadyExists, match="--model shop --overwrite"):
        new.restore("a", store, stage="move")
    assert "has mvoe" in cli_error(new, "snapshot", "unstage", "move")
    cli(new, "snapshot", "unstage", "mvoe")
    assert everything(new) == everything(old)


def test_invalid_options_are_refused(new, store):
    for options, message in (
        ({"threads": 0}, "use 1 to 256"),
        ({"threads": -1}, "threads is -1"),
        ({"part": (2, 2), "stage": "s"}, "no part 2/2"),
        ({"part": (0, 257), "stage": "s"}, "at most 256"),
        ({"part": 1}, "part 1"),
        ({"part": (0, 2)}, "needs a stage"),
        ({"publish": False}, "needs a stage"),
        ({"stage": "a" * 49}, "at most 48"),
        ({"stage": "A b"}, "named like a snapshot"),
    ):
        with pytest.raises(paramo.InvalidArgument, match=message):
            new.restore("a", store, **options)
    arguments = "snapshot", "restore", "a", "--from", store
    assert "expects I/N" in cli_error(new, *arguments, "--part=1")
