"""Listing, copying, renaming, deleting, saving and restoring models."""

import hashlib
import json
import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from support.background import Background
from support.processes import spawn
from support.snapshots import (
    cli,
    cli_error,
    command,
    contents,
    run,
    table_names,
    train,
)
from support.storage_cluster import StorageCluster
from support.waiting import wait_until

import paramo

KEYS = np.arange(300)
UNSTORED = np.arange(10**6, 10**6 + 50)


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PARAMO_REPLICAS", "1")
        root = tmp_path_factory.mktemp("m")
        with StorageCluster(root, servers=2, shards=2) as servers:
            servers.start()
            yield servers


@pytest.fixture
def cluster(servers):
    with paramo.connect(servers.address) as cluster:
        yield cluster
        for name in table_names(cluster):
            cluster.drop(name)


def write(cluster, name, record, value):
    records = paramo.Records(cluster, f"{name}.model")
    return records.commit({record: json.dumps(value).encode()})


def entry(table, placement="table", **more):
    fields = {"kind": "parameter", "shape": [None, 4], "dtype": "float32"}
    return fields | {"placement": placement, "table": table} | more


def describe(cluster, name, **entries):
    manifest = {"format": 1, "origin": name, "dense": "servers"}
    return write(cluster, name, "manifest", manifest | {"entries": entries})


def make_shop(cluster):
    """Has a table under its own name, a foreign name and a dense tensor."""
    options = {"rule": paramo.Adam(lr=0.1), "init": paramo.Normal(1)}
    for name in ("shop.rows.items", "users"):
        train(cluster.table(name, 4, **options), KEYS)
    cluster.table("shop.rows.items.steps", 1).assign([0], [[7]])
    cluster.dense("shop.0", {"0": np.arange(6.0).reshape(2, 3)})
    write(cluster, "shop", "run", {"phase": "finished", "step": 7})
    return describe(
        cluster,
        "shop",
        items=entry("shop.rows.items", note="kept"),
        tied=entry("shop.rows.items"),
        users=entry("users", unused=True),
        layer=entry("shop.0.0", "servers", shape=[2, 3]),
        mean={"kind": "buffer", "shape": [], "placement": "stored"},
    )


def shop_tables(name, users):
    own = ("0.0", "model", "rows.items", "rows.items.steps")
    return {f"{name}.{suffix}" for suffix in own} | {users}


