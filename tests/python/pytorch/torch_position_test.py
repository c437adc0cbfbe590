"""The data position: samplers, loaders with state and streams."""

import contextlib
import collections
import dataclasses
import itertools
import random
import subprocess
import sys
import sqlite3
import threading
import warnings

import numpy as np
import pytest
from support.local_cluster import PatientCluster
from support.processes import TORCH_PYTHON, spawn

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

from count_model import PLACEMENTS, WAIT, Program  # noqa: E402
from support.lookup_models import count_waits  # noqa: E402
from support.replicas import die, in_threads  # noqa: E402
from torch.utils.data import (  # noqa: E402
    DataLoader,
    DistributedSampler,
    IterableDataset,
    SubsetRandomSampler,
)

from paramo.torch import DifferenceWarning, Sampler, Stream  # noqa: E402
from paramo.torch.data import listing, stream  # noqa: E402
from paramo.torch.data.order import Order  # noqa: E402

pytestmark = pytest.mark.filterwarnings(
    "ignore:.*of which a deleted job leaves no record",
    "ignore:'set_vital' is deprecated",  # in torchdata
)
KINDS = ("bsp", "hybrid", "replicate")
numbers = itertools.count()


class Stopped(Exception):
    pass


@pytest.fixture(scope="module")
def address():
    with PatientCluster(shards=4) as local:
        yield local.address


@pytest.fixture
def client(address):
    with paramo.connect(address, timeout=WAIT, deadline=WAIT) as client:
        yield client


def program_of(placement, **fields):
    fields = {"examples": 50, "lease": 60, **fields}
    return Program(f"p{next(numbers)}", placement, **fields)


def run(address, program, steps=None, **options):
    """Returns each worker's steps. They raise an error after `steps`."""

    def work(cluster, _):
        def note(batches):
            if len(taken) == steps:
                raise Stopped
            taken.append(torch.cat(batches).tolist())

        taken = []
        model, optimizer = program.open(cluster, **options)
        rank = getattr(optimizer, "job", optimizer).rank
        try:
            with optimizer:
                program.train(model, optimizer, note)
        except Stopped:
            pass
        return rank, taken

    return [x for _, x in sorted(in_threads(address, program.workers, work))]


def order_of(program, epoch=0):
    positions = np.arange(program.examples, dtype=np.uint64)
    return Order(program.examples, 0, epoch).examples(positions).tolist()


def interleaved(workers):
    steps = itertools.zip_longest(*workers, fillvalue=[])
    return [x for step in steps for batch in step for x in batch]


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


@pytest.mark.parametrize("source", ["sampler", "stream"])
@pytest.mark.parametrize("placement", PLACEMENTS)
def test_three_workers_train_each_example_once(
    address, client, placement, source
):
    epochs = 1 + (source == "sampler")
    program = program_of(
        placement,
        source=source,
        workers=3,
        epochs=epochs,
        staleness=1,
        accumulate=2,
    )
    taken = collections.Counter(interleaved(run(address, program)))
    assert taken == dict.fromkeys(range(50), epochs)
    assert (program.counts(client) == epochs).all()


@pytest.mark.parametrize("placement", KINDS)
def test_any_number_of_workers_continues_one_order(address, client, placement):
    program, taken = program_of(placement, examples=600), []
    for workers, batch, steps in (1, 3, 5), (3, 1, 131), (2, 40, None):
        program = dataclasses.replace(program, workers=workers, batch=batch)
        taken += interleaved(run(address, program, steps))
    assert taken == order_of(program)
    assert (program.counts(client) == 1).all()


@pytest.mark.parametrize("placement", KINDS)
def test_a_copy_and_a_rollback_have_their_own_position(
    address, client, placement, tmp_path
):
    program = program_of(placement, source="stream", staleness=2)
    run(address, program, 4)
    before = program.counts(client)
    client.snapshot("early", tmp_path, models=[program.name])
    copy = dataclasses.replace(program, name=f"{program.name}-copy", workers=2)
    client.models.copy(program.name, copy.name)
    for each in program, copy:
        assert len(interleaved(run(address, each))) == 50 - 12
        assert (each.counts(client) == 1).all()
    paramo.torch.continue_run(program.name, client)
    client.restore("early", tmp_path, overwrite=True)
    assert program.counts(client).equal(before)
    run(address, program)
    assert (program.counts(client) == 1).all()


