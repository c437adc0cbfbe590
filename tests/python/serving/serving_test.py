"""What serving replicas return, with the training cluster as the oracle."""

import re
from pathlib import Path

import grpc
import numpy as np
import pytest
from numpy.testing import assert_array_equal
from support.serving import plain_channel, release, serve
from support.snapshots import train
from support.tls import call
from support.versions import describe, make_model
from support.waiting import wait_until

import paramo

QUERIES = np.random.default_rng(0).standard_normal((20, 32), np.float32)


def assert_same_top(served, trained):
    assert_array_equal(served.keys, trained.keys)
    assert_array_equal(served.scores, trained.scores)


@pytest.mark.parametrize(
    ("shards", "options"),
    [
        (1, {}),
        (3, {"storage": "f16", "admit_after": 2}),
        (2, {"storage": "bf16"}),
    ],
)
def test_every_version_equals_the_table_at_its_time(
    cluster, name, tmp_path, shards, options
):
    random = np.random.default_rng(shards)
    table = make_model(cluster, name, 400, init=paramo.Normal(0.1), **options)
    keys = np.array([*range(600), 7, 2**64 - 1], np.uint64)
    filters = [{}, {"allow": keys[::3]}, {"allow": []}, {"exclude": keys[::2]}]
    expected = {}
    for turn in range(7):
        table.delete(np.unique(random.choice(keys, 40)))
        train(table, random.choice(keys, 120), turn)
        candidates = table.topk(QUERIES[0], len(keys)).keys
        expected[release(cluster, name, tmp_path)] = (
            table.pull(keys),
            np.isin(keys, candidates),
            [table.topk(QUERIES, 9, "cosine", **x) for x in filters],
        )
    with serve(name, tmp_path, shards=shards) as (_, client):
        assert client.lookup({}).version == 7
        shifted = np.frombuffer(b"0" + keys.tobytes(), np.uint64, offset=1)
        half = QUERIES.astype(np.float16)
        assert_same_top(
            client.topk(table.name, half, 9, allow=shifted),
            table.topk(half.astype(np.float32), 9, allow=keys),
        )
        for version, (rows, found, tops) in expected.items():
            got = client.lookup(
                {table.name: keys.view(np.int64)}, version=version
            )
            assert got.version == version
            assert got.rows[table.name].tobytes() == rows.tobytes()
            assert_array_equal(got.found[table.name], found)
            for chosen, top in zip(filters, tops, strict=True):
                served = client.topk(
                    table.name, QUERIES, 9, "cosine", version=version, **chosen
                )
                assert_same_top(served, top)


def test_only_changed_rows_are_read(cluster, name, tmp_path):
    table = make_model(cluster, name, 1000)
    first = table.pull(range(50))
    release(cluster, name, tmp_path)
    with serve(name, tmp_path, "--grace=1s") as (local, client):
        assert client.status()[0]["memory_bytes"] < 1000 * 150  # no slots
        train(table, range(10))
        table.delete([20, 21])
        local.wait_for(release(cluster, name, tmp_path))
        wait_until(lambda: client.status()[0]["loaded"] == [2])
        paramo.Versions(name, tmp_path).rollback()
        local.wait_for(1)
        got = client.lookup({table.name: range(50)})
        assert_array_equal(got.rows[table.name], first)
        assert client.status()[0]["rows_read"] == 1012


def test_a_model_larger_than_the_memory_limit(cluster, name, tmp_path):
    table = cluster.table(f"{name}.rows", 1024, durability="replicated")
    describe(cluster, name, table.name)
    rows = np.random.default_rng(0).random((1000, 1024), np.float32)
    for first in range(0, 70_000, 1000):  # 273 MiB
        table.assign(np.arange(first, first + 1000), rows + np.float32(first))
    release(cluster, name, tmp_path)
    table.delete(range(69_500, 70_000))
    release(cluster, name, tmp_path)
    keys = np.arange(0, 71_000, 7)
    flags = "--memory-limit=256MiB", f"--data-dir={tmp_path}/scratch"
    with serve(name, tmp_path, *flags) as (local, client):
        got = client.lookup({table.name: keys})
        assert np.array_equal(got.rows[table.name], table.pull(keys))
        top = table.topk(rows[0], 5)
        assert_same_top(client.topk(table.name, rows[0], 5), top)
        assert client.status()[0]["disk_bytes"] > 256 << 20

        # A damaged scratch file gives an error, and is then replaced.
        files = tmp_path.glob("scratch/*/rows/*.sst")
        with max(files, key=lambda x: x.stat().st_size).open("r+b") as file:
            file.write(b"damage")
        with pytest.raises(paramo.DataLoss):
            client.lookup({table.name: [0]})
        wait_until(lambda: client.status()[0]["rows_read"] > 140_000, 0.2)
        wait_until(lambda: not client.status()[0]["problem"], 0.2)
        assert_same_top(client.topk(table.name, rows[0], 5), top)
        status = Path(f"/proc/{local.pids[0]}/status").read_text()
        assert int(re.search(r"VmHWM:\s*(\d+)", status)[1]) < 256 << 10
    cluster.models.delete(name)
    make_model(cluster, name)
    release(cluster, name, tmp_path)
    with serve(name, tmp_path, *flags):
        assert not list(tmp_path.glob("scratch/*"))


