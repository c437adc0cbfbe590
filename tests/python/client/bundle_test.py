"""Calls over many tables take one section per shard."""

import numpy as np
import pytest
from support.storage_cluster import StorageCluster

import paramo

SHARDS = 64


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with StorageCluster(tmp_path_factory.mktemp("bundle"), shards=SHARDS) as it:
        it.start()
        yield it


@pytest.fixture
def client(servers):
    with paramo.connect(servers.address) as client:
        yield client


def make_tables(client, name, count, **options):
    options["rule"] = paramo.SGD(lr=1)
    specs = [(f"{name}-{i}", 1 + i % 3, options) for i in range(count)]
    return [table for table, _ in client._tables(specs)]


def ones(table, keys):
    return keys, np.ones((len(keys), table.dim), np.float32)


def counted(client, call):
    before = client.stats
    call()
    return {key: value - before[key] for key, value in client.stats.items()}


@pytest.mark.parametrize("count", [26, 200])
def test_a_step_has_one_section_and_record_per_shard(client, name, count):
    tables = make_tables(client, name, count)
    keys = np.arange(2000) % 1000
    push = {table: ones(table, keys) for table in tables}
    first = client.push(push)
    assert first.applied == count * SHARDS

    def step():
        rows = client.pull(dict.fromkeys(tables, keys))
        assert all((rows[table] == -2).all() for table in tables)
        assert client.push(push).lsn == first.lsn + 1

    counts = counted(client, step)
    assert counts["pull_sections"] == counts["push_sections"] == SHARDS
    assert counts["keys_routed"] == count * len(keys)  # not again for the push
    assert (tables[-1].pull(keys) == -4).all()


def test_keys_that_change_after_the_pull_are_routed_again(client, name):
    (table,) = make_tables(client, name, 1)
    keys = np.arange(500, dtype=np.uint64)
    table.push(*ones(table, keys))
    table.pull(keys)
    keys[-1] = 0
    table.push(*ones(table, keys))
    assert table.pull([0, 1, 499])[:, 0].tolist() == [-3, -2, -1]


def test_tables_keep_their_own_codec_and_durability(client, name):
    tables = [
        *make_tables(client, name + "a", 2, durability="synced", codec="bf16"),
        *make_tables(client, name + "b", 2, codec="f16"),
        *make_tables(client, name + "c", 2),
    ]
    keys = np.arange(3000)
    counts = counted(
        client, lambda: client.push({t: ones(t, keys) for t in tables})
    )
    assert counts["push_sections"] == 2 * SHARDS
    for rows in client.pull(dict.fromkeys(tables, keys)).values():
        assert (rows == -1).all()


def test_an_error_names_its_table_and_spares_the_others(client, name):
    tables = make_tables(client, name, 3)
    keys = np.arange(3000)
    push = {table: ones(table, keys) for table in tables}
    push[tables[1]][1][:] = np.nan
    with pytest.raises(paramo.InvalidArgument, match="NaN") as caught:
        client.push(push)
    assert (caught.value.table, caught.value.applied) == (
        tables[1].name,
        "partly",
    )
    assert [t.pull(keys).mean() for t in tables] == [-1, 0, -1]

    client.drop(tables[1].name)
    with pytest.raises(paramo.NotFound) as caught:
        client.pull(dict.fromkeys(tables, keys))
    assert caught.value.table == tables[1].name


def test_bundles_of_evicted_rows_are_replayed(tmp_path, name):
    keys = np.arange(20_000)
    with StorageCluster(tmp_path, shards=8) as servers:
        servers.start()
        with paramo.connect(servers.address) as client:
            tables = make_tables(client, name, 2, memory_budget=1 << 16)
            tables += make_tables(client, name + "r", 2)
            for _ in range(5):
                client.push({table: ones(table, keys) for table in tables})
            names = [table.name for table in tables]
        servers.kill()
        servers.start()
        with paramo.connect(servers.address) as client:
            rows = client.pull({client.table(name): keys for name in names})
            assert all((values == -5).all() for values in rows.values())
