"""Approximate searches and per-query exclusions, against exact answers."""

import numpy as np
import pytest
from numpy.testing import assert_array_equal
from support.serving import page, release, serve
from support.versions import describe, make_model
from support.waiting import wait_until

import paramo

ROWS = 8000
CENTRES = np.random.default_rng(0).standard_normal((40, 32), np.float32)


def clustered(random, count):
    """Vectors in clusters, whose lengths vary as those of trained rows do."""
    rows = random.choice(CENTRES, count) + random.normal(0, 0.4, (count, 32))
    return (rows * random.lognormal(0, 0.5, (count, 1))).astype(np.float32)


def metric_sum(local, name, label=""):
    return sum(
        float(line.split()[-1])
        for address in local.metrics_addresses
        for line in page(address, "/metrics")[1].splitlines()
        if line.split("{")[0].split(" ")[0] == f"paramo_serve_{name}"
        and label in line
    )


def await_indexes(local):
    wait_until(lambda: metric_sum(local, "indexes_pending") == 0, 0.1)


def recall(found, exact):
    keys = np.concatenate([x.keys for x in found])
    return np.mean([np.isin(*x) for x in zip(exact.keys, keys, strict=True)])


@pytest.mark.parametrize(
    ("metric", "shards", "storage"), [("dot", 1, "f32"), ("cosine", 2, "bf16")]
)
def test_recall_holds_from_the_first_query_and_through_increments(
    cluster, name, tmp_path, metric, shards, storage
):
    random = np.random.default_rng(shards)
    table = cluster.table(f"{name}.rows", 32, storage=storage)
    table.assign(range(ROWS), clustered(random, ROWS))
    describe(cluster, name, table.name)
    release(cluster, name, tmp_path)

    def search(queries, k=10, **options):
        return client.topk(table.name, queries, k, metric, **options)

    def approximately(queries, k, exclude=None, **options):
        """A scan of so few rows would be cheaper for larger calls."""
        return [
            search(
                queries[i : i + 2],
                k,
                approximate=True,
                **options,
                exclude=None if exclude is None else exclude[i : i + 2],
            )
            for i in range(0, len(queries), 2)
        ]

    def check(version):
        queries = clustered(random, 150)
        seen = search(queries, 20, version=version).keys
        for k, exclude in (10, None), (100, None), (10, seen):
            found = approximately(queries, k, exclude, version=version)
            assert {x.version for x in found} == {version}
            exact = search(queries, k, exclude=exclude, version=version)
            assert recall(found, exact) >= 0.95
        # No replaced row is returned with its old score.
        again = search(queries[-1], allow=found[-1].keys[-1], version=version)
        assert_array_equal(found[-1].scores[-1], again.scores)

    # The first version must keep its index until the last check.
    flags = f"--approximate={table.name}:{metric}", "--grace=1h"
    with serve(name, tmp_path, *flags, shards=shards) as (local, client):
        await_indexes(local)
        check(1)
        for changed in [2500, *[50] * 5]:  # the first needs its own tuning
            table.delete(np.unique(search(clustered(random, 5)).keys))
            keys = random.choice(ROWS + 500, changed, replace=False)
            table.assign(keys, clustered(random, changed))
            last = release(cluster, name, tmp_path)
        local.wait_for(last)
        await_indexes(local)
        check(last)
        check(1)
        indexed = metric_sum(local, "search_queries_total", '"index"')
        assert indexed > 0.75 * metric_sum(local, "search_queries_total")
        target = metric_sum(local, "search_recall_target")
        assert shards * 0.95 == target <= metric_sum(local, "search_recall")
        queries = clustered(random, 100)
        exact = search(queries)
        least = recall(approximately(queries, 10, effort=1), exact)
        assert least < recall(approximately(queries, 10), exact)
        other = "dot" if metric == "cosine" else "cosine"
        with pytest.raises(paramo.FailedPrecondition, match="--approximate"):
            client.topk(table.name, queries, 10, other, approximate=True)


def test_each_query_excludes_its_own_keys(cluster, name, tmp_path):
    table = make_model(cluster, name, 50, init=paramo.Normal(1))
    release(cluster, name, tmp_path)
    queries = CENTRES[:3]
    order = table.topk(queries, 50).keys
    ragged = [order[0, :2], [], set(order[2, :48].tolist())]
    with serve(name, tmp_path, shards=2) as (_, client):
        for topk in (
            table.topk,
            lambda *x, **y: client.topk(table.name, *x, **y),
        ):
            keys, scores = topk(queries, 3, exclude=ragged)
            assert_array_equal(keys[:2], [order[0, 2:5], order[1, :3]])
            assert keys[2].tolist() == [*order[2, 48:].tolist(), 2**64 - 1]
            assert scores[2, 2] == -np.inf
            found = topk(queries, 3, allow=range(50), exclude=order[:, :4])
            assert_array_equal(found.keys, order[:, 4:7])
            with pytest.raises(paramo.InvalidArgument, match="2 lists.* 3 q"):
                topk(queries, 3, exclude=order[:2])
