"""Cells that run again, and loops that an exception interrupts."""

import contextlib
import functools
import gc
import itertools
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

import paramo
import pytest
from paramo.internal import Link
from support.combinations import covering
from support.waiting import TIMEOUT

pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from paramo.torch.servers.naming import Naming  # noqa: E402
from pytorch.fixtures.placed_model import (  # noqa: E402
    BATCHES,
    PLACEMENTS,
    Trainer,
    assert_weights,
    attached,
    released,
    saved_step,
)

pytest_plugins = ["pytorch.fixtures.placed_fixtures"]

RELEASED = ["servers", "job", "hybrid", "replicate"]


@released
@pytest.mark.parametrize("label", [None, "monday"])
def test_a_rerun_cell_continues_its_earlier_run(start, client, name, label):
    earlier = start(label).train(BATCHES[:3])
    with (run := start(label, seed=1)).optimizer:
        run.assert_has(BATCHES[:3])
        run.train(BATCHES[3:]).assert_has(BATCHES)
    assert Link(client).member is None
    earlier.optimizer.close()
    assert saved_step(client, name) == len(BATCHES)
    assert_weights(attached(client, name), BATCHES)


@released
@pytest.mark.parametrize("label", [None, "monday"])
def test_the_optimizer_of_an_earlier_cell_refuses_to_step(
    start, client, name, placement, label
):
    earlier = start(label).train(BATCHES[:3])
    with (run := start(label, seed=1)).optimizer:
        run.train(BATCHES[3:])
    with pytest.raises(paramo.FailedPrecondition, match="that run again"):
        earlier.optimizer.step()
    cause = "run again" if placement == "replicate" else "a later run"
    with pytest.raises(paramo.FailedPrecondition, match=cause):
        earlier.train(BATCHES[:1])
    assert_weights(attached(client, name), BATCHES)


@released
def test_a_rerun_cell_that_resets_continues_no_job(start, capfd):
    start(None, "reset").train(BATCHES[:3])
    with (run := start(None, "reset", seed=1)).optimizer:
        run.train(BATCHES).assert_has(BATCHES, seed=1)
    assert "continues" not in capfd.readouterr().err


@covering(placement=["job", "hybrid"], other=["servers", "job", "hybrid"])
def test_trials_with_a_job_need_a_connection_for_each_thread(
    address, client, name, placement, other
):
    def trial(kind, number, cluster):
        options = {"cluster": cluster, "name": f"{name}-{number}"}
        meeting.wait()
        try:
            run = Trainer(functools.partial(PLACEMENTS[kind], **options))
        except paramo.FailedPrecondition as error:
            return error.hint
        finally:
            meeting.wait()
        with run.optimizer:
            return run.train(BATCHES).assert_has(BATCHES)

    meeting = threading.Barrier(2, timeout=TIMEOUT)
    kinds = placement, other
    with ThreadPoolExecutor(2) as threads, paramo.connect(address) as own:
        shared = threads.map(trial, kinds, (0, 1), (client, client))
        [hint] = filter(None, shared)
        assert "its own connection" in hint
        assert not any(list(threads.map(trial, kinds, (2, 3), (client, own))))


@released
def test_a_rerun_cell_without_a_label_resets_on_request(start):
    runs = []
    for seed in range(3):
        runs.append(run := start(None, "reset", seed))
        assert run.optimizer.param_groups[0]["lr"] == 0.1
        run.train(BATCHES[:3]).assert_has(BATCHES[:3], seed=seed)
        run.optimizer.param_groups[0]["lr"] = 0.01
    run.optimizer.close()


@pytest.mark.parametrize("placement", ["servers", "job"])
def test_a_cell_that_connects_again_continues_its_earlier_run(
    start, address, client, name
):
    with paramo.connect(address) as other:
        earlier = start(None, cluster=other).train(BATCHES[:3])
        with (run := start(None, seed=1)).optimizer:
            run.train(BATCHES[3:]).assert_has(BATCHES)
    del earlier
    assert saved_step(client, name) == len(BATCHES)
    assert_weights(attached(client, name), BATCHES)


@pytest.mark.parametrize("placement", ["servers"])
def test_a_cell_may_drop_its_optimizers(start, name):
    def cell(batches):
        runs = [start(None, name=f"{name}-{x}") for x in range(2)]
        for run in runs:
            run.train(batches)
        return runs

    first = weakref.ref(cell(BATCHES[:3])[1].optimizer._paramo_run)
    gc.collect()
    start(None, name=f"{name}-other").optimizer.close()
    gc.collect()
    assert first() is None
    cell(BATCHES[3:5])
    gc.collect()
    for run in cell(BATCHES[5:]):
        with run.optimizer:
            run.assert_has(BATCHES)


