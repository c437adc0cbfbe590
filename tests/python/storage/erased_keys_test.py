"""No load of an earlier state brings back the row of an erased key."""

import struct
import time

import numpy as np
import pytest
from support import worker_runs
from support.snapshots import cli, cli_error, contents, files, run, train
from support.storage_cluster import StorageCluster
from support.versions import make_model

import paramo

KEY = 0xE7A5ED5EC2E70042


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with StorageCluster(tmp_path_factory.mktemp("erased"), shards=2) as nodes:
        nodes.start()
        yield nodes


@pytest.fixture
def client(nodes):
    with paramo.connect(nodes.address) as client:
        yield client


def erase(nodes, table):
    return cli(nodes, "table", "erase", table, f"--key={KEY}")


def without_key(rows):
    assert KEY in rows
    return {key: row for key, row in rows.items() if key != KEY}


def test_versions_lose_the_row_until_it_is_trained_again(
    nodes, client, tmp_path
):
    table = make_model(client, "shop")
    train(table, [KEY])
    expected = without_key(contents(table))
    client.models.publish("shop", tmp_path)
    erase(nodes, "shop.rows")

    client.models.branch("shop", 1, "branch")
    assert contents(client.table("branch.rows")) == expected
    cli(nodes, "model", "resume", "shop", 1, "--yes")
    assert contents(table := client.table("shop.rows")) == expected

    train(table, [KEY], seed=1)
    retrained = contents(table)
    client.models.publish("shop")
    for version, rows in (1, expected), (2, retrained):
        cli(nodes, "model", "resume", "shop", version, "--yes")
        assert contents(client.table("shop.rows")) == rows


def test_a_branch_keeps_its_own_erasures(nodes, client, tmp_path):
    train(make_model(client, "trunk"), [KEY])
    client.models.publish("trunk", tmp_path)
    client.models.branch("trunk", 1, "twig")
    erase(nodes, "twig.rows")
    client.models.delete("twig")
    for branch, has_row in ("twig", False), ("other", True):
        client.models.branch("trunk", 1, branch)
        assert (KEY in contents(client.table(f"{branch}.rows"))) == has_row


def test_a_renamed_model_keeps_its_erasures(nodes, client, tmp_path):
    train(make_model(client, "before"), [KEY])
    client.snapshot("s", tmp_path, tables=["before.rows"])
    cli(nodes, "model", "rename", "before", "after")
    erase(nodes, "after.rows")
    client.restore("s", tmp_path)
    assert KEY not in contents(client.table("before.rows"))


def test_an_erasure_follows_a_resumed_model_through_renames(
    nodes, client, tmp_path
):
    def has_row(model, version):
        client.models.branch(model, version, "probe", store=tmp_path)
        rows = contents(client.table("probe.rows"))
        client.models.delete("probe")
        return KEY in rows

    train(make_model(client, "first"), [KEY])
    client.models.publish("first", tmp_path)
    client.models.rename("first", "second")
    client.models.publish("second", tmp_path)
    client.models.rename("second", "first")
    # The tables get new ids, and the version knows of no rename.
    cli(nodes, "model", "resume", "first", 1, f"--store={tmp_path}", "--yes")
    client.models.rename("first", "third")

    client.models.copy("third", "copied")
    erase(nodes, "copied.rows")
    assert has_row("first", 1) and has_row("second", 1)

    client.models.branch("second", 1, "sibling", store=tmp_path)
    done = run(nodes, "table", "erase", "third.rows", f"--key={KEY}")
    assert "former name(s) first.rows, second.rows" in done.stdout, done.stderr
    assert "table sibling.rows of another model" in done.stderr
    assert "copied.rows" not in done.stderr
    assert not has_row("first", 1) and not has_row("second", 1)


def test_a_rename_after_an_erasure_revives_nothing(nodes, client, tmp_path):
    train(make_model(client, "early"), [KEY])
    client.models.publish("early", tmp_path)
    refusal = cli_error(nodes, "table", "erase", "early", f"--key={KEY}")
    assert "one of its tables with keys: early.rows" in refusal
    erase(nodes, "early.rows")
    client.models.rename("early", "late")
    cli(nodes, "model", "resume", "early", 1, f"--store={tmp_path}", "--yes")
    assert KEY not in contents(client.table("early.rows"))


def test_the_record_outlives_the_processes_and_the_table(nodes, tmp_path):
    with paramo.connect(nodes.address) as client:
        for name in "users", "items":
            train(client.table(name, 2), [1, KEY])
        client.snapshot("s", tmp_path, tables=["users", "items"])
        erase(nodes, "users")
        client.drop("users")
        client.table("users", 2)
    nodes.kill()
    stored = [x.read_bytes() for x in files(nodes.root / "coordinator")]
    assert any(b"erasure_logs/" in x for x in stored)
    for spelling in struct.pack("<Q", KEY), str(KEY).encode():
        assert not any(spelling in x for x in stored)
    nodes.start()
    with paramo.connect(nodes.address) as client:
        client.restore("s", tmp_path, overwrite=True)
        client.restore("s", tmp_path, prefix="old.")
        for prefix in "", "old.":
            assert set(contents(client.table(f"{prefix}users"))) == {1}
            assert set(contents(client.table(f"{prefix}items"))) == {1, KEY}


