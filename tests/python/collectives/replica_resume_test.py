"""Runs of `replicate` and the hybrid continue where they stopped."""

from __future__ import annotations

import contextlib
import copy
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import young_cluster
from support.combinations import covering

torch = pytest.importorskip("torch")

from support.replicas import (  # noqa: E402
    WAIT,
    Net,
    Reference,
    assert_matches,
    await_size,
    batch_of,
    die,
    in_threads,
    reference,
    train,
    wrap,
)
from torch import nn  # noqa: E402

import paramo  # noqa: E402
from paramo.torch import (  # noqa: E402
    DifferenceWarning,
    continue_run,
    distribute,
    replicate,
    reset_run,
)

torch.set_num_threads(1)
pytestmark = pytest.mark.filterwarnings("error::paramo.torch.DifferenceWarning")
both = pytest.mark.parametrize("hybrid", [False, True])
young_clusters, address, cluster = young_cluster.FIXTURES


@pytest.fixture
def own(address):
    """A connection that no other test has trained with."""
    with paramo.connect(address, timeout=WAIT, deadline=WAIT) as cluster:
        yield cluster


@pytest.fixture
def start(own, name):
    """Returns the first arguments of `train` for one worker."""

    def run(hybrid, seed=0, **options):
        model = Net(seed)
        return model, *wrap(model, own, hybrid, name=name, **options)

    return run


def finish(worker, hybrid, first, last=8):
    """Checks that a worker starts at step `first`, and ends as one process."""
    with worker[1] as optimizer:
        assert optimizer.steps == first
        train(*worker, 0, last)
    assert_matches([worker[0].state_dict()], reference(hybrid, [[0]] * last))


def join(one, cluster, hybrid, **options):
    """Wraps a `Reference`."""
    options |= {"scheduler": one.scheduler, "lease": 60, "timeout": WAIT}
    if hybrid:
        options |= {"dense": "allreduce", "existing": "resume"}
    call = distribute if hybrid else replicate
    optimizer = call(one.model, one.optimizer, cluster, **options)
    return one.model, optimizer, one.scheduler


def from_file(steps, cluster, **options):
    """Starts a hybrid worker that has loaded a checkpoint."""
    one = Reference(True)
    for step in range(steps):
        one.step(step, [0])
    return join(one, cluster, True, steps=steps, **options)


def test_a_file_without_tables_replaces_only_an_older_save(start, own, name):
    train(*(worker := start(True, checkpoint_steps=4)), 0, 6)
    die(worker[1])
    one = Reference(True)
    for step in range(6):
        one.step(step, [0])
    for module in one.model.modules():
        if isinstance(module, nn.Embedding):
            nn.init.zeros_(module.weight)
    finish(join(one, own, True, steps=6, name=name), True, 6)


def test_a_file_replaces_the_tables_only_after_a_reset(start, own, name):
    train(*(worker := start(True, checkpoint_steps=4)), 0, 6)
    die(worker[1])
    with pytest.raises(paramo.FailedPrecondition, match="are at step 6"):
        finish(from_file(5, own, name=name), True, 5)
    reset_run(name, own)
    finish(from_file(5, own, name=name), True, 5)


@pytest.mark.parametrize("ages", [(0, 3), (2, 3), (3, 2)])
def test_the_newest_file_wins_in_the_hybrid(address, name, ages):
    def work(cluster, member):
        options = {"name": name, "workers": 2, "rank": member}
        finish(from_file(ages[member], cluster, **options), True, 3, 5)

    in_threads(address, 2, work)


def test_a_newer_file_cannot_replace_tables_in_training(address, name):
    alone = threading.Event()

    def work(cluster, member):
        options = {"name": name, "workers": 2, "rank": member}
        train(*(worker := from_file(0, cluster, **options)), 0, 1)
        if member == 0:
            await_size(worker[1], 1)
            alone.set()
            await_size(worker[1], 2)
            return finish(worker, True, 1, 3)
        worker[1].leave()
        assert alone.wait(WAIT)
        with pytest.raises(paramo.FailedPrecondition, match="restart all"):
            from_file(5, cluster, **options)

    in_threads(address, 2, work)


def test_another_lease_keeps_the_refusal_of_later_tables(start, own, name):
    train(*(worker := start(True, checkpoint_steps=2)), 0, 3)
    with pytest.raises(paramo.FailedPrecondition, match="live workers"):
        continue_run(name, own)
    die(worker[1])
    problem = "step 2, but the tables are at step 3"
    for _ in range(2):  # the first start's save does not hide the difference
        with pytest.raises(paramo.FailedPrecondition, match=problem):
            start(True, lease=50)[1].close()
    with pytest.warns(DifferenceWarning, match=problem):
        start(True, lease=50, keep_tables=True)[1].close()


@both
def test_a_finished_run_is_continued_or_reset(start, own, name, hybrid):
    options = {"existing": "reset"} if hybrid else {}
    with pytest.raises(paramo.NotFound, match="no run"):
        reset_run(name, own)
    finish(start(hybrid, **options), hybrid, 0, 3)
    reset_run(name, own)
    if not hybrid:
        train(*(worker := start(hybrid)), 0, 1)
        die(worker[1])
        with pytest.raises(paramo.FailedPrecondition, match="has no save"):
            continue_run(name, own)
        reset_run(name, own)
    finish(start(hybrid, checkpoint_steps=100), hybrid, 0, 2)
    with pytest.raises(paramo.FailedPrecondition, match="continue_run"):
        start(hybrid, **options)
    continue_run(name, own)
    told = pytest.warns(DifferenceWarning, match="continue_run was called")
    with told if hybrid else contextlib.nullcontext():
        worker = start(hybrid, seed=5, **options)
    finish(worker, hybrid, 2)


