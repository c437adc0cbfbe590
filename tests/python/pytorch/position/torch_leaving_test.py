"""However a loop over `batches` is left, no example is skipped."""

import contextlib
import itertools
import random
import threading

import paramo
import pytest
from support import young_cluster
from support.combinations import covering_pairs

torch = pytest.importorskip("torch")

import position_runs  # noqa: E402
from paramo.torch import Sampler  # noqa: E402
from position_runs import Stopped, numbers, plain_model, step  # noqa: E402
from pytorch.fixtures.count_model import WAIT  # noqa: E402
from support.replicas import in_threads  # noqa: E402
from torch.utils.data import (  # noqa: E402
    DataLoader,
    DistributedSampler,
    IterableDataset,
)

pytestmark, client = position_runs.MARKS, position_runs.client
young_clusters, address, cluster = young_cluster.FIXTURES
PLACEMENTS = ["servers", "hybrid", "replicate", "external"]
each_placement = pytest.mark.parametrize("placement", PLACEMENTS)
IDS = range(30)  # six batches


@pytest.fixture
def run(client, placement):
    model, optimizer = plain_model(client, f"left{next(numbers)}", placement)
    with optimizer:
        yield Run(model, optimizer)


class Run:
    """Each weight of the model counts the visits of one example."""

    def __init__(self, model, optimizer):
        self.model = model
        self.optimizer = optimizer

    def train(self, batches):
        for ids in batches:
            step(self.model, self.optimizer, ids)

    def finish(self, loader):
        self.train(self.optimizer.batches(loader))

    def leave(self, loader, steps=2):
        self.train(itertools.islice(self.optimizer.batches(loader), steps))

    def counts(self, ids=IDS):
        with torch.no_grad():
            return self.model(torch.tensor(ids))[:, 0].tolist()


class Shuffled(IterableDataset):
    def __iter__(self):
        return iter(random.sample(IDS, len(IDS)))


def stateful():
    module = pytest.importorskip("torchdata.stateful_dataloader")
    return module.StatefulDataLoader(IDS, 5, shuffle=True)


LOADERS = {
    "list": lambda: list(DataLoader(IDS, 5)),
    "shuffled": lambda: DataLoader(IDS, 5, shuffle=True),
    "seeded": lambda: DataLoader(
        IDS, 5, shuffle=True, generator=torch.Generator().manual_seed(1)
    ),
    "iterable": lambda: DataLoader(Shuffled(), 5),
    "generator": lambda: (x for x in DataLoader(IDS, 5, shuffle=True)),
    "stateful": stateful,
    "sampler": lambda: DataLoader(list(IDS), batch_sampler=Sampler(IDS, 5)),
}


def break_after_step(run, loader):
    for index, ids in enumerate(run.optimizer.batches(loader)):
        run.train([ids])
        if index == 1:
            break


def break_before_step(run, loader):
    for index, ids in enumerate(run.optimizer.batches(loader)):
        if index == 2:
            break
        run.train([ids])


def raise_after_backward(run, loader):
    with pytest.raises(Stopped):
        for index, ids in enumerate(run.optimizer.batches(loader)):
            if index == 2:
                run.model(ids).sum().backward()
                raise Stopped
            run.train([ids])


def interrupt_within_try(run, loader):
    with pytest.raises(KeyboardInterrupt):
        for index, ids in enumerate(run.optimizer.batches(loader)):
            try:
                if index == 2:
                    raise KeyboardInterrupt
                run.train([ids])
            except MemoryError:
                continue


def keep_in_variable(run, loader):
    run.kept = run.optimizer.batches(loader)  # as a progress bar does
    run.train(itertools.islice(run.kept, 2))


WAYS = [
    break_after_step,
    break_before_step,
    raise_after_backward,
    interrupt_within_try,
    keep_in_variable,
]


@covering_pairs(placement=PLACEMENTS, kind=list(LOADERS), leave=WAYS)
def test_the_same_loader_continues(run, kind, leave):
    loader = LOADERS[kind]()
    for steps in 2, 4:
        leave(run, loader)
        assert (run.optimizer.epoch, run.optimizer.steps) == (0, steps)
        torch.rand(1), random.random()
    run.finish(loader)
    assert (run.optimizer.epoch, run.optimizer.steps) == (1, 6)
    assert run.counts() == [1] * 30


