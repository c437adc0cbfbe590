"""`Table.topk` against NumPy, also while servers fail."""

from concurrent.futures import ThreadPoolExecutor

import numpy as np
import paramo
import pytest
from numpy.testing import assert_allclose, assert_array_equal
from support.storage_cluster import FAILOVER, StorageCluster
from support.waiting import wait_until


def small_integers(seed, *shape):
    """Their dot products are exact in float32, and often equal."""
    return np.random.default_rng(seed).integers(-3, 4, shape).astype(np.float32)


def fill(table, rows, seed=0):
    keys = np.unique(np.random.default_rng(seed).integers(
        0, 2**64, rows, np.uint64))
    values = small_integers(seed, rows, table.dim)
    table.assign(keys, values)
    return keys, values


def expected(keys, values, queries, k):
    """`keys` ascend, so a stable sort breaks ties by key."""
    scores = queries @ values.T
    order = np.argsort(-scores, kind="stable")[:, :k]
    return keys[order], np.take_along_axis(scores, order, 1)


def assert_same(result, keys_and_scores):
    assert_array_equal(result.keys, keys_and_scores[0])
    assert_array_equal(result.scores, keys_and_scores[1])


@pytest.mark.parametrize("storage", ["f32", "f16", "bf16"])
@pytest.mark.parametrize(("dim", "k"), [(1, 1), (7, 50), (130, 4096)])
def test_dot_products_rank_as_in_numpy(cluster, name, storage, dim, k):
    table = cluster.table(name, dim=dim, rule=paramo.Adam(), storage=storage,
                          codec="int8")
    keys, values = fill(table, 5000)
    queries = small_integers(1, 5, dim)
    result = table.topk(queries, k)
    assert (result.keys.dtype, result.scores.dtype) == (np.uint64, np.float32)
    assert_same(result, expected(keys, values, queries, k))


def test_cosines_rank_as_in_pytorch(cluster, name):
    torch = pytest.importorskip("torch")
    random = torch.Generator().manual_seed(0)
    values = torch.randn(2000, 24, generator=random) * torch.logspace(
        -3, 3, 2000)[:, None]
    queries = torch.randn(3, 24, generator=random, requires_grad=True)
    table = cluster.table(name, dim=24)
    table.assign(range(2000), values)
    best = torch.cosine_similarity(queries[:, None], values, dim=2).topk(10)
    result = table.topk(queries, 10, "cosine")
    assert result.keys.tolist() == best.indices.tolist()
    assert_allclose(result.scores, best.values.detach(), atol=1e-6)


@pytest.mark.parametrize("metric", ["dot", "cosine"])
def test_a_single_query_ranks_as_it_does_in_a_batch(cluster, name, metric):
    table = cluster.table(name, dim=19)
    keys, _ = fill(table, 30_000)
    table.delete(keys[::7])
    queries = small_integers(1, 8, 19)
    for query, *right in zip(queries, *table.topk(queries, 50, metric),
                             strict=True):
        assert_same(table.topk(query, 50, metric), right)


def test_filters_choose_the_candidates(table):
    keys, values = fill(table, 9000)
    queries = small_integers(1, 3, 4)
    for options, kept in (
            ({"exclude": keys[::2]}, slice(1, None, 2)),
            ({"exclude": set(keys[:3].tolist())}, slice(3, None)),
            ({"allow": np.tile(keys[::2], 2)}, slice(0, None, 2)),
            ({"allow": keys[:5], "exclude": keys[3:]}, slice(3)),
            ({"allow": [12345]}, slice(0)),
            ({"allow": []}, slice(0))):
        assert_same(table.topk(queries, 20, **options),
                    expected(keys[kept], values[kept], queries, 20))
    with pytest.raises(paramo.InvalidArgument, match="limit is 131072"):
        table.topk(queries, 1, allow=np.arange(2**17), exclude=[1])


def test_only_stored_rows_are_candidates(cluster, name):
    table = cluster.table(name, dim=2, init=paramo.Constant(9), admit_after=2)
    assert table.topk([[1, 1]], 3).keys.shape == (1, 0)
    table.assign([1, 2, 3], [[-1, 0], [-2, 0], [5, 5]])
    table.delete([3])
    table.push([4], [[1, 1]])  # awaits admission
    assert_same(table.topk([1, 1], 3), ([1, 2], [-1, -2]))
    assert_same(table.topk([0, 0], 3, "cosine"), ([1, 2], [0, 0]))
    assert table.topk(np.empty((0, 2), np.float32), 3).keys.shape == (0, 3)