def test_rows_move_into_memory_when_there_is_room(cluster, name, tmp_path):
    for value in 1, 2:  # 39 MiB each, of 64 MiB for rows
        table = cluster.table(f"{name}.rows", 1024)
        table.assign(range(10_000), np.full((10_000, 1024), value, np.float32))
        describe(cluster, name, table.name)
        release(cluster, name, tmp_path)
        cluster.models.delete(name)
    flags = "--memory-limit=256MiB", "--grace=1s"
    with serve(name, tmp_path, *flags) as (local, client):
        local.wait_for(paramo.Versions(name, tmp_path).rollback().version)
        wait_until(lambda: client.status()[0]["disk_bytes"] == 0)
        assert client.status()[0]["rows_read"] == 30_000
        assert (client.lookup({table.name: [5]}).rows[table.name] == 1).all()


@pytest.fixture(scope="module")
def shop(cluster, tmp_path_factory):
    store = tmp_path_factory.mktemp("store")
    make_model(cluster, "shop", init=paramo.Uniform(1))
    weight = np.arange(15_000, dtype=np.float32).reshape(3, -1)
    cluster.dense("shop", {"weight": weight})
    describe(cluster, "shop", "shop.rows", "shop.weight")
    paramo.Records(cluster, "shop.model").commit(
        {
            "value/größe": np.random.default_rng(0).bytes(4_000_001),
            "value/empty": b"",
            "replica/training": b"moments",
        }
    )
    release(cluster, "shop", store)
    with serve("shop", store, shards=2) as (_, client):
        yield client


def test_manifest_records_and_tensors(cluster, shop):
    served = shop.describe()
    assert served.manifest == cluster.models.show("shop")
    assert served.tables["shop.rows"][:3] == (32, 100, None)
    names = ["value/größe", "value/empty", "absent"]
    stored = paramo.Records(cluster, "shop.model").get(names)
    assert served.records[names[0]] == (stored[names[0]].version, 4_000_001)
    assert shop.records([*names, "replica/training"]) == {
        name: record.value for name, record in stored.items()
    }
    assert_array_equal(
        shop.tensors(["shop.weight"])["shop.weight"],
        np.arange(15_000).reshape(3, -1),
    )


def test_a_large_lookup_is_split(cluster, shop):
    keys = np.arange(300_000)[::-1].copy()
    got = shop.lookup({"shop.weight": [], "shop.rows": keys})
    rows = cluster.table("shop.rows").pull(keys)
    assert np.array_equal(got.rows["shop.rows"], rows)
    assert_array_equal(got.found["shop.rows"], keys < 100)
    assert len(got.rows["shop.weight"]) == 0


def test_a_client_needs_only_the_proto_file(cluster, shop):
    keys = range(90, 110)
    rows = cluster.table("shop.rows").pull(keys)
    for address in shop.address.split(","):
        with plain_channel(address) as channel:
            table = {"name": "shop.rows", "keys": keys}
            reply = call(channel, "Serving/Lookup", tables=[table] * 2)
        assert [x.values for x in reply.tables] == [rows.tobytes()] * 2
        assert list(reply.tables[0].found) == [key < 100 for key in keys]


def test_bad_requests_name_their_cause(shop):
    rows = {"name": "shop.rows"}
    search = {"table": "shop.rows", "queries": [1] * 32, "k": 1}
    with plain_channel(shop.address.split(",")[0]) as channel:
        for method, fields, cause in [
            ("Lookup", {"tables": [rows | {"keys": [1] * 70_000}]}, "limits"),
            ("Lookup", {"tables": [rows] * 4097}, "4096"),
            ("Lookup", {"target": {"shard_count": 3}}, "--shards"),
            ("Lookup", {"target": {"version": 2**64 - 1}}, "version"),
            ("ReadRecord", {"name": b"\xff"}, "no record"),
            ("ReadRecord", {"name": b"manifest", "offset": 2**63}, "offset"),
            ("Retrieve", search | {"k": 0}, "4096"),
            ("Retrieve", search | {"metric": 9}, "metric"),
            ("Retrieve", search | {"effort": 10**6}, "effort"),
        ]:
            with pytest.raises(grpc.RpcError) as raised:
                call(channel, f"Serving/{method}", **fields)
            assert cause in raised.value.details()


def test_bad_calls_name_their_cause(shop, address):
    missing, invalid = paramo.NotFound, paramo.InvalidArgument
    closed = paramo.Replicas(shop.address)
    closed.close()
    for attempt, error, cause in [
        (lambda: shop.lookup({"other": [1]}), missing, "no table `other`"),
        (lambda: shop.tensors(["other"]), missing, "no table `other`"),
        (lambda: shop.describe(version=9), missing, "version 9"),
        (paramo.Replicas(shop.address, model="x").describe, missing, "shop"),
        (lambda: shop.describe(version=0), invalid, "version is 0"),
        (lambda: shop.describe(deadline=0), invalid, "deadline is 0"),
        (lambda: shop.lookup([1]), invalid, "keys is a list"),
        (lambda: shop.records("manifest"), invalid, "names"),
        (lambda: shop.tensors(["shop.rows"]), invalid, "not a dense"),
        (lambda: shop.topk("shop.rows", [[1] * 16] * 2, 1), invalid, "dim 32"),
        (lambda: shop.topk("shop.rows", [np.nan] * 32, 1), invalid, "NaN"),
        (lambda: paramo.Replicas("no-port"), invalid, "no-port"),
        (paramo.Replicas(address).describe, paramo.FailedPrecondition, "serve"),
        (closed.describe, paramo.FailedPrecondition, "closed"),
    ]:
        with pytest.raises(error, match=cause):
            attempt()
    assert shop.lookup({"shop.rows": [1]}).found["shop.rows"].all()
