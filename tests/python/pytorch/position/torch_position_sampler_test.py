"""The order of a sampler, and how steps advance its position."""

import itertools
import random

import numpy as np
import pytest
from support import young_cluster

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

import position_runs  # noqa: E402
from position_runs import kill, numbers, plain_model, step, take  # noqa: E402
from support.lookup_models import count_waits  # noqa: E402
from torch.utils.data import (  # noqa: E402
    DataLoader,
)

from paramo.torch import DifferenceWarning, Sampler  # noqa: E402
from paramo.torch.data.order import Order  # noqa: E402

pytestmark, client = position_runs.MARKS, position_runs.client
young_clusters, address, cluster = young_cluster.FIXTURES


def test_an_order_is_a_permutation_that_differs_by_seed_and_epoch():
    for count in (
        1,
        2,
        3,
        255,
        256,
        257,
        *random.Random(0).sample(range(9999), 9),
    ):
        found = Order(count, 5, 1).examples(np.arange(count, dtype=np.uint64))
        assert sorted(found.tolist()) == list(range(count))
    positions = np.arange(1000, dtype=np.uint64)
    orders = [
        Order(1000, *x).examples(positions) for x in [(0, 0), (0, 1), (1, 0)]
    ]
    matrix = np.corrcoef([positions, *orders])
    assert np.abs(matrix - np.eye(4)).max() < 0.15


def test_the_stored_order_never_changes():
    found = Order(2**40, 7, 3).examples(np.array([0, 1, 2**40 - 1], np.uint64))
    assert found.tolist() == [22788046032, 419195781843, 1081629964658]


def test_a_huge_data_set_resumes_without_loading_what_it_skips(client):
    class Examples:
        def __len__(self):
            return 2**40

        def __getitem__(self, index):
            loaded.append(index)
            return index

    loaded, taken = [], []
    for day in 1, 2:
        loader = DataLoader(Examples(), batch_sampler=Sampler(Examples(), 4))
        batches, position = take(client, "huge", loader, 3)
        taken += sum(batches, [])
        assert position == {"epoch": 0, "examples": 12 * day}
    expected = Order(2**40, 0, 0).examples(np.arange(24, dtype=np.uint64))
    assert loaded == taken == expected.tolist()


def test_a_step_with_a_position_waits_for_the_servers_once(client):
    model, optimizer = plain_model(client, "once", sync=paramo.BSP())
    loader = DataLoader(range(50), batch_sampler=Sampler(50, 2))
    calls, waits = [], count_waits(client)
    with optimizer:
        for ids in optimizer.batches(optimizer.prefetch(loader)):
            step(model, optimizer, ids)
            calls.append((waits(), client.stats["push_sections"]))
    assert np.diff(calls[1:], axis=0).tolist() == [[1, client.shards]] * 23


def test_drop_last_and_a_fixed_order(client):
    sampler = Sampler(7, 3, shuffle=False, drop_last=True)
    assert len(sampler) == 2
    assert take(client, "dropped", sampler, None) == (
        [[0, 1, 2], [3, 4, 5]],
        {"epoch": 1, "examples": 0},
    )


@pytest.mark.parametrize("placement", ["servers", "replicate"])
def test_other_data_in_mid_epoch_needs_an_adaptation(client, placement, capsys):
    name = f"changed-{placement}"
    take(client, name, Sampler(20, 2), 3, placement)
    _, optimizer = plain_model(client, name, placement)
    with pytest.raises(
        paramo.InvalidArgument,
        match="from 20 examples with seed 0 to 30 examples",
    ):
        next(optimizer.batches(Sampler(30, 2)))
    kill(optimizer)
    taken, _ = take(
        client, name, Sampler(30, 2), None, placement, existing="adapt"
    )
    assert sorted(sum(taken, [])) == list(range(30))
    assert "the data position starts anew" in capsys.readouterr().out
    if placement == "replicate":  # its save is from before the loop's end
        assert take(client, name, Sampler(9, 9), None, placement)[0] == []
        return
    with pytest.warns(DifferenceWarning, match="other data.*run="):
        taken, position = take(client, name, Sampler(9, 9), None, placement)
    assert (len(taken), position["epoch"]) == (1, 2)


def test_the_position_follows_a_change_of_placement(client):
    taken = []
    for placement in "servers", "replicate", "hybrid", "servers":
        sampler = Sampler(50, 5, shuffle=False)
        taken += take(client, "moved", sampler, 2, placement, existing="adapt")[
            0
        ]
        paramo.torch.continue_run("moved", client)
    assert sum(taken, []) == list(range(40))


@pytest.mark.parametrize("placement", ["servers", "hybrid", "replicate"])
@pytest.mark.parametrize("is_loaded_first", [False, True])
def test_a_state_dict_has_the_position(client, placement, is_loaded_first):
    name, sampler = f"file-{next(numbers)}", Sampler(50, 5, shuffle=False)
    model, optimizer = plain_model(client, name, placement)
    with optimizer:
        for ids in itertools.islice(optimizer.batches(sampler), 3):
            step(model, optimizer, ids)
        weights, state = model.state_dict(), optimizer.state_dict()
    model = torch.nn.Embedding(50, 1)
    model.load_state_dict(weights)
    plain = torch.optim.SGD(model.parameters(), 1)
    if is_loaded_first:
        plain.load_state_dict(state)
    wrap, options = paramo.torch.distribute, {"name": f"{name}-new"}
    if placement == "replicate":
        wrap = paramo.torch.replicate
    options |= {"dense": "allreduce"} if placement == "hybrid" else {}
    with wrap(model, plain, client, **options) as optimizer:
        if not is_loaded_first:
            optimizer.load_state_dict(state)
        assert next(optimizer.batches(sampler))[0] == 15