@pytest.mark.parametrize(("queries", "k", "metric", "message"), [
    ([[0, 0, 0, 0], [0, np.nan, 0, 0]], 1, "dot", "query 1 holds a NaN"),
    ([np.inf, 0, 0, 0], 1, "cosine", "an infinity"),
    ([[1, 2]], 1, "dot", r"needs \(q, 4\)"),
    (np.zeros((1, 1, 4), np.float32), 1, "dot", r"needs \(q, 4\)"),
    (np.zeros(4), 1, "dot", "float32 is needed"),
    ([0] * 4, 0, "dot", "k is 0"),
    ([0] * 4, 1.5, "dot", "k is 1.5"),
    ([0] * 4, 4097, "dot", "1 to 4096"),
    ([0] * 4, 1, "l2", "one of dot, cosine"),
    (np.zeros((4097, 4), np.float32), 1, "dot", "at most 4096"),
    (np.zeros((129, 4), np.float32), 4096, "dot", "at most 128"),
])
def test_bad_arguments_are_refused(table, queries, k, metric, message):
    with pytest.raises(paramo.InvalidArgument, match=message):
        table.topk(queries, k, metric)


def test_a_dropped_table_is_reported(cluster, table):
    cluster.drop(table.name)
    with pytest.raises(paramo.NotFound):
        table.topk([0] * 4, 1)


def test_many_searches_at_once_wait_for_their_turn(table):
    keys, values = fill(table, 5000)
    queries = small_integers(1, 64, 4)
    with ThreadPoolExecutor(24) as pool:
        results = list(pool.map(lambda _: table.topk(queries, 3), range(24)))
    right = expected(keys, values, queries, 3)
    for result in results:
        assert_same(result, right)


def test_a_search_sends_one_request_to_each_server(tmp_path):
    def count_requests(kept, options):
        def total():
            return sum(servers.metric(name, "paramo_search_pages_total")
                       for name in servers.servers)

        before = total()
        result = table.topk(queries, 20, **options)
        assert_same(result, expected(keys[kept], values[kept], queries, 20))
        return total() - before

    with StorageCluster(tmp_path, servers=2, shards=64) as servers:
        servers.start()
        with paramo.connect(servers.address) as cluster:
            table = cluster.table("t", dim=4)
            keys, values = fill(table, 2000)
            queries = small_integers(1, 2, 4)
            for options, kept, requests in (
                    ({}, slice(None), 2),
                    ({"allow": keys[::2]}, slice(0, None, 2), 2),
                    ({"exclude": [keys[::2]] * 2}, slice(1, None, 2), 2),
                    ({"allow": keys[:1]}, slice(1), 1)):
                # A busy machine can make a page run out of time.
                assert requests == min(count_requests(kept, options)
                                       for _ in range(5))


def test_evicted_rows_are_ranked_through_a_failover(tmp_path):
    with StorageCluster(tmp_path, servers=2, shards=4, failure_timeout=FAILOVER,
                        flags=["--flush-interval=100ms"]) as servers:
        servers.start()
        with (paramo.connect(servers.address, deadline=120) as cluster,
              ThreadPoolExecutor(1) as pool):
            table = cluster.table("t", dim=64, memory_budget=1 << 20)
            keys, values = fill(table, 20_000)
            table.delete(keys[:100])
            wait_until(lambda: all(
                servers.metric(name, "paramo_rows_evicted_total") > 10_000
                for name in servers.servers), period=0.1)
            # So many queries take several pages for each server.
            queries = np.tile(small_integers(1, 16, 64), (256, 1))
            right = [np.tile(part, (256, 1)) for part in expected(
                keys[100:], values[100:], queries[:16], 20)]
            assert_same(
                table.topk(queries[:2], 20, allow=keys[:400]),
                expected(keys[100:400], values[100:400], queries[:2], 20))
            searches = [pool.submit(table.topk, queries, 20) for _ in range(2)]
            searches[0].result()
            servers.kill("server-1")
            for search in searches:
                assert_same(search.result(), right)
