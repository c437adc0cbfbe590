"""The position of a loader that the program has built itself."""

import collections
import contextlib
import itertools
import random
import threading

import pytest
from support import young_cluster

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

import position_runs  # noqa: E402
from pytorch.fixtures.count_model import WAIT  # noqa: E402
from position_runs import Stopped, kill, numbers, plain_model, step, take  # noqa: E402
from support.replicas import in_threads  # noqa: E402
from torch.utils.data import (  # noqa: E402
    DataLoader,
    DistributedSampler,
    IterableDataset,
    SubsetRandomSampler,
)

from paramo.torch import DifferenceWarning, Sampler  # noqa: E402

pytestmark, client = position_runs.MARKS, position_runs.client
young_clusters, address, cluster = young_cluster.FIXTURES


@pytest.mark.parametrize("placement", ["servers", "hybrid", "replicate"])
def test_a_loader_resumes_from_its_state(client, placement, monkeypatch):
    stateful = pytest.importorskip("torchdata.stateful_dataloader")
    period = 64  # the default
    if placement != "servers":  # each step also saves the model
        period = 8
        monkeypatch.setattr("paramo.torch.data.loader._STATE_BATCHES", period)
    count = period + 12

    class Examples(torch.utils.data.Dataset):
        def __len__(self):
            return count

        def __getitem__(self, index):
            loaded.append(index)
            return index

    taken = []
    for steps in 1, period + 6, None:
        loaded = []
        loader = stateful.StatefulDataLoader(Examples(), shuffle=True)
        model, optimizer = plain_model(client, f"state-{placement}", placement)
        if placement != "replicate":
            loader = optimizer.prefetch(
                loader, keys=lambda x, m=model: {m: x % 50}
            )
        batches = optimizer.batches(loader)
        for ids in itertools.islice(batches, steps):
            step(model, optimizer, ids)
            taken += ids.tolist()
        kill(optimizer)
    assert sorted(taken) == list(range(count))
    # It has stored the states of batches 1, 2 and period + 1.
    assert len(loaded) == count - (period + 1)


def take_epochs(cluster, name, loader, epochs, placement="servers", steps=None):
    """Returns the examples up to the end of an epoch, or a kill at a step."""
    model, optimizer = plain_model(cluster, name, placement)
    taken = []
    while optimizer.epoch < epochs and optimizer.steps != steps:
        for ids in (batches := optimizer.batches(loader)):
            step(model, optimizer, ids)
            taken += ids.tolist()
            if optimizer.steps == steps:
                break
    kill(optimizer)
    batches.close()
    return taken


def stateful_loader(*arguments, **options):
    module = pytest.importorskip("torchdata.stateful_dataloader")
    return module.StatefulDataLoader(*arguments, **options)


def share_of_process():
    info = torch.utils.data.get_worker_info()
    return range(info.id, 50, info.num_workers) if info else range(50)


class Shuffled(IterableDataset):
    def __init__(self, seed):
        self.seed = seed

    def __iter__(self):
        ids = share_of_process()
        return iter(random.Random(self.seed).sample(ids, len(ids)))


@pytest.mark.filterwarnings("ignore:This DataLoader will create")
@pytest.mark.parametrize(
    ("placement", "processes"),
    [("servers", 0), ("servers", 2), ("hybrid", 0), ("replicate", 0)],
)
def test_an_iterable_data_set_resumes_or_fails(client, placement, processes):
    def train(seed, epochs, steps=None):
        loader = DataLoader(Shuffled(seed), 5, num_workers=processes)
        return take_epochs(client, name, loader, epochs, placement, steps)

    name = f"iterable{next(numbers)}"
    taken = train(0, 1, steps=4) + train(0, 2, steps=14)
    assert sorted(taken[:50]) == list(range(50))
    assert taken[50:] == taken[:20]
    with pytest.raises(paramo.InvalidArgument, match="has other batches"):
        train(1, 2)
    assert sorted(taken[50:] + train(0, 2)) == list(range(50))


