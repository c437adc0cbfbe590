"""`paramo job stop` saves and ends every kind of run, which then resumes."""

import contextlib
import functools
import threading
from concurrent.futures import ThreadPoolExecutor

import paramo
import pytest
from support.jobs import cli, run_workers, summary
from support.waiting import TIMEOUT, wait_until

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from paramo.torch.allreduce.status import RunStatus  # noqa: E402
from paramo.torch.model.store import ModelStore  # noqa: E402
from pytorch.fixtures.placed_model import (  # noqa: E402
    BATCHES,
    PLACEMENTS,
    Trainer,
    saved_step,
    shared,
)

pytest_plugins = ["pytorch.fixtures.placed_fixtures"]


def stop(address, optimizer):
    """Returns once this worker has heard of the stop."""
    job = optimizer._paramo_run.job
    wait_until(lambda: summary(address, job.name).get("phase") == "running")
    cli(address, "job", "stop", job.name)
    wait_until(lambda: job.phase == "stopped")


def epoch(run, after_step=lambda: None):
    """Returns the examples that it has trained."""
    seen = []
    for ids in run.optimizer.batches(remote.Sampler(24, 4, shuffle=False)):
        seen += ids
        run.train([ids])
        after_step()
    return seen


# The tests with two workers resume a labelled run in the other placements.
@pytest.mark.parametrize(
    ("placement", "label"),
    [
        *((x, None) for x in PLACEMENTS),
        *((x, "monday") for x in ("servers", "toy")),
        *(
            pytest.param(x, "monday", marks=pytest.mark.soak)
            for x in ("job", "hybrid", "replicate")
        ),
    ],
)
def test_a_loop_over_batches_stops_and_resumes(start, address, name, label):
    def stop_after_two():
        if run.optimizer.steps == 2:
            stop(address, run.optimizer)

    with pytest.raises(remote.RunStopped) as stopped:
        epoch(run := start(label), stop_after_two)
    assert stopped.value.code == 0 and run.optimizer.steps == 2
    assert summary(address, f"{name}-job")["phase"] == "stopped"
    with (run := start(label, seed=1)).optimizer:
        assert epoch(run) == list(range(8, 24))
        run.assert_has(BATCHES)


@shared
def test_workers_with_their_own_loaders_stop_at_one_step(wrap, address, name):
    both = threading.Barrier(2, timeout=TIMEOUT)

    def work(client, number, stops):
        own = functools.partial(wrap, cluster=client, workers=2, run="monday")
        run = Trainer(own)
        if stops:
            run.train(BATCHES[:2])
            if both.wait() == 0:
                stop(address, run.optimizer)
            job = run.optimizer._paramo_run.job
            wait_until(lambda: job.phase == "stopped")  # else it may go on
            with pytest.raises(remote.RunStopped):
                run.train(BATCHES[2:])
            return run.optimizer.steps
        with run.optimizer:
            run.train(BATCHES[run.optimizer.steps :]).assert_has(BATCHES)

    steps = run_workers(address, 2, functools.partial(work, stops=True))
    assert steps == [3, 3]
    run_workers(address, 2, functools.partial(work, stops=False))


@shared
def test_a_worker_that_is_behind_trains_up_to_its_peer(wrap, address):
    """One has been handed batch 3 when the other hears of the stop."""
    is_ahead = threading.Event()

    def work(client, number):
        run = Trainer(functools.partial(wrap, cluster=client, workers=2))
        sampler = remote.Sampler(24, 2, shuffle=False)
        with pytest.raises(remote.RunStopped):
            for ids in run.optimizer.batches(sampler):
                if number and run.optimizer.steps == 2:
                    is_ahead.set()
                if run.train([ids]).optimizer.steps == 2 and not number:
                    assert is_ahead.wait(TIMEOUT)
                    stop(address, run.optimizer)
        return run.optimizer.steps

    assert run_workers(address, 2, work) == [3, 3]


@pytest.mark.parametrize("placement", ["job"])
def test_a_stop_at_the_end_of_an_epoch_keeps_workers_in_step(wrap, address):
    """One worker resumes only after its peer has ended that epoch."""
    both = threading.Barrier(2, timeout=TIMEOUT)

    def work(client, number, stops):
        own = functools.partial(wrap, cluster=client, workers=2, run="monday")
        optimizer, steps = (run := Trainer(own)).optimizer, []
        if number and not stops:
            keeper = optimizer._paramo_run.batches.pace.keeper
            wait_until(lambda: keeper.read().epoch == 1)
        with contextlib.suppress(remote.RunStopped), optimizer:
            while optimizer.epoch < 2:
                for ids in optimizer.batches(remote.Sampler(24, 4, workers=2)):
                    steps.append(run.train([ids]).optimizer.steps)
                    if stops and optimizer.steps == 3:
                        if both.wait() == 0:
                            stop(address, optimizer)
                        job = optimizer.job
                        wait_until(lambda job=job: job.phase == "stopped")
        return steps

    for stops, steps in ((True, [1, 2, 3]), (False, [4, 5, 6])):
        launch = functools.partial(work, stops=stops)
        assert run_workers(address, 2, launch) == [steps, steps]


