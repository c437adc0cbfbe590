"""Results and errors of collectives, with one thread per rank."""

import socket
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

import paramo

REDUCTIONS = {"sum": np.sum, "min": np.min, "max": np.max}


@pytest.fixture
def run(cluster, name):
    """Runs body(group) on every rank and returns the results by rank."""

    def run_ranks(size, body, timeout=30):
        def member(rank):
            with cluster.group(name, size, rank=rank, timeout=timeout) as group:
                assert (group.rank, group.size, group.generation) == (
                    rank,
                    size,
                    1,
                )
                return body(group)

        with ThreadPoolExecutor(size) as pool:
            return list(pool.map(member, range(size)))

    return run_ranks


@pytest.mark.parametrize("size", [1, 2, 3, 4, 5])
def test_all_reduce_is_bit_identical_on_all_ranks(run, size):
    # The last two end just past a chunk and just past a wave of chunks.
    counts = [0, 1, 3, 7, 1021, size * 65536 + 1, size * 262144 + 3]
    rng = np.random.default_rng(size)
    inputs = [rng.standard_normal((size, n), np.float32) for n in counts]
    results = run(
        size, lambda g: [g.all_reduce(x[g.rank].copy()) for x in inputs]
    )
    for index, values in enumerate(inputs):
        assert len({result[index].tobytes() for result in results}) == 1
        np.testing.assert_allclose(
            results[0][index], values.sum(0, "f8"), atol=5e-6
        )


@pytest.mark.parametrize("size", [1, 2, 3, 5])
def test_random_calls_match_numpy(run, size):
    def body(group):
        rng = np.random.default_rng(size)
        for _ in range(25):
            dtype = rng.choice(["f4", "f8", "i4", "i8", "u1"])
            op = rng.choice(list(REDUCTIONS))
            shape = (size, size, rng.choice([0, 1, 13, 40001]))
            values = rng.integers(-99, 99, shape).astype(dtype)
            total = REDUCTIONS[op](values, axis=0).astype(dtype)
            own, (root, peer) = values[group.rank], rng.integers(size, size=2)
            assert np.array_equal(group.all_reduce(own.copy(), op), total)
            assert np.array_equal(
                group.reduce_scatter(own, op), total[[group.rank]]
            )
            assert np.array_equal(group.all_gather(own), values)
            assert np.array_equal(
                group.broadcast(own.copy(), root), values[root]
            )
            if group.rank == root != peer:
                group.send(own, peer)
            elif group.rank == peer != root:
                assert np.array_equal(
                    group.receive(own.copy(), root), values[root]
                )

    run(size, body)


@pytest.mark.parametrize("size", [2, 3, 4, 5])
def test_bytes_sent_are_within_one_percent_of_the_optimum(run, size):
    def body(group):
        group.all_reduce(np.ones(1_000_003, np.float32))
        return group.bytes_sent

    optimum = 2 * (size - 1) / size * 4 * 1_000_003
    assert run(size, body) == pytest.approx([optimum] * size, rel=0.01)


def test_the_cpp_all_reduce_allows_an_overlapping_output(run):
    def body(group):
        values = np.arange(200_002)
        group._run("all_reduce", values[1:], values[:-1])
        assert np.array_equal(values[:-1], 3 * np.arange(1, 200_002))

    run(3, body)


def test_torch_parameters_are_updated_in_place(run):
    torch = pytest.importorskip("torch")

    def body(group):
        parameter = torch.nn.Parameter(torch.ones(2))
        group.all_reduce(parameter)
        assert parameter.tolist() == [2, 2]

    run(2, body)


def test_mean_nan_and_strided_arrays(run):
    def body(group):
        matrix = np.full((2, 2), float(group.rank))
        group.all_reduce(matrix[:, 0], "mean")
        assert matrix.tolist() == [[1, group.rank]] * 2
        for op in REDUCTIONS:
            values = np.full(3, np.nan if group.rank == 1 else 1.0)
            assert np.isnan(group.all_reduce(values, op)).all()
        assert group.all_gather(group.rank).tolist() == [0, 1, 2]

    run(3, body)


@pytest.mark.parametrize(
    ("call", "text"),
    [
        (lambda g: g.all_reduce(np.ones(5)), "all_reduce(float64[5], sum)"),
        (lambda g: g.all_reduce(np.ones(4, "i8")), "all_reduce(int64[4], sum)"),
        (
            lambda g: g.all_reduce(np.ones(4), "max"),
            "all_reduce(float64[4], max)",
        ),
        (lambda g: g.broadcast(np.ones(4), 7), "broadcast(float64[4], root 7)"),
    ],
)
def test_a_mismatch_names_the_ranks_and_keeps_the_group(run, call, text):
    def body(group):
        values = np.ones(4)
        with pytest.raises(paramo.InvalidArgument) as error:
            call(group) if group.rank == 1 else group.all_reduce(values)
        assert f"rank 1 called {text}" in error.value.message
        assert (
            "ranks 0, 2 called all_reduce(float64[4], sum)"
            in error.value.message
        )
        assert group.all_reduce(values).tolist() == [3] * 4

    run(3, body)