def test_a_stage_from_before_the_erasure_loses_the_row(nodes, client, tmp_path):
    train(client.table("staged", 2), [1, KEY])
    client.snapshot("s", tmp_path, tables=["staged"])
    client.restore("s", tmp_path, overwrite=True, stage="a", publish=False)
    erase(nodes, "staged")
    client.restore("s", tmp_path, overwrite=True, stage="a")
    assert set(contents(client.table("staged"))) == {1}


def test_an_erasure_during_a_restore_takes_effect(nodes, client, tmp_path):
    def erase_once(progress):
        if progress.phase == "loading" and not erasures:
            erasures.append(erase(nodes, "raced"))

    erasures = []
    train(client.table("raced", 2), [1, KEY])
    client.snapshot("s", tmp_path, tables=["raced"])
    client.restore("s", tmp_path, overwrite=True, progress=erase_once)
    assert erasures
    assert set(contents(client.table("raced"))) == {1}


@pytest.mark.parametrize("storage", ["f32", "bf16"])  # one table, or two
def test_a_built_in_model_is_erased_by_value(
    nodes, client, storage, tmp_path, monkeypatch
):
    def tables_with_user():
        names = {x["name"] for x in client.tables()}
        tables = [f"{name}.{x}" for x in ("key_rows", "weight", "embedding")]
        key = paramo.feature_key("user", 43)
        return [
            x for x in tables if x in names and key in contents(client.table(x))
        ]

    name = f"clicks-{storage}"
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PARAMO_ADDRESS", nodes.address)
    rows = "".join(f"{i % 2},{i % 50}\n" for i in range(1000))
    (tmp_path / "day.csv").write_text("y,user\n" + rows)
    worker_runs.write_job(
        {"format": "csv", "file": "day.csv", "categorical": ["user"]},
        job=name,
        epochs=1,
        model={"kind": "deepfm", "dim": 2, "hidden": [2]},
        tables={"storage": storage},
    )
    worker_runs.run(worker_runs.JOB)
    cli(nodes, "model", "publish", name, "--store=store")
    tables = tables_with_user()
    assert len(tables) == (1 if storage == "f32" else 2)

    for arguments, message in [
        ([tables[0], "--key=43"], "add --column"),
        ([name, "--key=43"], "add --column"),
        ([name, "--column=usr", "--key=43"], "it has user"),
        ([name, "--column=user", "--key", "43,44"], "a comma"),
        ([name, "--column=user"], "add --key"),
        ([name, "--column=user", "--key=1.23457E+11"], "may have rounded"),
        (["nobody", "--column=user", "--key=43"], "has no logistic"),
    ]:
        assert message in cli_error(nodes, "table", "erase", *arguments)
    with open("day.csv") as file:
        for values, message in [
            (file, "keys is a TextIOWrapper"),
            ({"user": [43]}, "keys is a dict"),
            (np.array([[43]]), "keys is a ndarray"),
            (np.array([43], np.float32), "rounds long ids"),
            ([43, 1234567890123456789.0], "may have rounded"),
            ([43, None], "a missing value"),
            (["\ufeffuser", "43"], "remove the header"),
        ]:
            with pytest.raises(paramo.InvalidArgument, match=message):
                client.erase(name, values, column="user")
    assert client.erase(name, ["\ufeff7\r\n", 8.0], column="user").found == 2
    assert tables_with_user() == tables

    cli(nodes, "model", "resume", name, 1, "--yes")
    client.models.rename(name, "moved")
    done = cli(nodes, "table", "erase", "moved", "--column=user", "--key=43.0")
    client.models.rename("moved", name)
    assert done["found"] == 1
    assert tables_with_user() == []
    cli(nodes, "model", "resume", name, 1, "--store=store", "--yes")
    assert tables_with_user() == []


@pytest.mark.parametrize(
    ("mild", "harsh"),
    [
        ("--max-rows=6000", "--max-rows=100"),
        ("--expire-after=9d", "--expire-after=1d"),
    ],
)
def test_an_alteration_asks_before_it_deletes_most_rows(
    nodes, client, mild, harsh
):
    name, keys = harsh.strip("-").split("=")[0], np.arange(10_000)
    table = client.table(name, 1)
    days = np.select([keys < 2000, keys < 8000], [10, 2], 0)
    last_use = (int(time.time()) - days * 86400).astype(np.uint32)
    values = np.ones((len(keys), 1), np.float32)
    state = {"step": np.zeros_like(last_use), "last_use": last_use}
    table.assign(keys, values, state=state)
    before = cli(nodes, "table", "describe", name)

    refused = run(nodes, "table", "alter", name, harsh)
    assert refused.returncode == 2
    assert "10000 rows for good; repeat it with --yes" in refused.stderr
    assert cli(nodes, "table", "describe", name) == before
    altered = cli(nodes, "table", "alter", name, mild)
    assert cli(nodes, "table", "alter", name, harsh, "--yes") != altered