@pytest.mark.parametrize("seed", [0, 1])
def test_constant_and_random_tensors_say_nothing_of_the_order(client, seed):
    def batches(seed):
        for ids in DataLoader(Shuffled(seed), 5):
            yield ids, torch.arange(5), torch.rand(5)

    model, optimizer = plain_model(client, f"transformed{seed}")
    for ids, *_ in itertools.islice(loop := optimizer.batches(batches(0)), 4):
        step(model, optimizer, ids)
    kill(optimizer)
    loop.close()
    _, optimizer = plain_model(client, f"transformed{seed}")
    refusal = pytest.raises(paramo.InvalidArgument, match="has other batches")
    with optimizer, refusal if seed else contextlib.nullcontext():
        ids, *_ = next(optimizer.batches(batches(seed)))
        assert ids.equal(list(batches(0))[4][0])


def test_a_loader_that_ends_before_its_position_is_refused(client):
    """An iterator has no length that would show the change beforehand."""
    take(client, "shortened", iter([[1], [2], [3], [4]]), 3)
    _, optimizer = plain_model(client, "shortened")
    with optimizer, pytest.raises(ValueError, match="after 2 batches, but 3"):
        next(optimizer.batches(iter([[1], [2]])))


@pytest.mark.parametrize("steps", [11, 13])
def test_a_distributed_sampler_resumes_early_in_a_later_epoch(client, steps):
    samplers = pytest.importorskip("torchdata.stateful_dataloader.sampler")
    taken = []
    for last in steps, None:
        sampler = samplers.StatefulDistributedSampler(range(50), 1, 0)
        loader = stateful_loader(range(50), 5, sampler=sampler)
        taken += take_epochs(client, f"later{steps}", loader, 2, steps=last)
    assert taken == list(sampler) * 2


@pytest.mark.parametrize("steps", [1, 4])
def test_a_state_without_the_samplers_order_is_refused(client, steps):
    sampler = SubsetRandomSampler(range(50))
    loader = stateful_loader(range(50), 5, sampler=sampler)
    take(client, f"subset{steps}", loader, steps)
    with pytest.raises(paramo.InvalidArgument, match="has other batches"):
        take(client, f"subset{steps}", loader, None)


class HubStream(IterableDataset):
    """Like `datasets.IterableDataset`, it starts every pass at a loaded state,
    and has the state of the last pass until the next one's first example."""

    def __init__(self):
        self._starting_state_dict, self.position = None, 0

    def __iter__(self):
        self.position = (self._starting_state_dict or {}).get("position", 0)
        for index in share_of_process()[self.position :]:
            self.position += 1
            yield index

    def state_dict(self):
        return {"position": self.position}

    def load_state_dict(self, state):
        self._starting_state_dict = state


@pytest.mark.filterwarnings("ignore:This DataLoader will create")
@pytest.mark.parametrize("processes", [0, 1, 2])
def test_a_loaded_state_applies_to_one_epoch(client, processes):
    options = {"num_workers": processes, "persistent_workers": processes > 0}
    taken = []
    for steps in 14, None:
        loader = stateful_loader(HubStream(), 5, **options)
        taken += take_epochs(client, f"hub{processes}", loader, 3, steps=steps)
        if processes:  # the garbage collector would wait 5 s for each one
            loader._iterator._shutdown_workers()
    assert collections.Counter(taken) == dict.fromkeys(range(50), 3)


@pytest.mark.parametrize("has_rank", [False, True])
@pytest.mark.parametrize("is_by_hand", [False, True])
def test_a_joiner_needs_a_rank_for_its_share(
    address, has_rank, is_by_hand, monkeypatch
):
    monkeypatch.delenv("RANK", raising=False)
    is_training, name = threading.Event(), f"share{next(numbers)}"
    refusals = []

    def work(cluster, member):
        assert not member or is_training.wait(WAIT)
        options = {"max_workers": 2, "timeout": WAIT}
        options |= {"rank": member} if has_rank else {}
        model, optimizer = plain_model(cluster, name, "replicate", **options)
        data = range(10**6)
        sampler = DistributedSampler(data, 2, member, shuffle=False)
        if is_by_hand:
            assert optimizer.rank < optimizer.size  # as for a share
            sampler = data[member::2]
        loader = DataLoader(data, sampler=sampler)
        try:
            with optimizer:
                for ids in optimizer.batches(loader):
                    step(model, optimizer, ids % 2)
                    is_training.set()
                    if model.weight[1] > 0 or refusals:
                        return
        except paramo.InvalidArgument as error:
            refusals.append((member, "without $RANK" in str(error)))

    in_threads(address, 2, work)
    assert refusals == ([] if has_rank else [(1, True)])