def test_a_copy_never_fences_the_workers_of_its_source(address, client):
    program = program_of("async")
    copy = dataclasses.replace(program, name=f"{program.name}-copy")
    model, optimizer = program.open(client)

    def train_a_copy(_):
        if optimizer.steps == 3:
            client.models.copy(program.name, copy.name)
            assert len(interleaved(run(address, copy))) == 50 - 9

    with optimizer:
        program.train(model, optimizer, train_a_copy)
    for each in program, copy:
        assert (each.counts(client) == 1).all()


def plain_model(cluster, name, placement="servers", **options):
    model = torch.nn.Embedding(50, 1, _weight=torch.zeros(50, 1))
    plain = torch.optim.SGD(model.parameters(), 1)
    options = {"name": name, "existing": "resume", **options}
    if placement == "servers":
        return model, paramo.torch.distribute(model, plain, cluster, **options)
    options |= {"checkpoint_steps": 1, "lease": 60}
    if placement == "replicate":
        return model, paramo.torch.replicate(model, plain, cluster, **options)
    options |= {"dense": "allreduce"}
    return model, paramo.torch.distribute(model, plain, cluster, **options)


def step(model, optimizer, ids):
    optimizer.zero_grad()
    (-model(torch.as_tensor(ids) % 50).sum()).backward()
    optimizer.step()


def kill(optimizer):
    if isinstance(optimizer, paramo.torch.DistributedOptimizer):
        optimizer._paramo_run.leave(OSError("killed"))
    else:
        die(optimizer)


def take(cluster, name, loader, steps, placement="servers", **options):
    """Returns the batches of so many steps, and the position after them."""
    model, optimizer = plain_model(cluster, name, placement, **options)
    taken = []
    for ids in (batches := optimizer.batches(loader)):
        step(model, optimizer, ids)
        taken.append(torch.as_tensor(ids).tolist())
        if len(taken) == steps:
            break
    position = optimizer.position()
    kill(optimizer)
    batches.close()
    return taken, position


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


@pytest.mark.parametrize(
    ("items", "message"),
    [([7], "yielded 7"), ([(1, 4), (2, 4)], "offset 4 after 4")],
)
def test_wrong_offsets_are_named(client, items, message):
    _, optimizer = plain_model(client, f"offsets-{len(items)}")
    with optimizer, pytest.raises(paramo.InvalidArgument, match=message):
        next(optimizer.batches(Stream(["a"], lambda *_: items, 5)))


@pytest.mark.parametrize("placement", ["servers", "hybrid", "replicate"])
def test_a_loader_resumes_from_its_state(client, placement):
    stateful = pytest.importorskip("torchdata.stateful_dataloader")

    class Examples(torch.utils.data.Dataset):
        def __len__(self):
            return 100

        def __getitem__(self, index):
            loaded.append(index)
            return index

    taken = []
    for steps in 1, 70, None:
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
    assert sorted(taken) == list(range(100))
    assert len(loaded) == 100 - 65  # it has stored those of batches 1, 2 and 65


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
def test_an_iterable_data_set_resumes_or_warns(client, placement, processes):
    def train(seed, epochs, steps=None):
        loader = DataLoader(Shuffled(seed), 5, num_workers=processes)
        return take_epochs(client, name, loader, epochs, placement, steps)

    name = f"iterable{next(numbers)}"
    taken = train(0, 1, steps=4) + train(0, 2, steps=14)
    assert sorted(taken[:50]) == list(range(50))
    assert taken[50:] == taken[:20]
    with pytest.warns(DifferenceWarning, match="with other batches"):
        train(1, 2)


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
    with optimizer, warnings.catch_warnings(record=True) as found:
        warnings.simplefilter("always", DifferenceWarning)
        next(optimizer.batches(batches(seed)))
    assert len(found) == seed


def test_a_loader_that_ends_before_its_position_warns(client):
    take(client, "shortened", [[1], [2], [3], [4]], 3)
    with pytest.warns(DifferenceWarning, match="ended after 2 batches, but 3"):
        assert take(client, "shortened", [[1], [2]], None)[0] == []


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
def test_a_state_without_the_samplers_order_warns(client, steps):
    sampler = SubsetRandomSampler(range(50))
    loader = stateful_loader(range(50), 5, sampler=sampler)
    take(client, f"subset{steps}", loader, steps)
    with pytest.warns(DifferenceWarning, match="skipped and repeated"):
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
    assert collections.Counter(taken) == dict.fromkeys(range(50), 3)


