"""Loops that several workers share, in every placement."""

import functools
import itertools
import threading

import paramo
import pytest
from support.combinations import covering
from support.jobs import run_workers
from support.waiting import TIMEOUT, wait_until

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
import process_group_worker  # noqa: E402
from pytorch.fixtures.count_model import context  # noqa: E402
from paramo.torch.data import pace  # noqa: E402
from pytorch.fixtures.placed_model import (  # noqa: E402
    BATCHES,
    PLACEMENTS,
    Trainer,
    released,
    shared,
)

pytest_plugins = ["pytorch.fixtures.placed_fixtures"]


@covering(
    placement=["job", "hybrid", "replicate"],
    shape=[(19, False), (23, False), (23, True)],
)
@pytest.mark.filterwarnings("ignore:epoch . repeats 2 examples")
def test_workers_get_equally_many_batches(placement, address, name, shape):
    examples, drop_last = shape
    meet = threading.Barrier(3, timeout=TIMEOUT)

    def work(cluster, _):
        options = {"cluster": cluster, "name": name, "workers": 3, "run": "a"}
        run = Trainer(functools.partial(PLACEMENTS[placement], **options))
        sampler = remote.Sampler(examples, 3, drop_last=drop_last, workers=3)
        seen = []
        with run.optimizer as optimizer:
            for epoch in (1, 2):
                for ids in optimizer.batches(sampler):
                    seen += ids * (epoch == 2)
                    meet.wait()  # as a collective in the forward pass does
                    run.train([ids])
                    meet.wait()
                assert optimizer.steps == epoch * len(sampler)
        return seen

    seen = sum(run_workers(address, 3, work), [])
    distinct = 18 if drop_last else examples
    assert (len(set(seen)), len(seen)) == (
        distinct,
        distinct + 2 * (examples == 19),
    )


@shared
def test_a_mean_leaves_out_workers_without_a_batch(placement, address, name):
    def work(cluster, _):
        options = {"cluster": cluster, "name": name, "workers": 2}
        run = Trainer(functools.partial(PLACEMENTS[placement], **options))
        means = []
        with run.optimizer as optimizer:
            for ids in optimizer.batches(remote.Sampler(5, shuffle=False)):
                means.append(run.train([ids]).optimizer.mean(ids[0]))
            assert optimizer.size == 2
            assert (
                optimizer.mean(optimizer.rank, 1 + 2 * optimizer.rank) == 0.75
            )
        return means

    means = sorted(run_workers(address, 2, work))
    assert means == [[0.5, 2.5], [0.5, 2.5, 4]]


@shared
def test_the_length_of_an_elastic_sampler_is_refused(placement, address, name):
    def work(cluster, _):
        options = {"cluster": cluster, "name": name, "workers": 2}
        run = Trainer(functools.partial(PLACEMENTS[placement], **options))
        assert len(sampler := remote.Sampler(8, 2)) == 4
        with run.optimizer as optimizer:
            with pytest.raises(
                paramo.InvalidArgument, match="(?s)len.*workers=2"
            ):
                optimizer.batches(sampler)
            with pytest.raises(paramo.InvalidArgument, match="the run has 2"):
                optimizer.batches(remote.Sampler(8, workers=3))

    run_workers(address, 2, work)


@pytest.mark.leases_expire
def test_a_process_group_resumes_at_one_step(address, name, tmp_path):
    """Rank 1 takes a step alone, and its lease outlasts the restart."""

    def launch(store, last_steps):
        workers = [
            context.Process(
                target=process_group_worker.work,
                args=(address, name, rank, tmp_path / store, last_step),
                daemon=True,
            )
            for rank, last_step in enumerate(last_steps)
        ]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join(TIMEOUT)
            worker.kill()
        return [worker.exitcode for worker in workers]

    assert launch("first", [3, 4]) == [9, 9]
    assert launch("second", [None, None]) == [0, 0]


@shared
def test_a_worker_without_a_batch_names_the_cause_of_a_deadlock(
    placement, address, name, monkeypatch, capsys
):
    """The peer waits in the loop, as it would in a collective call."""
    monkeypatch.setattr(pace, "has_process_group", lambda: True)
    monkeypatch.setattr(pace, "DEADLOCK_SECONDS", 0.0)

    def read(_, offset):
        return ((x, x + 1) for x in range(offset, 4))

    def work(cluster, _):
        options = {"cluster": cluster, "name": name, "workers": 2}
        run = Trainer(functools.partial(PLACEMENTS[placement], **options))
        stream = remote.Stream(["clicks"], read, 4, follow=False)
        with run.optimizer as optimizer:
            for ids in optimizer.batches(stream):
                wait_until(lambda: "optimizer.mean" in capsys.readouterr().err)
                run.train([ids])
            return optimizer.steps

    assert run_workers(address, 2, work) == [1, 1]


@pytest.mark.parametrize("placement", ["hybrid", "replicate"])
def test_a_group_resumes_an_iterable_that_makes_its_own_batches(start):
    class Batched(torch.utils.data.IterableDataset):
        def __iter__(self):
            return iter(BATCHES)

    loader = torch.utils.data.DataLoader(Batched(), batch_size=None)
    with pytest.raises(ZeroDivisionError), (run := start("monday")).optimizer:
        for ids in run.optimizer.batches(loader):
            if run.train([ids]).optimizer.steps == 2:
                raise ZeroDivisionError
    with (run := start("monday", seed=1)).optimizer as optimizer:
        run.train(optimizer.batches(loader)).assert_has(BATCHES)


@released
def test_a_loop_that_reads_ahead_of_batches_is_refused(start):
    with pytest.raises(paramo.InvalidArgument, match="reads ahead"):
        with (run := start("monday")).optimizer as optimizer:
            batches = optimizer.batches(remote.Sampler(12, 4))
            pairs = itertools.pairwise(itertools.chain(batches, [None]))
            run.train(ids for ids, _ in pairs)
