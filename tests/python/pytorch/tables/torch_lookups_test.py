"""One operation for all tables, and rows that are pulled early."""

import collections
import gc
import os
import random
import signal
import warnings
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from support.combinations import covering
from support.waiting import wait_until

import paramo
from paramo import _core

torch = pytest.importorskip("torch", reason="torch is not installed")

from support.lookup_models import (  # noqa: E402
    ROWS,
    Tables,
    batches,
    train,
    train_repeated,
    weights_of,
)
from torch import nn  # noqa: E402

import paramo.torch as remote  # noqa: E402
from paramo.torch.batch.call import Call  # noqa: E402
from paramo.torch.batch.cpu import CpuBatch  # noqa: E402

ADMISSION = {"admit_after": 2, "init": paramo.Normal(1)}


@pytest.fixture
def client(address):
    with paramo.connect(address) as client, warnings.catch_warnings():
        warnings.simplefilter("error", remote.DifferenceWarning)
        yield client


def adagrad(model):
    return torch.optim.Adagrad(model.parameters(), 0.05, eps=1e-3)


def distributed(model, client, name, **options):
    return remote.distribute(
        model, adagrad(model), client, name=name, existing="reset", **options
    )


def assert_same_bits(one, other):
    torch.testing.assert_close(one, other, rtol=0, atol=0)


def await_early_pull(client, pulls):
    wait_until(lambda: client.stats["pulls"] >= pulls)
    client.flush()


@pytest.fixture
def native_calls(monkeypatch):
    calls = collections.Counter()

    def counted(name, function):
        def call(*args, **options):
            calls[name] += 1
            return function(*args, **options)

        return call

    classes = [x for x in vars(_core).values() if isinstance(x, type)]
    classes.remove(_core.HostCall)  # a module's own call makes one
    for owner in (_core, *classes):
        for name, value in list(vars(owner).items()):
            if isinstance(value, property):
                getter = value.getter(counted(name, value.fget))
                monkeypatch.setattr(owner, name, getter)
            elif callable(value) and not isinstance(value, type | staticmethod):
                monkeypatch.setattr(owner, name, counted(name, value))
    return calls


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
def test_native_calls_do_not_grow_with_tables(
    client, name, native_calls, dense
):
    def count(sets):
        model, totals = Tables(sets), []
        with distributed(model, client, f"{name}-{sets}", dense=dense) as run:
            train(
                model,
                run,
                run.prefetch(batches(12)),
                before_step=lambda _: totals.append(native_calls.total()),
            )
        return np.diff(totals[:-1]).min()  # some steps also report or save

    # Timers add a few calls, but far fewer than the 25 further tables would.
    assert 0 < count(6) < count(1) + 10


def test_hashed_tables_and_bags_share_the_calls(client, name, native_calls):
    ids = torch.tensor([[-1, 2**50]])
    hashed = nn.ModuleList(
        remote.EmbeddingBag(None, 2, cluster=client, name=f"{name}-{i}")
        for i in range(5)
    )
    with distributed(hashed, client, name):
        native_calls.clear()
        sum([table(ids) for table in hashed]).sum().backward()
        for call in ("cover", "pool", "sum_gradients"):
            assert native_calls[call] == 1


PREFETCHED = {
    "alone": {},
    "bsp": {"sync": paramo.BSP()},
    "ssp": {"sync": paramo.SSP(1)},
    "hybrid": {"dense": "allreduce"},
    "admission": {"sync": paramo.BSP(), "table_options": ADMISSION},
    "codec": {"sync": paramo.BSP(), "table_options": {"codec": "bf16"}},
}


@covering(setting=list(PREFETCHED), accumulate=[1, 3])
def test_prefetch_gives_the_same_bits(client, name, setting, accumulate):
    options, results = PREFETCHED[setting], []
    data = batches(max(6, 3 * accumulate))
    for prefetches in (False, True):
        model = Tables()
        with distributed(model, client, name, **options) as optimizer:
            loader = optimizer.prefetch(data) if prefetches else data
            losses = train(model, optimizer, loader, accumulate)
            results.append((losses, weights_of(model)))
        client.models.delete(name)
    if "codec" in options.get("table_options", ()):  # pushes round at random
        torch.testing.assert_close(*results, rtol=0.02, atol=0.02)
        return
    assert_same_bits(*results)
    if "table_options" not in options:
        model = Tables()
        losses = train(model, adagrad(model), data, accumulate)
        torch.testing.assert_close(results[1], (losses, weights_of(model)))