def test_invalid_calls_name_the_cause(run):
    def body(g):
        exchange = g.send if g.rank == 0 else g.receive
        for text, call in {
            "rank 1 called receive": lambda: exchange(
                np.ones(g.rank), 1 - g.rank
            ),
            "ranks 0, 1 called send": lambda: g.send(np.ones(1), 1 - g.rank),
            "cannot exchange": lambda: g.send(np.ones(1), g.rank),
            "no such rank": lambda: g.broadcast(np.ones(1), 2),
            "floating-point": lambda: g.all_reduce(np.ones(1, "i4"), "mean"),
            "one output for each rank": lambda: g.reduce_scatter(np.ones(3)),
            "complex64": lambda: g.all_reduce(np.ones(1, "c8")),
            "in place": lambda: g.all_reduce([1.0]),
            "read-only": lambda: g.all_reduce(np.broadcast_to(1.0, 2)),
            "op must be": lambda: g.all_reduce(np.ones(1), "avg"),
        }.items():
            with pytest.raises(paramo.InvalidArgument, match=text):
                call()
        g.barrier()

    run(2, body)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"size": 0}, "size"),
        ({"size": 257}, "size"),
        ({"size": -1}, "size"),
        ({"min_size": 2}, "min_size"),
        ({"lease": 0.01}, "lease"),
        ({"timeout": float("nan")}, "timeout"),
        ({"name": "A b"}, "group name"),
        ({"listen": "nonsense"}, "port"),
        ({"listen": "0.0.0.0:0"}, "insecure"),
        ({"size": 2, "timeout": 1}, "1 of 2 members are present"),
    ],
)
def test_joining_fails_with_the_cause(cluster, name, options, text):
    with pytest.raises(paramo.ParamoError) as error:
        cluster.group(**{"name": name, "size": 1, **options})
    assert text in error.value.message


def test_refused_joiners_do_not_disturb_the_group(cluster, name):
    with cluster.group(name, 1) as group:
        with pytest.raises(
            paramo.InvalidArgument, match=r"has size 1.*for size 2"
        ):
            cluster.group(name, 2)
        with pytest.raises(paramo.DeadlineExceeded, match="ranks are taken"):
            cluster.group(name, 1, timeout=1)
        group.barrier()
    with pytest.raises(paramo.FailedPrecondition, match="closed"):
        group.barrier()


def test_a_joiner_does_not_start_a_finished_group_anew(cluster, name):
    options = {"max_size": 2, "lease": 60}
    with ThreadPoolExecutor(1) as pool:
        with cluster.group(name, 1, **options) as group:
            late = pool.submit(cluster.group, name, 1, **options)
            with pytest.raises(paramo.Aborted, match="is joining"):
                while True:
                    group.barrier()
        with pytest.raises(paramo.FailedPrecondition, match="ended while"):
            late.result()
    with cluster.group(name, 1) as group:  # the name is free for a new run
        assert group.generation == 1


@pytest.fixture
def pair(cluster, name, request):
    timeout = getattr(request, "param", 60)
    with ThreadPoolExecutor(2) as pool:
        first, second = pool.map(
            lambda rank: cluster.group(name, 2, rank=rank, timeout=timeout),
            range(2),
        )
        with first, second:
            yield pool, first, second


@pytest.mark.parametrize("pair", [2], indirect=True)
def test_a_rank_that_never_calls_is_named(pair):
    with pytest.raises(paramo.DeadlineExceeded, match="for rank 1"):
        pair[1].barrier()


def test_abort_between_calls_reaches_the_peers(pair):
    _, first, second = pair
    first.abort()
    with pytest.raises(paramo.Aborted, match=r"rank 0 .* aborted"):
        second.barrier()


def test_abort_ends_a_call_and_the_group_reforms(pair):
    pool, first, second = pair
    blocked = pool.submit(first.receive, np.ones(1), 1)
    first.abort()
    assert isinstance(blocked.exception(), paramo.Aborted)
    with pytest.raises(paramo.Aborted, match="rank 0"):
        second.barrier()
    assert list(pool.map(paramo.Group.reform, [first, second], [4, 5])) == [
        5,
        5,
    ]
    assert (first.generation, first.source) == (2, 1)


def test_an_all_reduce_that_fails_midway_restores_the_array(pair):
    pool, *groups = pair
    original = np.arange(1, 16_000_004, dtype=np.float32)
    for _ in range(20):  # until the abort arrives before the call completes
        arrays = [original.copy(), original.copy()]
        calls = list(map(pool.submit, [g.all_reduce for g in groups], arrays))
        while arrays[0][0] == 1 and not calls[0].done():
            pass
        for group in groups:
            group.abort()
        for call, array in zip(calls, arrays, strict=True):
            assert np.array_equal(
                array, original * (1 if call.exception() else 2)
            )
        if any(call.exception() for call in calls):
            return
        list(pool.map(paramo.Group.reform, groups))
    pytest.fail("no call was aborted")


def test_a_wrong_advertised_address_is_reported(local, cluster, name):
    with (
        socket.socket() as refusing,
        ThreadPoolExecutor(1) as pool,
        paramo.connect(local.address) as other,
    ):
        refusing.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{refusing.getsockname()[1]}"
        first = pool.submit(
            other.group, name, 2, rank=0, min_size=2, advertise=address
        )
        with pytest.raises(paramo.Unavailable, match=address):
            cluster.group(name, 2, rank=1, min_size=2)
    assert isinstance(first.exception(), paramo.Cancelled)  # by closing `other`