@pytest.mark.parametrize("has_rank", [False, True])
def test_a_joiner_without_a_rank_may_repeat_a_share(
    address, has_rank, monkeypatch
):
    monkeypatch.delenv("RANK", raising=False)
    is_training, name = threading.Event(), f"share{next(numbers)}"

    def work(cluster, member):
        assert not member or is_training.wait(WAIT)
        options = {"max_workers": 2, "timeout": WAIT}
        options |= {"rank": member} if has_rank else {}
        model, optimizer = plain_model(cluster, name, "replicate", **options)
        data = range(10**6)
        sampler = DistributedSampler(data, 2, member, shuffle=False)
        with optimizer:
            for ids in optimizer.batches(DataLoader(data, sampler=sampler)):
                step(model, optimizer, ids % 2)
                is_training.set()
                if model.weight[1] > 0:
                    return

    with warnings.catch_warnings(record=True) as found:
        warnings.simplefilter("always", DifferenceWarning)
        in_threads(address, 2, work)
    assert ["without $RANK" in str(x.message) for x in found] == (
        [] if has_rank else [True]
    )


class Hours:
    """A store in which partition n has the records 2n and 2n + 1."""

    def __init__(self, hours):
        self.hours, self.before_listing = hours, lambda: None

    def partitions(self):
        self.before_listing()
        return self.hours

    def read(self, hour, offset):
        if hour not in self.hours:
            raise FileNotFoundError(hour)
        return [(2 * hour + x, x + 1) for x in range(offset, 2)]


def train_loop(model, optimizer, data, after_step=lambda: None):
    taken = []
    for ids in optimizer.batches(data):
        step(model, optimizer, ids)
        taken += ids.tolist()
        after_step()
    return sorted(taken)


@pytest.mark.parametrize("placement", ["servers", "hybrid", "replicate"])
def test_the_position_of_rotating_partitions_is_bounded(
    client, placement, monkeypatch
):
    monkeypatch.setattr(stream, "_FORGET_AFTER_PARTITIONS", 3)
    store, taken = Hours([]), []
    data = Stream(store.partitions, store.read, 2, follow=False)
    model, optimizer = plain_model(client, f"hours-{placement}", placement)
    with optimizer:
        for hour in range(12):
            store.hours = range(max(0, hour - 1), hour + 1)
            taken += train_loop(model, optimizer, data)
        assert taken == list(range(24))
        assert model(torch.arange(24)).eq(1).all()
        assert optimizer.position()["offsets"] == dict.fromkeys(range(7, 12), 2)
        lanes = optimizer._paramo_run.batches.feed.current().lanes
        assert max(lane.slot for lane in lanes) < 5

        store.hours = range(12, 20)  # one wrong listing forgets none of its own
        train_loop(model, optimizer, data)
        store.hours = range(10, 20)
        assert train_loop(model, optimizer, data) == []


@pytest.mark.parametrize("fault", ["raised OSError", "has not returned"])
def test_a_stream_outlasts_its_listing(client, fault, monkeypatch):
    store, is_back = Hours([0, 1]), threading.Event()

    def fail():
        if fault == "raised OSError":
            raise OSError
        is_back.wait(WAIT)

    data = Stream(store.partitions, store.read, 2, follow=False)
    model, optimizer = plain_model(client, f"outage{next(numbers)}")
    with optimizer:
        for ids in itertools.islice(optimizer.batches(data), 1):
            step(model, optimizer, ids)
        store.hours, store.before_listing = [1, 2], fail
        with (
            monkeypatch.context() as patch,
            pytest.warns(DifferenceWarning, match=fault) as found,
        ):
            if fault == "has not returned":
                patch.setattr(listing, "_HANG_SECONDS", 0)
            assert train_loop(model, optimizer, data) == [2, 3]
        assert len(found) == 1
        store.before_listing = lambda: None
        is_back.set()
        assert train_loop(model, optimizer, data) == [4, 5]


def test_a_listing_may_be_bound_to_its_thread(client):
    store = Hours([0, 1])
    model, optimizer = plain_model(client, "bound")
    with optimizer, contextlib.closing(sqlite3.connect(":memory:")) as database:
        store.before_listing = lambda: database.execute("select 1")
        data = Stream(store.partitions, store.read, 2, follow=False)
        assert sorted(train_loop(model, optimizer, data)) == [0, 1, 2, 3]
        store.hours = [1, 2]
        assert train_loop(model, optimizer, data) == [4, 5]