def test_misused_samplers_are_named(client):
    sampler = Sampler(10, 2)
    with pytest.raises(
        paramo.InvalidArgument, match="outside optimizer.batches"
    ):
        list(DataLoader(range(10), batch_sampler=sampler))
    _, optimizer = plain_model(client, "misused")
    with optimizer:
        with pytest.raises(paramo.InvalidArgument, match="batch_sampler="):
            optimizer.batches(DataLoader(range(10), sampler=sampler))
        with pytest.raises(paramo.InvalidArgument, match="accumulate is 0"):
            optimizer.batches(sampler, accumulate=0)
    _, optimizer = plain_model(client, "dropping", sync=paramo.Round(1))
    with optimizer, pytest.raises(paramo.InvalidArgument, match="drops late"):
        optimizer.batches(sampler)
    for arguments in (0,), (2**63,), (5, 0), ([1], 1.5):
        with pytest.raises(paramo.InvalidArgument):
            Sampler(*arguments)


def test_prefetch_reads_all_batches_of_an_accumulating_step(client):
    model, optimizer = plain_model(client, "accumulated")
    calls, waits = [], count_waits(client)
    with optimizer:
        for count, ids in enumerate(
            optimizer.prefetch(torch.arange(12)[:, None] % 4), 1
        ):
            (-model(ids).exp().sum()).backward()
            if count % 4 == 0:
                optimizer.step()
                optimizer.zero_grad()
                calls.append(waits())
        expected = torch.tensor(0.0)
        for _ in range(3):
            expected += expected.exp()
        torch.testing.assert_close(model.weight[:4], expected.expand(4, 1))
    assert np.diff(calls).tolist() == [1, 1]


def test_the_last_of_two_optimizers_commits_a_batch(address, client):
    """The first optimizer has the interrupted batch, and must not repeat it."""
    for is_killed in True, False:
        model = torch.nn.ParameterList([torch.zeros(8), torch.zeros(8)])
        first, last = (
            paramo.torch.distribute(
                model,
                torch.optim.SGD([p], 1),
                client,
                name=name,
                existing="resume",
            )
            for p, name in zip(model, ["two", "two-b"], strict=True)
        )
        for ids in last.batches(Sampler(8, 2)):
            model.zero_grad()
            (-(model[0] + model[1])[ids].sum()).backward()
            first.step()
            if is_killed and first.steps == 2:
                break
            last.step()
        kill(last), kill(first)
    assert torch.stack(list(model)).eq(1).all()


def test_break_gives_back_the_batch_that_was_not_trained(client):
    model, optimizer = plain_model(client, "broken")
    sampler = Sampler(50, 5)
    with optimizer:
        for limit in 2, 5, None:
            for ids in optimizer.batches(sampler):
                if optimizer.steps == limit:
                    break
                step(model, optimizer, ids)
        assert (optimizer.epoch, optimizer.steps) == (1, 10)
        assert model.weight.eq(1).all()


@pytest.mark.parametrize("placement", ["servers", "hybrid"])
def test_job_shards_keep_their_order_under_prefetch(client, placement):
    """The oracle is a job whose data the coordinator leases."""
    options = {"batch": 8, "epochs": 2, "seed": 3}
    with client.job(f"leased-{placement}") as job:
        shards = job.shards(50, **options)
        expected = [(*x[:2], x.indices.tolist()) for x in shards if job.clock()]
    name, taken = f"shards-{placement}", []
    sync = {"sync": paramo.BSP()}
    for steps in 9, None, None:  # the last run is a new job
        model, optimizer = plain_model(client, name, placement, **sync)
        shards = optimizer.prefetch(
            optimizer.job.shards(50, **options),
            keys=lambda x, m=model: {m: torch.as_tensor(x.indices)},
        )
        for shard in itertools.islice(shards, steps):
            step(model, optimizer, shard.indices)
            taken.append((*shard[:2], shard.indices.tolist()))
        if steps:
            kill(optimizer)
        else:
            optimizer.close()
            paramo.torch.continue_run(name, client)
    assert taken == expected * 2


@pytest.mark.parametrize("placement", ["servers", "hybrid", "replicate"])
def test_evaluation_through_batches_is_noticed(client, placement):
    model, optimizer = plain_model(client, f"evaluated-{placement}", placement)
    loader = DataLoader(range(50), batch_sampler=Sampler(50, 5))
    with optimizer:
        for ids in optimizer.batches(optimizer.prefetch(loader)):
            with pytest.raises(paramo.InvalidArgument, match="plain loader"):
                next(iter(loader))
            step(model, optimizer, ids)
        with pytest.warns(DifferenceWarning, match="took no step"):
            list(optimizer.batches(DataLoader(range(50), 5)))
        assert optimizer.position()["epoch"] == 2
        assert model(torch.arange(50)).eq(1).all()