@covering_pairs(placement=PLACEMENTS, kind=list(LOADERS), leave=WAYS[2::2])
def test_another_loader_starts_at_its_beginning(run, kind, leave, capsys):
    leave(run, LOADERS[kind]())
    before = run.counts()
    run.finish(LOADERS[kind]())
    assert run.counts() == [x + 1 for x in before]
    assert (run.optimizer.epoch, run.optimizer.steps) == (1, 8)
    assert "starts at its beginning" in capsys.readouterr().err


@each_placement
def test_a_loader_of_another_kind_starts_at_its_beginning(run):
    for kind in "list", "sampler", "iterable", "list", "sampler":
        run.leave(LOADERS[kind]())
    before = run.counts()
    run.finish(LOADERS["list"]())
    run.finish(LOADERS["sampler"]())
    assert run.counts() == [x + 2 for x in before]
    assert (run.optimizer.epoch, run.optimizer.steps) == (2, 22)


@each_placement
def test_a_new_data_loader_continues_the_data_set_of_a_sampler(run):
    for train in run.leave, run.finish:
        train(DataLoader(IDS, batch_sampler=Sampler(IDS, 5)))
    assert run.counts() == [1] * 30


@each_placement
def test_a_new_data_loader_in_each_epoch(run, capsys):
    while run.optimizer.epoch < 3:
        run.finish(LOADERS["shuffled"]())
    assert run.counts() == [3] * 30
    assert "unfinished" not in capsys.readouterr().err


@each_placement
def test_a_slice_inside_batches_shortens_each_epoch(run):
    loader = DataLoader(IDS, 5)
    while run.optimizer.epoch < 3:
        run.finish(itertools.islice(loader, 2))
    assert run.counts() == [3] * 10 + [0] * 20


@each_placement
def test_set_epoch_makes_another_loader(run):
    sampler = DistributedSampler(IDS, 1, 0, shuffle=False)
    loader = DataLoader(IDS, 5, sampler=sampler)
    for epoch in range(3):
        sampler.set_epoch(epoch)
        run.leave(loader)
    assert run.counts() == [3] * 10 + [0] * 20


@pytest.mark.filterwarnings("ignore:This DataLoader will create")
@pytest.mark.parametrize("placement", ["servers", "replicate"])
def test_persistent_processes_keep_the_order(run):
    loader = DataLoader(
        IDS, 5, shuffle=True, num_workers=1, persistent_workers=True
    )
    for _ in range(2):
        run.leave(loader)
        run.finish(loader)
    assert run.counts() == [2] * 30


@pytest.mark.parametrize("placement", ["servers", "replicate"])
def test_continuing_leaves_the_programs_random_numbers_alone(run):
    run.leave(loader := LOADERS["shuffled"]())
    torch.manual_seed(5)
    expected = torch.get_rng_state()
    run.finish(loader)
    assert torch.get_rng_state().equal(expected)


@pytest.mark.parametrize("placement", ["servers", "hybrid", "external"])
@pytest.mark.parametrize("accumulate", [None, 2])
def test_a_generator_repeats_what_prefetch_has_read(run, accumulate):
    generator = LOADERS["generator"]()
    for steps in 1, 1, None:
        loader = run.optimizer.prefetch(generator, staleness=2)
        batches = run.optimizer.batches(loader, accumulate=accumulate)
        own = itertools.islice(batches, steps)
        run.train(map(torch.cat, own) if accumulate else own)
    run.optimizer.checkpoint()
    assert run.counts() == [1] * 30


def failing():
    yield from itertools.islice(DataLoader(IDS, 5), 3)
    raise Stopped


@each_placement
def test_a_generator_that_has_raised_is_refused(run):
    with pytest.raises(Stopped):
        run.finish(generator := failing())
    with pytest.raises(paramo.InvalidArgument, match="pass a new iterator"):
        run.finish(generator)
    assert run.optimizer.epoch == 0
    run.finish(LOADERS["generator"]())
    assert run.counts() == [2] * 15 + [1] * 15


class OwnShuffle:
    def __init__(self):
        self._random = random.Random(0)

    def __iter__(self):
        return iter(self._random.sample(IDS, len(IDS)))

    def __len__(self):
        return len(IDS)