def test_only_a_removed_partition_may_fail_to_be_read(client):
    store = Hours([0])
    model, optimizer = plain_model(client, "removed")

    def read(hour, offset):
        for record in Hours([hour]).read(hour, offset):
            store.read(hour, offset)
            yield record

    with optimizer:
        data = Stream(store.partitions, read, follow=False)
        with pytest.warns(DifferenceWarning, match="0 has disappeared"):
            assert train_loop(model, optimizer, data, store.hours.clear) == [0]
        with pytest.raises(FileNotFoundError):
            train_loop(model, optimizer, Stream(lambda: [0], read))
        store.hours = [0]
        assert train_loop(model, optimizer, data) == [1]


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


def test_average_gradients_works_beside_a_worker_without_a_batch(
    address, client
):
    program = program_of("bsp", workers=3, averages=True, examples=20, epochs=2)
    run(address, program)
    assert (program.counts(client) == 2).all()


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


def test_break_gives_back_the_batch_that_was_not_trained(client):
    model, optimizer = plain_model(client, "broken")
    with optimizer:
        for limit in 2, 5, None:
            for ids in optimizer.batches(Sampler(50, 5)):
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


@pytest.mark.parametrize("every", [1, 5])
def test_a_worker_that_sits_out_keeps_the_schedule(address, every):
    """An epoch has 9 batches, so one worker misses its last step."""

    def work(cluster, _):
        model = torch.nn.Embedding(36, 1)
        plain = torch.optim.SGD(model.parameters(), 1)
        scheduler = torch.optim.lr_scheduler.ExponentialLR(plain, 0.5)
        options = {"sync": paramo.BSP(), "workers": 2, "timeout": WAIT}
        options |= {"name": f"schedule{every}", "scheduler": scheduler}
        with paramo.torch.distribute(model, plain, cluster, **options) as run:
            while run.epoch < 3:
                for ids in run.batches(Sampler(36, 4)):
                    step(model, run, ids)
                    if run.steps % every == 0:
                        scheduler.step()
            return run.steps, run.param_groups[0]["lr"]

    assert in_threads(address, 2, work) == [(15, 0.5 ** (15 // every))] * 2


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


def test_a_copy_between_two_saves_has_the_step_of_its_position(address, client):
    model, optimizer = plain_model(client, "unsaved")
    with optimizer, paramo.connect(address, deadline=WAIT) as other:
        for ids in itertools.islice(optimizer.batches(Sampler(50, 5)), 3):
            step(model, optimizer, ids)
        other.models.copy("unsaved", "unsaved-copy")
    with plain_model(client, "unsaved-copy")[1] as optimizer:
        assert (optimizer.steps, optimizer.position()["examples"]) == (3, 15)


UNCLOSED_EPOCH = """
import os, sys, paramo.torch, torch
model = torch.nn.Embedding(40, 1)
run = paramo.torch.distribute(
    model, torch.optim.SGD(model.parameters(), 1), paramo.connect(sys.argv[1]),
    sync=paramo.BSP(), workers=2, name="unclosed", existing="resume")
first = run.steps
for ids in run.batches(paramo.torch.Sampler(40, 4)):
    model(torch.tensor(ids)).sum().backward()
    run.step()
print(first, run.steps, flush=True)
run.job.barrier("end")
os._exit(0)
"""


def test_the_end_of_an_epoch_adds_no_steps_to_a_resumed_run(address):
    command = [*TORCH_PYTHON, "-c", UNCLOSED_EPOCH, address]
    for expected in (b"0 5\n", b"5 10\n"):
        workers = [
            spawn(command, stdout=subprocess.PIPE) for _ in range(2)
        ]
        assert [x.communicate()[0] for x in workers] == [expected] * 2


def test_a_restart_with_other_workers_waits_for_the_old_lease(address):
    code = (
        "import os, paramo, sys\n"
        "job = paramo.connect(sys.argv[1]).job(\n"
        "    'shrunk', sync=paramo.Async(), workers=2, lease=3).__enter__()\n"
        "job.rank\n"
        "os._exit(0)"
    )
    subprocess.run([sys.executable, "-c", code, address], check=True)
    with (
        paramo.connect(address, timeout=WAIT, deadline=WAIT) as cluster,
        cluster.job("shrunk", sync=paramo.Async(), lease=30),
    ):
        model, optimizer = plain_model(cluster, "shrunk")
        with optimizer:
            for ids in optimizer.batches(Sampler(50, 25)):
                step(model, optimizer, ids)
            assert model(torch.arange(50)).eq(1).all()