class Numbers:
    position = 0

    def __iter__(self):
        while self.position < 12:
            self.position += 1
            yield torch.tensor([self.position - 1])

    def state_dict(self):
        return {"position": self.position}

    def load_state_dict(self, state):
        self.position = state["position"]


@pytest.mark.parametrize("staleness", [0, 2])
def test_prefetch_has_the_loaders_state_of_the_last_batch(client, staleness):
    model, optimizer = plain_model(client, f"numbers-{staleness}")
    with optimizer:
        loader = optimizer.prefetch(Numbers(), staleness=staleness)
        for count, ids in enumerate(loader, 1):
            step(model, optimizer, ids)
            assert loader.state_dict() == {"position": count}
        assert not hasattr(optimizer.prefetch([]), "state_dict")


@pytest.mark.parametrize("placement", ["servers", "replicate"])
def test_own_loaders_of_other_workers_repeat_the_epoch(
    address, client, placement
):
    name, options = f"own-{placement}", {"workers": 2, "timeout": WAIT}
    options |= {"sync": paramo.BSP()} if placement == "servers" else {}
    model, optimizer = plain_model(client, name, placement)
    for ids in itertools.islice(
        batches := optimizer.batches([[1], [2], [3]]), 2
    ):
        step(model, optimizer, ids)
    kill(optimizer)
    batches.close()

    def work(cluster, member):
        model, optimizer = plain_model(cluster, name, placement, **options)
        with optimizer:
            for ids in optimizer.batches([[10 + member]]):
                step(model, optimizer, ids)
            return model.weight[[1, 2, 3, 10, 11], 0].tolist()

    with pytest.warns(DifferenceWarning, match="repeat it from its start"):
        assert in_threads(address, 2, work) == [[1, 1, 0, 0.5, 0.5]] * 2


def test_a_joiner_seeks_while_its_peer_trains(address):
    """The joiner's loader is stuck until the peer has taken more steps."""
    is_training, is_seeking, has_advanced = (
        threading.Event() for _ in range(3)
    )

    def endless(member):
        if member:
            is_seeking.set()
            assert has_advanced.wait(WAIT)
        yield from itertools.repeat([member])

    def work(cluster, member):
        assert not member or is_training.wait(WAIT)
        model, optimizer = plain_model(
            cluster, "seeker", "replicate", max_workers=2, timeout=WAIT
        )
        alone = 0
        with optimizer:
            for ids in optimizer.batches(endless(member)):
                step(model, optimizer, ids)
                is_training.set()
                if (alone := alone + is_seeking.is_set()) == 5:
                    has_advanced.set()
                if model.weight[1] > 0:
                    return model.weight[1].item()

    assert in_threads(address, 2, work) == [0.5, 0.5]


@pytest.mark.parametrize(
    ("placement", "options", "message"),
    [
        ("servers", {"batch_size": 10}, "began with batches of 5"),
        ("servers", {"batch_size": 5, "shuffle": True}, "loader that shuffles"),
        ("replicate", {"batch_size": 10}, "began with batches of 5"),
        ("replicate", {"batch_size": 5, "shuffle": True}, "that shuffles"),
        ("replicate", {"batch_sampler": Sampler(50, 5)}, "another kind"),
    ],
)
def test_a_loader_that_cannot_continue_warns(
    client, placement, options, message
):
    name = f"unsure{next(numbers)}"
    model, optimizer = plain_model(client, name, placement)
    batches = optimizer.batches(DataLoader(range(50), 5))
    with pytest.raises(Stopped), optimizer:
        step(model, optimizer, next(batches))
        optimizer.checkpoint()
        raise Stopped
    model, optimizer = plain_model(client, name, placement)
    with optimizer, pytest.warns(DifferenceWarning, match=message):
        for ids in optimizer.batches(DataLoader(range(50), **options)):
            step(model, optimizer, ids)
        assert model(torch.arange(50))[:, 0].tolist() == [2] * 5 + [1] * 45