@pytest.mark.parametrize("sync", [paramo.BSP(), paramo.Round(1)])
def test_a_loop_over_shards_ends_and_resumes(client, address, name, sync):
    """With the second policy, the coordinator leases the data."""

    def train(stops_at=None):
        wrap = functools.partial(remote.distribute, cluster=client, name=name)
        run, seen = Trainer(functools.partial(wrap, sync=sync, run="a")), []
        with run.optimizer:
            for shard in run.optimizer.job.shards(24, batch=4):
                seen += shard.indices.tolist()
                if run.train([shard.indices]).optimizer.steps == stops_at:
                    stop(address, run.optimizer)
        return seen

    before = train(stops_at=2)
    assert len(before) == 8 and sorted(before + train()) == list(range(24))


def test_local_steps_end_their_period(client, address, name):
    wrap = functools.partial(remote.replicate, cluster=client, name=name)
    run = Trainer(functools.partial(wrap, local_steps=4)).train(BATCHES[:2])
    stop(address, run.optimizer)
    with pytest.raises(remote.RunStopped):
        run.train(BATCHES[2:])
    resume = functools.partial(wrap, local_steps=4, existing="resume")
    resumed = Trainer(resume, seed=1)
    with resumed.optimizer:
        assert resumed.optimizer.steps == saved_step(client, name) == 3
        torch.testing.assert_close(
            resumed.model.state_dict(), run.model.state_dict()
        )


@pytest.mark.parametrize("placement", ["hybrid", "replicate"])
def test_a_spare_does_not_take_over(start, client, address, name, monkeypatch):
    def spare():
        with paramo.connect(address) as own, pytest.raises(remote.RunStopped):
            start("monday", cluster=own)

    run = start("monday").train(BATCHES[:1])
    is_waiting = threading.Event()
    monkeypatch.setattr(RunStatus, "is_set", lambda _: is_waiting.set())
    with ThreadPoolExecutor(1) as pool:
        end = pool.submit(spare)
        assert is_waiting.wait(TIMEOUT)
        stop(address, run.optimizer)
        with pytest.raises(remote.RunStopped):
            run.train(BATCHES[1:])
        end.result()
    client.models.delete(name)
    assert not summary(address, f"{name}-job")


@pytest.mark.parametrize("is_own", [False, True])
def test_a_restored_hybrid_resumes_without_a_warning(
    client, address, name, tmp_path, is_own
):
    wrap = functools.partial(
        PLACEMENTS["hybrid"], cluster=client, name=name, run="monday"
    )
    arguments = "snapshot", "create", "s", f"--to={tmp_path}", f"--model={name}"
    with ThreadPoolExecutor(1) as pool, (run := Trainer(wrap)).optimizer:
        run.train(BATCHES[:2])
        if is_own:
            client.snapshot("s", tmp_path, models=[name])
        else:
            taking = pool.submit(cli, address, *arguments)
            wait_until(lambda: run.train(BATCHES[:1]) and taking.done(), 0.05)
            taking.result()
        assert "left_at" not in ModelStore(client, name).run()
        last = run.train(BATCHES[:2]).optimizer.steps
    client.restore("s", tmp_path, models=[name], overwrite=True)
    with (run := Trainer(wrap)).optimizer:  # a warning would be an error
        assert 2 <= run.optimizer.steps <= last - 2
        run.train(BATCHES[:1])


@pytest.mark.parametrize("placement", ["servers"])
def test_a_trainer_without_a_job_protects_its_model(
    start, client, address, name, tmp_path
):
    with (run := start("monday")).optimizer:
        run.train(BATCHES[:1]).optimizer.publish(tmp_path).result()
        wait_until(lambda: summary(address, f"{name}-job"))
        for change in (
            lambda: client.models.rename(name, f"{name}-new"),
            lambda: client.models.delete(name),
            lambda: client.models.resume(name, 1),
        ):
            with pytest.raises(paramo.FailedPrecondition, match="live workers"):
                change()
        run.train(BATCHES[1:]).assert_has(BATCHES)
    client.models.rename(name, f"{name}-new")
    client.models.delete(f"{name}-new")


# The test of a spare deletes a model in the other placements.
@pytest.mark.parametrize("placement", ["servers", "job"])
def test_a_stopped_model_can_be_deleted(start, client, address, name):
    run = start("monday").train(BATCHES[:1])
    stop(address, run.optimizer)
    with pytest.raises(remote.RunStopped):
        run.train(BATCHES[1:])
    client.models.delete(name)
    assert not summary(address, f"{name}-job")


def test_a_process_that_only_predicts_is_not_listed(client, address, name):
    wrap = functools.partial(PLACEMENTS["servers"], cluster=client, name=name)
    with (run := Trainer(wrap)).optimizer:
        run.model(BATCHES[0]).item()
        assert not summary(address, f"{name}-job")