@pytest.mark.parametrize("placement", ["job"])
def test_a_hybrid_follows_a_rerun_job(start, client, name):
    earlier = [start(None).train(BATCHES[:2]) for _ in range(2)]
    earlier[-1].optimizer.close()
    options = {"cluster": client, "name": f"{name}-hybrid"}
    run = Trainer(functools.partial(PLACEMENTS["hybrid"], **options))
    with run.optimizer:
        run.train(BATCHES).assert_has(BATCHES)


@pytest.mark.parametrize("placement", ["job"])
@pytest.mark.parametrize("existing", ["resume", "reset"])
def test_one_worker_may_rerun_its_cell_before_its_peer(
    start, address, monkeypatch, existing
):
    def note_join(*arguments):
        has_joined.set()
        return join(*arguments)

    def work(rank):
        with paramo.connect(address, timeout=TIMEOUT) as own:
            options = {"cluster": own, "workers": 2, "timeout": TIMEOUT}
            start(None, **options).train(BATCHES[:3])
            if trained.wait(TIMEOUT) == 0:
                monkeypatch.setattr(Naming, "load", note_join)
            trained.wait(TIMEOUT)
            assert rank == 0 or has_joined.wait(TIMEOUT)
            with (run := start(None, existing, **options)).optimizer:
                run.train(BATCHES[3:])
                run.assert_has(BATCHES[3 * (existing == "reset") :])
            assert Link(own).member is None

    join = Naming.load
    trained = threading.Barrier(2)
    has_joined = threading.Event()
    with ThreadPoolExecutor(2) as threads:
        list(threads.map(work, range(2)))


def progress_bar(batches):
    """Iterates as tqdm does."""
    for batch in batches:  # noqa: UP028
        yield batch


WRAPPERS = {
    "plain": lambda batches: batches,
    "enumerated": lambda batches: (x for _, x in enumerate(batches)),
    "sliced": lambda batches: itertools.islice(batches, 100),
    "bar": progress_bar,
}


@covering(
    placement=RELEASED,
    wrapper=list(WRAPPERS),
    error=[KeyboardInterrupt, ZeroDivisionError],
)
def test_an_interrupted_loop_continues_at_its_position(start, wrapper, error):
    def cell(interrupted_at=None):
        while optimizer.epoch < 2:
            for ids in WRAPPERS[wrapper](optimizer.batches(BATCHES)):
                if optimizer.steps == interrupted_at:
                    run.model.eval()(ids).backward()
                    raise error
                run.model.train()
                run.train([ids])

    with (optimizer := (run := start(None)).optimizer):
        with pytest.raises(error):
            cell(interrupted_at=3)
        assert optimizer.position() == {"epoch": 0, "batches": {0: 3}}
        cell()
        run.assert_has(BATCHES.repeat(2, 1))


@covering(placement=RELEASED, how=["break", "raise"], zeroes=[True, False])
def test_a_batch_without_its_step_is_trained_once(start, how, zeroes):
    sampler = remote.Sampler(BATCHES.numel(), 4, shuffle=False)
    with (optimizer := (run := start("monday")).optimizer):
        with contextlib.suppress(KeyboardInterrupt):
            for ids in optimizer.batches(sampler):
                if optimizer.steps < 3:
                    run.train([ids])
                    continue
                run.model.eval()(ids).backward()
                if how == "break":
                    break
                raise KeyboardInterrupt
        assert optimizer.position() == {"epoch": 0, "examples": 12}
        for ids in optimizer.batches(sampler):
            if zeroes:
                optimizer.zero_grad()
            run.model.train()(ids).backward()
            optimizer.step()
            run.scheduler.step()
            optimizer.zero_grad()
        run.assert_has(BATCHES)


@released
@pytest.mark.parametrize("is_dropped_first", [True, False])
def test_a_loop_continues_if_a_variable_has_kept_its_batches(
    start, is_dropped_first
):
    with (optimizer := (run := start(None)).optimizer):
        kept = optimizer.batches(BATCHES)
        with contextlib.suppress(KeyboardInterrupt):
            for ids in kept:
                if run.train([ids]).optimizer.steps == 3:
                    raise KeyboardInterrupt
        kept = None if is_dropped_first else kept
        run.train(optimizer.batches(BATCHES))
        run.train(optimizer.batches(BATCHES))
        del kept
        assert optimizer.epoch == 2
        run.assert_has(BATCHES.repeat(2, 1))