class OnePass:
    """Wraps an iterator, as a progress bar does."""

    def __init__(self):
        self._batches = iter(DataLoader(IDS, 5))

    def __iter__(self):
        return self._batches


@pytest.mark.parametrize("placement", ["servers", "replicate"])
@pytest.mark.parametrize(
    "make", [OnePass, lambda: DataLoader(IDS, 5, sampler=OwnShuffle())]
)
def test_a_loader_that_cannot_repeat_its_order_is_refused(run, make):
    run.leave(loader := make())
    with pytest.raises(paramo.InvalidArgument, match="new loader object"):
        run.finish(loader)
    before = run.counts()
    run.finish(make())
    assert run.counts() == [x + 1 for x in before]


@pytest.mark.parametrize("placement", ["servers", "replicate"])
@pytest.mark.parametrize("is_new", [False, True])
def test_loops_that_never_end_the_epoch_are_refused(run, is_new):
    """Either a batch always fails, or each loop has a new loader."""
    loader = LOADERS["list"]()
    with pytest.raises(paramo.FailedPrecondition, match="itertools.islice"):
        while run.optimizer.epoch < 1:
            with contextlib.suppress(Stopped):
                for ids in run.optimizer.batches(loader):
                    if ids[0] == 5:
                        raise Stopped
                    run.train([ids])
            loader = list(loader) if is_new else loader
    assert run.counts()[:6] == [20 if is_new else 1] * 5 + [0]


@each_placement
def test_evaluation_without_gradients_is_refused_at_once(run):
    run.finish(loader := LOADERS["list"]())
    with torch.no_grad(), pytest.raises(ValueError, match="plain loader"):
        next(run.optimizer.batches(loader))
    assert run.optimizer.epoch == 1


def on_two_workers(address, placement, train):
    """Returns twice the counts, because each step takes the mean."""
    name, together = f"both{next(numbers)}", threading.Barrier(2, timeout=WAIT)
    options = {"workers": 2, "timeout": WAIT}

    def work(cluster, member):
        run = Run(*plain_model(cluster, name, placement, **options))
        with run.optimizer:
            together.wait()
            train(run, member)
            return [2 * x for x in run.counts()], run.optimizer.epoch

    first, second = in_threads(address, 2, work)
    assert first == second
    return first


@pytest.mark.parametrize("placement", PLACEMENTS[:3])
@pytest.mark.parametrize("leavers", [(0,), (0, 1)])
def test_two_workers_continue_their_loaders(address, placement, leavers):
    def train(run, member):
        loader = DataLoader(IDS[member::2], 3)
        if member in leavers:
            break_before_step(run, loader)
        run.finish(loader)

    assert on_two_workers(address, placement, train) == ([1] * 30, 1)


@pytest.mark.parametrize("placement", PLACEMENTS[:3])
def test_two_workers_start_their_next_files(address, placement):
    def train(run, member):
        run.leave(DataLoader(IDS[:18][member::2], 3))
        run.finish(DataLoader(IDS[12:][member::2], 3))

    assert on_two_workers(address, placement, train) == ([1] * 30, 1)


@pytest.mark.parametrize("placement", PLACEMENTS[:3])
def test_two_workers_cannot_replace_a_shared_data_set(address, placement):
    def train(run, _):
        run.leave(loader := LOADERS["sampler"]())
        with pytest.raises(paramo.InvalidArgument, match="same data set"):
            run.finish(LOADERS["sampler"]())
        run.finish(loader)

    assert on_two_workers(address, placement, train) == ([1] * 30, 1)


@pytest.mark.parametrize("placement", ["servers", "hybrid"])
def test_a_schedule_over_the_batches_of_all_workers_is_refused(
    address, placement
):
    def train(run, _):
        schedule = torch.optim.lr_scheduler.CosineAnnealingLR
        schedule(run.optimizer, len(sampler := Sampler(IDS, 5)))
        with pytest.raises(paramo.InvalidArgument, match="pass workers=2"):
            run.finish(sampler)
        assert len(sampler := Sampler(IDS, 5, workers=2)) == 3
        run.finish(sampler)

    assert on_two_workers(address, placement, train) == ([1] * 30, 1)