@pytest.mark.parametrize(
    "accumulate", [pytest.param(1, marks=pytest.mark.soak), 2]
)
def test_two_workers_get_the_same_bits_through_a_failover(name, accumulate):
    seed = int(os.getenv("PARAMO_SEED") or random.randrange(2**32))
    print("PARAMO_SEED", seed)
    step, server = 2 + seed % 4, 1 + seed // 4 % 2

    def work(rank, prefetches):
        def kill(count):
            if prefetches and (rank, count) == (0, step):
                client.flush()
                os.kill(local.processes[server]["pid"], signal.SIGKILL)

        model, data = Tables(), batches(8 * accumulate, seed + rank)
        own = {"name": f"{name}-{prefetches}", "sync": paramo.BSP()}
        with (
            paramo.connect(local) as client,
            distributed(model, client, workers=2, **own) as optimizer,
        ):
            data = optimizer.prefetch(data) if prefetches else data
            losses = train(model, optimizer, data, accumulate, kill)
            return losses, weights_of(model)

    with (
        paramo.LocalCluster(servers=2, shards=4) as local,
        ThreadPoolExecutor() as pool,
    ):
        runs = [list(pool.map(work, range(2), [x, x])) for x in (0, 1)]
    assert_same_bits(*runs)


@pytest.mark.parametrize("sync", [None, paramo.BSP()])
def test_a_step_fetches_exactly_the_changed_rows(client, cluster, name, sync):
    """Batches overlap in 3 of 10 ids; another connection assigns a fourth."""
    dim = 4096
    model = nn.Embedding.from_pretrained(torch.zeros(50, dim), freeze=False)
    data = [torch.arange(7 * i, 7 * i + 10) for i in range(6)]
    plain, rows = torch.optim.SGD(model.parameters(), 1), []
    with remote.distribute(model, plain, client, name=name, sync=sync) as run:
        table, after = cluster.table(model._rows.name), client.stats
        for step, ids in enumerate(run.prefetch(data)):
            output = model(ids)
            if step:
                assert output[:, 0].tolist() == [-1] * 3 + [9] + [0] * 6
            output.sum().backward()
            if 0 < step < len(data) - 1:
                await_early_pull(client, after["pulls"] + 1)
            table.assign([7 * step + 10], np.full((1, dim), 9, np.float32))
            before = client.stats["bytes_received"]
            run.step()
            run.zero_grad()
            after = client.stats
            rows.append((after["bytes_received"] - before) // (4 * dim))
    assert rows == [10, 4, 4, 4, 4, 0]


def test_the_calls_of_a_table_pull_and_route_each_key_once(client, name):
    dim, ids = 4096, torch.arange(10)
    model = nn.Embedding(10, dim)
    with distributed(model, client, name) as optimizer:
        before = client.stats
        history, target, negatives = model(ids[:8]), model(ids[7]), model(ids)
        (history.sum() + target.sum() + negatives.sum()).backward()
        assert model.weight.grad[:, 0].tolist() == [2] * 7 + [3, 1, 1]
        optimizer.step()
        counts = {k: client.stats[k] - v for k, v in before.items()}
    assert counts["bytes_received"] // (4 * dim) == 10
    assert counts["keys_routed"] == 8 + 1 + 10  # the push reuses the plan


@pytest.mark.parametrize("uses_all", [False, True])
def test_calls_give_the_same_bits_however_they_are_pulled(uses_all):
    plain, alone, *others = train_repeated(uses_all, "cpu")
    torch.testing.assert_close(alone, plain)
    assert_same_bits(others, [alone, alone])


def test_ids_after_the_last_bag_get_no_gradient(client, name):
    model = nn.EmbeddingBag(6, 1, mode="sum", include_last_offset=True)
    ids, rows = torch.arange(6), model.weight.detach().clone()
    with distributed(model, client, name):
        short = model(ids, torch.tensor([0, 2]), ids + 1.0)
        whole = model(ids[3:], torch.tensor([0, 3]), ids[3:] + 1.0)
        torch.testing.assert_close(short[0], rows[0] + 2 * rows[1])
        (short + whole).backward()
        assert model.weight.grad[:, 0].tolist() == [1, 2, 0, 4, 5, 6]


def test_a_row_that_is_deleted_after_its_early_pull_is_gone(client, name):
    model = remote.Embedding(
        None, 2, cluster=client, name=name, init=paramo.Zeros()
    )
    with distributed(model, client, f"{name}-model") as optimizer:
        data, pulls = list(torch.tensor([[1], [2], [1]])), -1
        for ids in optimizer.prefetch(data):
            output = model(ids)
            assert not output.any()
            output.sum().backward()
            if ids == 2:
                await_early_pull(client, pulls + 1)
                assert client.table(name).pull([1]).all()
                client.table(name).delete([1])
            optimizer.step()
            optimizer.zero_grad()
            pulls = client.stats["pulls"]


def overwriting():
    buffer = batches(1)[0]
    for ids in [batches(1)[0], *batches(7)]:  # the first two are equal
        buffer.numpy()[:] = ids.numpy()
        yield buffer


def sampling():
    return (torch.randint_like(ids, ROWS) for ids in batches(8))


def reshuffling():
    for _ in range(2):
        yield from torch.stack(batches(4))[torch.randperm(4)]


@pytest.mark.parametrize("accumulate", [1, 2])
def test_a_sampling_loader_keeps_its_random_numbers(client, name, accumulate):
    def run(prefetches):
        model = Tables(dropout=0.5)
        with distributed(model, client, name) as optimizer:
            data = optimizer.prefetch(sampling()) if prefetches else sampling()
            # As an evaluation after the step would.
            optimizer.register_step_post_hook(lambda *_: torch.rand(1))
            torch.manual_seed(5)
            return train(model, optimizer, data, accumulate)

    with pytest.warns(remote.DifferenceWarning, match="its own generator"):
        assert_same_bits(run(False), run(True))


@pytest.mark.parametrize(
    "loader, dropout", [(overwriting, 0), (reshuffling, 0), (reshuffling, 0.5)]
)
def test_reading_ahead_changes_no_batch(client, name, loader, dropout):
    results = []
    for prefetches in (False, True):
        model = Tables(dropout=dropout)
        with distributed(model, client, name) as optimizer:
            data = optimizer.prefetch(loader()) if prefetches else loader()
            torch.manual_seed(5)
            results.append(train(model, optimizer, data))
    assert_same_bits(*results)


@pytest.mark.parametrize("keeps_position", [False, True])
def test_a_data_loader_is_read_early_beside_dropout(
    client, name, keeps_position
):
    model, read, ahead = Tables(dropout=0.5), [], []
    loader = torch.utils.data.DataLoader(
        batches(6),
        batch_sampler=remote.Sampler(6, 1) if keeps_position else None,
        shuffle=not keeps_position,
        collate_fn=lambda items: read.append(None) or items[0],
    )
    with distributed(model, client, name) as optimizer:
        data = optimizer.prefetch(loader)
        data = optimizer.batches(data) if keeps_position else data
        train(model, optimizer, data, 1, lambda x: ahead.append(len(read) - x))
    assert ahead == [0, 0, 1, 1, 1, 0]


JOINS = {
    "cat": lambda a, b: torch.cat([a, b, a], -1),
    "rows": lambda a, b: torch.cat([a, b]),
    "stack": lambda a, b: torch.stack([a, b], 1),
    "last": lambda a, b: torch.stack([a, b], -1),
    "views": lambda a, b: torch.cat([a.unsqueeze(1), b.view(4, 1, 2)], 1),
    "wide": lambda a, b: torch.cat([a.view(2, 4), b.view(2, 4)], 1),
    "dense": lambda a, b: torch.cat([torch.ones(3, 4).T, a], 1) * b.sum(),
    "types": lambda a, b: torch.cat([a, b, torch.ones(4, 1).double()], 1),
    "empty": lambda a, b: torch.cat([a, torch.ones(0), b], 1),
    "again": lambda a, b: torch.cat([a, b], 1).mul_(2).sum() * a + b,
    "changed": lambda a, b: torch.cat([a.view(4, 2), b, a.mul_(3)], 1),
}


@pytest.mark.parametrize("join", JOINS)
def test_concatenated_outputs_match_pytorch(client, name, join):
    plain, ids = nn.Embedding(5, 2), torch.tensor([4, 0, 4, 1])
    model = nn.Embedding.from_pretrained(plain.weight.detach().clone(), False)
    results = []
    with distributed(model, client, name):
        for module in (plain, model):
            result = JOINS[join](module(ids), module(ids // 2))
            result.square().sum().backward()
            results.append((result, module.weight.grad[:].clone() + 0))
        torch.testing.assert_close(*results)


def test_a_failed_backward_pass_adds_nothing_to_the_next(client, name):
    model, ids = nn.Embedding(5, 1), torch.tensor([3])
    with distributed(model, client, name):
        failing, handed = model(ids), model(ids)
        failing.register_hook(lambda _: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            (failing + handed).backward()
        model.zero_grad()
        model(ids).backward()
        assert model.weight.grad.tolist() == [[0], [0], [0], [1], [0]]


def test_rows_are_freed_without_the_garbage_collector(client, name):
    def count():
        return sum(type(x) in (Call, CpuBatch) for x in gc.get_objects())

    model = Tables()
    with distributed(model, client, name) as optimizer:
        gc.collect()
        gc.disable()
        before = count()
        try:
            train(model, optimizer, optimizer.prefetch(batches(6)))
            assert count() == before
        finally:
            gc.enable()