def write_released(cluster, name, data):
    data = data.ljust(-(-(len(data) + 1) // 1024) * 1024, b"\0")
    rows = np.frombuffer(data, np.uint8).reshape(-1, 1024).astype(np.float32)
    cluster.table(name, 1024, seed=1).assign(np.arange(len(rows)), rows)


def test_show_and_list_describe_the_model(cluster):
    version = make_shop(cluster)
    cluster.table("plain.model", 4)
    shown = cluster.models.show("shop")
    assert list(shown["entries"]) == ["items", "tied", "users", "layer", "mean"]
    items = shown.pop("entries")["items"]
    assert shown == {
        "format": 1,
        "origin": "shop",
        "dense": "servers",
        "name": "shop",
        "version": version,
        "released": False,
        "step": 7,
        "phase": "finished",
        "run": None,
        "runs": [],
        "tables": sorted(shop_tables("shop", "users")),
        "missing_tables": [],
    }
    assert items.items() >= entry("shop.rows.items", note="kept").items()
    assert (items["rule"], items["rule_params"]["lr"]) == ("adam", 0.1)
    assert items["options"]["storage"] == "f32"
    [listed] = cluster.models.list()
    assert (listed["step"], listed["tables"], listed["parameters"]) == (7, 5, 3)
    cluster.drop("users")
    assert cluster.models.show("shop")["entries"]["users"]["missing"]
    with pytest.raises(paramo.NotFound, match="plain; the models are shop"):
        cluster.models.show("plain")


def test_show_names_the_runs(servers, cluster):
    describe(cluster, "shop")
    runs = [
        {"name": f"day {x}", "first_step": x, "last_step": x + 1}
        | {"finished": True}
        for x in range(6)
    ]
    last = {"name": '007, "größer"', "first_step": 6, "finished": False}
    write(cluster, "shop", "run", {"step": 9, "label": last["name"]})
    write(cluster, "shop", "runs", {"runs": [*runs, last | {"closed": [1]}]})
    cluster.models.copy("shop", "copy", moments=False)
    for name in "shop", "copy":
        shown = cluster.models.show(name)
        assert shown["run"] == last["name"]
        assert shown["runs"] == [*runs, last | {"last_step": None}]
        assert cli(servers, "model", "show", name) == shown
    text = run(servers, "model", "show", "shop").stdout
    assert "run 007, " in text and "all 7 runs" in text
    rows = [x.split() for x in text.splitlines() if x.startswith("day")]
    assert rows == [
        ["day", f"{x}", f"{x}", f"{x + 1}", "yes"] for x in range(2, 6)
    ]


def test_show_leaves_out_malformed_runs(cluster):
    describe(cluster, "shop")
    good = {"name": "a", "first_step": 0, "last_step": None, "finished": False}
    for record in b"", b"\xff{", b"[" * 10**5, b'{"runs": 3}', b"[]":
        paramo.Records(cluster, "shop.model").commit({"runs": record})
        assert cluster.models.show("shop")["runs"] == []
    for label in 7, "", "x" * 801:
        bad = [None, [], good | {"name": label}, good | {"first_step": -1}]
        write(cluster, "shop", "runs", {"runs": [*bad, good]})
        write(cluster, "shop", "run", {"label": label})
        shown = cluster.models.show("shop")
        assert (shown["run"], shown["runs"]) == (None, [good])


@pytest.mark.parametrize("name", ["My Modèl", "x" * 125])
def test_a_name_that_is_no_table_name_is_hashed(cluster, name):
    stem = {"M": "my_mod_l.model", "x": "x" * 80}[name[0]]
    digest = hashlib.sha256(f"{name}.model".encode()).hexdigest()[:15]
    manifest = {"format": 1, "origin": name, "entries": {}}
    store = paramo.Records(cluster, f"{stem}-{int(digest, 16):x}")
    store.commit({"manifest": json.dumps(manifest).encode()})
    assert [model["name"] for model in cluster.models.list()] == [name]
    cluster.models.rename(name, "short")
    assert cluster.models.show("short")["tables"] == ["short.model"]


def test_an_unreadable_manifest_is_listed_with_its_error(cluster):
    write(cluster, "bad", "manifest", [])
    write(cluster, "new", "manifest", {"format": 2})
    bad, new = cluster.models.list()
    assert "malformed" in bad["error"] and "upgrade" in new["error"]
    with pytest.raises(paramo.DataLoss, match="model bad: malformed"):
        cluster.models.copy("bad", "other")
    with pytest.raises(paramo.FailedPrecondition, match="format 2"):
        cluster.models.delete("new")
    cluster.models.delete("bad")
    assert table_names(cluster) == {"new.model"}


def test_a_copy_is_equal_and_independent(cluster):
    make_shop(cluster)
    cluster.models.copy("shop", "new")
    assert set(cluster.models.show("new")["tables"]) == shop_tables(
        "new", "new.users"
    )
    for old, new in (
        ("shop.rows.items", "new.rows.items"),
        ("users", "new.users"),
    ):
        source, copy = cluster.table(old), cluster.table(new)
        before = contents(source)
        assert contents(copy) == before
        assert (copy.pull(UNSTORED) == source.pull(UNSTORED)).all()
        train(copy, KEYS, seed=1)
        assert contents(source) == before != contents(copy)
    layer = cluster.dense("new.0", {"0": np.zeros((2, 3))}).pull()["0"]
    assert layer.tolist() == [[0, 1, 2], [3, 4, 5]]
    cluster.models.copy("new", "third")
    cluster.models.delete("shop")
    cluster.models.delete("new")
    assert table_names(cluster) == shop_tables("third", "third.users")


def test_a_copy_keeps_evicted_narrow_and_unadmitted_rows(servers, cluster):
    options = {"storage": "bf16", "admit_after": 2, "memory_budget": 1 << 18}
    source = cluster.table("a.t", 64, rule=paramo.Adagrad(lr=1), **options)
    for seed in range(2):
        train(source, np.arange(2500), seed)
    train(source, UNSTORED)
    Background(servers).finish("eviction")
    describe(cluster, "a", t=entry("a.t"))
    cluster.models.copy("a", "b")
    copy = cluster.table("b.t")
    shown = cluster.models.show("b")["entries"]["t"]
    assert shown["options"].items() >= options.items()
    assert contents(copy) == contents(source)
    train(copy, UNSTORED)  # their second push admits them
    assert copy.pull(UNSTORED).any(axis=1).all()


def test_a_copy_without_moments_trains_like_new_rows(cluster):
    make_shop(cluster)
    cluster.models.copy("shop", "new", moments=False)
    assert "new.rows.items.steps" not in table_names(cluster)
    fresh = cluster.table("fresh", 4, rule=paramo.Adam(lr=0.1))
    fresh.assign(KEYS, cluster.table("shop.rows.items").pull(KEYS))
    copy = cluster.table("new.rows.items")
    for table in (fresh, copy):
        train(table, KEYS, seed=1)
    assert (copy.pull(KEYS) == fresh.pull(KEYS)).all()
    stores = (paramo.Records(cluster, f"{x}.model") for x in ("shop", "new"))
    old, new = (json.loads(x.get(["run"])["run"].value) for x in stores)
    assert new == old | {"moments": False} != old


def test_a_copy_during_training_is_at_one_step(servers, cluster):
    def work():
        ones = np.ones((len(KEYS), 4), np.float32)
        with (
            paramo.connect(servers.address) as worker,
            worker.job("run-job", lease=60) as job,
        ):
            tables = [worker.table(f"run.{name}") for name in "ab"]
            while not done.wait(0.005):  # the pause saves processor time
                for table in tables:
                    table.pull(KEYS)
                    table.push(KEYS, -ones)
                job.clock()

    for name in "ab":
        cluster.table(f"run.{name}", 4, rule=paramo.SGD(lr=1))
    describe(cluster, "run", a=entry("run.a"), b=entry("run.b"))
    done, step = threading.Event(), 0
    with ThreadPoolExecutor() as pool:
        worker = pool.submit(work)
        try:
            for copy in ("c1", "c2", "c3"):
                live = cluster.table("run.a")
                wait_until(lambda t=live, s=step: t.pull(KEYS).min() > s)
                cluster.models.copy("run", copy)
                rows = [cluster.table(f"{copy}.{x}").pull(KEYS) for x in "ab"]
                [copied] = np.unique(rows)
                assert copied > step
                step = copied
            for change in (
                lambda: cluster.models.rename("run", "other"),
                lambda: cluster.models.delete("run"),
            ):
                with pytest.raises(paramo.FailedPrecondition, match="live"):
                    change()
        finally:
            done.set()
        worker.result()
    cluster.models.delete("run")
    with pytest.raises(paramo.NotFound):
        cluster.delete_job("run-job")


def test_a_copy_waits_for_the_group_to_save(servers, cluster):
    describe(cluster, "dense")
    with (
        ThreadPoolExecutor() as pool,
        cluster.group("dense-job", 1, lease=60, _joins_snapshots=True) as group,
    ):
        with pytest.raises(paramo.FailedPrecondition, match="group dense-job"):
            cluster.models.rename("dense", "other")
        copying = pool.submit(cluster.models.copy, "dense", "saved")
        wait_until(group._core.snapshot_pending)
        write(cluster, "dense", "run", {"step": 9})
        group._core.await_snapshot(9)
        copying.result()
    assert cluster.models.show("saved")["step"] == 9


def test_a_killed_client_leaves_no_model(servers, cluster):
    describe(cluster, "held")
    arguments = command("model", "copy", "held", "new")
    with cluster.group("held-job", 1, lease=60, _joins_snapshots=True) as group:
        client = spawn([*arguments, "--address", servers.address])
        wait_until(group._core.snapshot_pending)
        client.kill()
        client.wait()
        assert [model["name"] for model in cluster.models.list()] == ["held"]
        assert len(table_names(cluster)) == 2  # with the staging table
    cluster.models.copy("held", "new")
    assert table_names(cluster) == {"held.model", "new.model"}


@pytest.mark.parametrize("victim", ["coordinator", "server-2"])
def test_a_copy_starts_again_after_a_crash(servers, cluster, victim):
    keys = np.arange(5000)
    values = np.random.default_rng(0).random((len(keys), 64), np.float32)
    cluster.table("big.t", 64).assign(keys, values)
    describe(cluster, "big", t=entry("big.t"))
    with ThreadPoolExecutor() as pool:
        # The staging table has rows, and the copy is not complete.
        late = servers.processes["server-2"].pid
        with servers.faults.hold("server.snapshot.written", pid=late) as hold:
            copying = pool.submit(cluster.models.copy, "big", "copy")
            hold.wait()
            assert "copy.t" not in table_names(cluster)
            servers.kill(victim)
        servers.start()
        copying.result()
    assert table_names(cluster) == {
        "big.t",
        "big.model",
        "copy.t",
        "copy.model",
    }
    for name in ("big.t", "copy.t"):
        assert (cluster.table(name).pull(keys) == values).all()


@pytest.mark.parametrize("operation", ["copy", "rename"])
def test_a_taken_or_invalid_target_changes_nothing(cluster, operation):
    make_shop(cluster)
    describe(cluster, "taken")
    cluster.table("half.users.steps", 1)
    before = table_names(cluster)
    for target, error, message in (
        ("taken", paramo.AlreadyExists, "model taken already exists"),
        ("shop", paramo.AlreadyExists, "model shop already exists"),
        ("half", paramo.AlreadyExists, "half.users.steps"),
        ("No Name", paramo.InvalidArgument, "invalid model name"),
    ):
        with pytest.raises(error, match=message):
            getattr(cluster.models, operation)("shop", target)
    assert table_names(cluster) == before


def test_a_rename_keeps_the_tables_and_removes_the_helpers(cluster):
    make_shop(cluster)
    ids = {table["id"] for table in cluster.tables()}
    before = contents(cluster.table("users"))
    for name in ("shop-job.exchange", "shop-job.mail", "users.initial-1"):
        cluster.table(name, 1)
    part = {"format": 1, "origin": "shop-2", "part_of": "shop"}
    write(cluster, "shop-2", "manifest", part)
    assert cluster.models.show("shop-2")["name"] == "shop"
    assert [model["name"] for model in cluster.models.list()] == ["shop"]
    with pytest.raises(paramo.FailedPrecondition, match="of model shop; use"):
        cluster.models.delete("shop-2")
    cluster.models.rename("shop", "new")
    assert table_names(cluster) == shop_tables("new", "new.users")
    assert {table["id"] for table in cluster.tables()} == ids
    assert contents(cluster.table("new.users")) == before
    cluster.models.rename("new", "shop")
    assert table_names(cluster) == shop_tables("shop", "users")


def test_a_shared_table_outlives_one_of_its_models(cluster):
    make_shop(cluster)
    describe(cluster, "other", users=entry("users"))
    with pytest.raises(paramo.FailedPrecondition, match="other also uses"):
        cluster.models.rename("shop", "new")
    cluster.models.delete("shop")
    assert table_names(cluster) == {"other.model", "users"}
    cluster.models.delete("other")
    assert not table_names(cluster)


def test_a_model_is_saved_and_restored_under_a_prefix(cluster, tmp_path):
    make_shop(cluster)
    describe(cluster, "shop.v2")
    cluster.snapshot("one", tmp_path, models="shop")
    saved = paramo.SnapshotStore(tmp_path).describe("one").tables
    assert set(saved) == shop_tables("shop", "users")
    cluster.snapshot("all", tmp_path)
    before = table_names(cluster)
    plan = cluster.plan_restore("all", tmp_path, models="shop", prefix="old.")
    cluster.restore("all", tmp_path, models=["shop"], prefix="old.")
    restored = shop_tables("old.shop", "old.users")
    assert {x.name for x in plan.steps if x.action == "create"} == restored
    assert table_names(cluster) - before == restored
    assert set(cluster.models.show("old.shop")["tables"]) == restored
    with pytest.raises(paramo.NotFound, match="snapshot one: no model is"):
        cluster.restore("one", tmp_path, models="shop.v2")


def test_a_restored_model_takes_back_only_its_own_job(cluster, tmp_path):
    def step(name):
        with pytest.raises(InterruptedError), cluster.job(f"{name}-job") as job:
            first = job.step
            cluster.table(f"{name}.t").push([1], [[1]])
            job.clock()
            raise InterruptedError  # leaves the job unfinished
        return first

    for name in "ab":
        cluster.table(f"{name}.t", 1)
        describe(cluster, name, t=entry(f"{name}.t"))
        step(name)
    cluster.snapshot("s", tmp_path)
    assert [step(name) for name in "ab"] == [1, 1]
    restored = cluster.restore("s", tmp_path, models="a", overwrite=True)
    assert restored.jobs == {"a-job": 1}
    assert not [text for text in restored.warnings if "job" in text]
    assert [step(name) for name in "ab"] == [1, 2]
    for name in "ab":
        cluster.models.delete(name)


def test_a_released_layout_is_read_as_a_manifest(cluster, tmp_path):
    make_shop(cluster)  # its manifest loses to the layout
    layout = {
        "tensors": {"out.weight": "shop.0.0", "x" * 70_000: None},
        "tables": {"items": "shop.rows.items"},
        "sizes": {"items": 300},
    }
    write_released(cluster, "shop.layout", json.dumps(layout).encode())
    cluster.snapshot("a", tmp_path, models="shop")
    cluster.restore("a", tmp_path, models="shop", prefix="old.")
    cluster.models.copy("old.shop", "new")
    for name in ("shop", "old.shop", "new"):
        shown = cluster.models.show(name)
        assert shown["released"]
        assert f"{name}.layout" not in table_names(cluster)
        assert [
            (x["placement"], x["shape"], x.get("table"))
            for x in shown["entries"].values()
        ] == [
            ("table", [300, 4], f"{name}.rows.items"),
            ("servers", [2, 3], f"{name}.0.0"),
            ("stored", None, None),
        ]
        cluster.models.delete(name)
    assert table_names(cluster) == {"users"}


def test_a_released_layout_with_only_foreign_names(cluster, tmp_path):
    cluster.table("users", 4)
    layout = {"tensors": {}, "tables": {"": "users"}}
    write_released(cluster, "m.layout", json.dumps(layout).encode())
    cluster.snapshot("a", tmp_path)
    cluster.restore("a", tmp_path, prefix="old.")
    assert cluster.models.show("m")["tables"] == ["m.model", "users"]
    restored = cluster.models.show("old.m")["entries"]["weight"]
    assert restored["table"] == "old.users"
    cluster.models.copy("m", "new")
    assert cluster.models.show("new")["tables"] == ["new.model", "new.users"]


def test_an_unconverted_model_is_listed_and_deleted(cluster):
    cluster.table("m.rows.a", 4)
    layout = {"tensors": {}, "tables": {"a": "m.rows.a"}}
    write_released(cluster, "m.layout", json.dumps(layout).encode())
    write_released(cluster, "damaged.layout", b"{")
    write_released(cluster, "empty.layout", b"")
    before = table_names(cluster)
    damaged, listed = cluster.models.list()
    assert (listed["released"], listed["tables"]) == (True, 2)
    assert "lacks its tensors" in damaged["error"]
    with pytest.raises(paramo.DataLoss, match="converting model damaged"):
        cluster.models.show("damaged")
    with pytest.raises(paramo.NotFound):
        cluster.models.show("empty")
    assert table_names(cluster) == before
    for name in "m", "damaged", "empty":
        cluster.models.delete(name)
    assert not table_names(cluster)


def test_a_released_replicated_run_has_no_layout(cluster):
    write_released(cluster, "r.run", b"\1")
    write_released(cluster, "r.replica", b"")
    cluster.models.rename("r", "s")
    [listed] = cluster.models.list()
    assert (listed["name"], listed["tables"]) == ("s", 1)
    assert (listed["dense"], listed["phase"]) == ("allreduce", "finished")


def test_the_commands(servers, cluster, tmp_path):
    make_shop(cluster)
    assert not cli(servers, "model", "copy", "shop", "b", "--no-moments")[
        "moments"
    ]
    cli(servers, "model", "rename", "b", "c")
    assert cli(servers, "model", "list") == cluster.models.list()
    assert cli(servers, "model", "show", "c") == cluster.models.show("c")
    text = run(servers, "model", "show", "c").stdout
    assert "model c: dense servers, step 7, finished" in text
    assert "[keys,4]" in text and "c.rows.items" in text
    cli(servers, "snapshot", "create", "s", "--to", tmp_path, "--model", "c")
    stored = "s", "--from", tmp_path
    assert cli(None, "snapshot", "describe", *stored)["models"] == ["c"]
    assert "--yes" in cli_error(servers, "model", "delete", "c")
    cli(servers, "model", "delete", "c", "--yes")
    assert "the models are shop" in cli_error(servers, "model", "show", "c")
    cli(servers, "snapshot", "restore", *stored, "--model", "c")
    assert cluster.models.show("c")["step"] == 7
