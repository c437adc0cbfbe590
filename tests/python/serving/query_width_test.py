"""A search must state `dim` once a table's width differs among versions."""

import contextlib
import json

import grpc
import numpy as np
import pytest
from support.serving import plain_channel, release, serve
from support.tls import call

import paramo


def publish(cluster, name, store, widths, has_shapes):
    """Replaces the model's tables, whose entries have other names."""
    entries = {}
    for entry, dim in widths.items():
        table = f"{name}.{entry}"
        with contextlib.suppress(paramo.NotFound):
            cluster.drop(table)
        cluster.table(table, dim).assign([1], np.ones((1, dim), np.float32))
        entries[entry] = {"placement": "table", "table": table}
        if has_shapes:
            entries[entry]["shape"] = [None, dim]
    manifest = {"format": 1, "origin": name, "entries": entries}
    paramo.Records(cluster, f"{name}.model").commit(
        {"manifest": json.dumps(manifest).encode()}
    )
    return release(cluster, name, store)


def count_queries(local, table, **fields):
    """Searches with eight numbers."""
    search = {"table": table, "queries": [1.0] * 8, "k": 1} | fields
    with plain_channel(local.addresses[0]) as link:
        return len(call(link, "Serving/Retrieve", **search).counts)


def assert_needs_dim(local, name, dim):
    for table in "items", f"{name}.items":
        with pytest.raises(grpc.RpcError, match="set `dim`") as refusal:
            count_queries(local, table)
        assert refusal.value.code() == grpc.StatusCode.INVALID_ARGUMENT
        assert count_queries(local, table, dim=dim) == 8 // dim
    assert count_queries(local, "users") == 4


@pytest.mark.parametrize("has_shapes", [True, False])
def test_a_search_needs_dim_after_a_change_of_width(
    cluster, name, tmp_path, has_shapes
):
    def publish_items(dim):
        widths = {"items": dim, "users": 2}
        return publish(cluster, name, tmp_path, widths, has_shapes)

    publish_items(8)
    with serve(name, tmp_path, shards=2) as (local, _):
        local.wait_for(publish_items(8))
        assert count_queries(local, "items") == 1

        local.wait_for(publish_items(4))
        assert_needs_dim(local, name, 4)
        local.wait_for(publish_items(4))
        for index in range(2):
            local.restart(index)
        assert_needs_dim(local, name, 4)


def test_a_search_needs_dim_after_a_rollback(cluster, name, tmp_path):
    first = publish(cluster, name, tmp_path, {"items": 4, "users": 2}, True)
    with serve(name, tmp_path) as (local, _):
        assert count_queries(local, "items") == 2
        wider = {"items": 8, "users": 2}
        local.wait_for(publish(cluster, name, tmp_path, wider, True))
        paramo.Versions(name, tmp_path).rollback()
        local.wait_for(first)
        assert_needs_dim(local, name, 4)