@covering(hybrid=[False, True], late=[False, True])
def test_the_position_travels_in_the_state_dict(own, name, hybrid, late):
    def loop(worker, files):
        with worker[1] as optimizer:
            while optimizer.epoch < 2:
                for _ in optimizer.batches(range(3)):
                    train(*worker, 0, optimizer.steps + 1)
                    states = [part.state_dict() for part in worker]
                    files.append(copy.deepcopy(states))

    loop(join(Reference(hybrid), own, hybrid, name=name), files := [])
    one = Reference(hybrid, Net(5))
    worker = one.model, one.optimizer, one.scheduler
    if late:
        worker = join(one, own, hybrid, name=f"{name}-2")
    for part, state in zip(worker, files[3], strict=True):
        part.load_state_dict(state)
    if not late:
        worker = join(one, own, hybrid, name=f"{name}-2")
    loop(worker, rest := [])
    assert len(rest) == 2
    assert_matches([rest[-1][0]], files[-1][0])


def test_steps_without_an_epoch_give_a_warning(start, own, name):
    with start(False, steps=8)[1] as optimizer:
        with pytest.warns(DifferenceWarning, match="Pass epoch="):
            optimizer.batches([])
    reset_run(name, own)
    with start(False, steps=8, epoch=2)[1] as optimizer:
        assert not list(optimizer.batches([]))
        assert (optimizer.steps, optimizer.epoch) == (8, 3)


@covering(hybrid=[False, True], place=["backward", "step", "scheduler"])
def test_an_exception_saves_the_last_whole_step(start, hybrid, place):
    saved = 4 if place == "backward" else 5
    model, optimizer, scheduler = start(hybrid, checkpoint_steps=100)
    with pytest.raises(KeyboardInterrupt), optimizer:
        for step in optimizer.batches(range(8)):
            calls = {
                "zero_grad": optimizer.zero_grad,
                "backward": model(batch_of(step, 0)).backward,
                "step": optimizer.step,
                "scheduler": scheduler.step,
            }
            for key, call in calls.items():
                call()
                if (step, key) == (4, place):
                    raise KeyboardInterrupt
    worker = start(hybrid, seed=5, existing="resume")
    assert worker[1].epoch == 0
    assert next(batches := worker[1].batches(range(8))) == saved
    finish(worker, hybrid, saved)
    batches.close()


@both
def test_a_save_is_made_before_the_next_batch(start, hybrid):
    worker = start(hybrid, checkpoint_steps=3)
    for step in worker[1].batches(range(4)):
        if step == 3:
            die(worker[1])
        else:
            train(*worker, 0, step + 1)
    finish(start(hybrid, seed=5, existing="resume"), hybrid, 3)


def test_without_a_scheduler_the_step_saves(own, name):
    def run():
        model = nn.Linear(1, 1)
        inner = torch.optim.SGD(model.parameters(), 0.1)
        return model, replicate(model, inner, own, name=name, **options)

    options = {"checkpoint_steps": 1, "lease": 60, "existing": "resume"}
    model, optimizer = run()
    model.bias.sum().backward()
    optimizer.step()
    die(optimizer)
    resumed, optimizer = run()
    optimizer.close()
    assert optimizer.steps == 1 and resumed.bias.equal(model.bias)


def test_reading_ahead_of_batches_is_reported(start):
    _, optimizer, _ = worker = start(True)
    with optimizer:
        with pytest.raises(paramo.InvalidArgument, match="outermost"):
            optimizer.prefetch(optimizer.batches(range(3)))
        with pytest.raises(paramo.InvalidArgument, match="outermost"):
            for _ in optimizer.prefetch(map(int, optimizer.batches(range(3)))):
                train(*worker, 0, optimizer.steps + 1)
        with pytest.raises(paramo.InvalidArgument, match="outermost"):
            with ThreadPoolExecutor(1) as pool:
                pool.submit(list, optimizer.batches(range(3))).result()
        with pytest.raises(paramo.InvalidArgument, match="reads ahead"):
            ahead = itertools.chain(optimizer.batches(range(4)), [None])
            for _ in itertools.pairwise(ahead):
                train(*worker, 0, optimizer.steps + 1)


@pytest.mark.parametrize("wrapped", [0, 1])
def test_the_optimizer_that_steps_last_must_be_wrapped(own, name, wrapped):
    model = nn.ModuleList(nn.Linear(1, 1) for _ in range(2))
    pair = [torch.optim.SGD(x.parameters(), 0.1) for x in model]
    options = {"name": name, "state": [pair[1 - wrapped]], "lease": 60}
    pair[wrapped] = replicate(model, pair[wrapped], own, **options)

    def iterate():
        for layer, optimizer in zip(model, pair, strict=True):
            layer.bias.sum().backward()
            optimizer.step()

    with pair[wrapped]:
        if wrapped:
            iterate()
            iterate()
        else:
            with pytest.raises(paramo.InvalidArgument, match=r"wrap state\[0"):
                iterate()


def test_a_joiner_with_another_loop_is_the_one_that_fails(address, name):
    running = threading.Event()

    def work(cluster, member):
        assert member == 0 or running.wait(WAIT)
        model = Net()
        worker = model, *wrap(model, cluster, False, name=name, max_workers=2)
        if member == 0:
            running.set()
            await_size(worker[1], 2)
            return finish(worker, False, 0, 3)
        with pytest.raises(paramo.InvalidArgument, match="no_sync"), worker[1]:
            for _ in range(2):
                worker[1].weigh(0)
                model(batch_of(0, 0)).backward()

    in_threads(address, 2, work)
