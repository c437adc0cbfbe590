"""Restarts and new runs under a label, in every placement."""

import copy
import functools
import threading

import paramo
import pytest
from support import young_cluster
from support.combinations import covering
from support.jobs import run_workers
from support.waiting import wait_until

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from paramo.torch.model.store import ModelStore  # noqa: E402
from paramo.torch.run import attempts, heartbeat  # noqa: E402
from pytorch.fixtures.placed_model import (  # noqa: E402
    BATCHES,
    PLACEMENTS,
    Net,
    Trainer,
    assert_weights,
    attached,
    epoch_of,
    finished,
    released,
    shared,
)
from support.replicas import await_save  # noqa: E402
from torch.optim.lr_scheduler import CosineAnnealingLR, LinearLR  # noqa: E402

pytest_plugins = ["pytorch.fixtures.placed_fixtures"]
young_clusters, address, cluster = young_cluster.FIXTURES


def mainly(*chosen):
    """Runs a test in these placements, and in the others only in soak."""
    marks = {x: () if x in chosen else pytest.mark.soak for x in PLACEMENTS}
    cases = [pytest.param(x, marks=mark) for x, mark in marks.items()]
    return pytest.mark.parametrize("placement", cases)


def test_each_day_trains_its_own_data_and_resets_only_once(
    placement, start, client, name, capsys
):
    with (run := start("monday")).optimizer:
        assert epoch_of(run) == list(range(24))
    with (run := start("tuesday", seed=1)).optimizer as optimizer:
        assert epoch_of(run, 8) == list(range(8))
        assert (optimizer.steps, optimizer.run_steps) == (8, 2)
        assert run.scheduler.last_epoch == 2
        assert_weights(run.model, [*BATCHES, *BATCHES[:2]])

    # A finished run exits with zero, even after later runs.
    for day in ("tuesday", "monday"):
        with pytest.raises(remote.RunFinished) as raised:
            start(day, "reset")
        assert raised.value.code == 0
        assert f"run '{day}' of model" in capsys.readouterr().err
    assert_weights(attached(client, name), [*BATCHES, *BATCHES[:2]])

    # A run that fails before its first step starts anew.
    with pytest.raises(ZeroDivisionError):
        with start("wednesday", "reset", seed=2).optimizer as optimizer:
            next(optimizer.batches(remote.Sampler(8)))
            raise ZeroDivisionError
    with pytest.raises(ZeroDivisionError):
        with (run := start("wednesday", "reset", seed=3)).optimizer:
            epoch_of(run, until=2)

    # Later it continues, even after another label has failed to start.
    if placement != "toy":
        with pytest.raises(paramo.ParamoError, match="out.weight|out.bias"):
            start("thursday", width=5, abandon=True)
    with (run := start("wednesday", "reset", seed=4)).optimizer:
        assert epoch_of(run) == list(range(8, 24))
        run.assert_has(BATCHES, seed=3)


@mainly("job", "hybrid")
def test_an_unfinished_run_continues_until_it_is_replaced(start, address):
    # A process starts its open run again, on either connection.
    start("monday").train(BATCHES[:2])
    start("monday", seed=1).train(BATCHES[2:3])
    with paramo.connect(address) as other, pytest.raises(ZeroDivisionError):
        with (run := start("monday", seed=2, cluster=other)).optimizer:
            run.train(BATCHES[3:4]).assert_has(BATCHES[:4])
            raise ZeroDivisionError

    # A run without steps stays unfinished.
    with pytest.warns(remote.DifferenceWarning, match="run_steps"):
        finished(start("tuesday", abandon=True), [])
    assert finished(start("tuesday"), BATCHES[4:]).optimizer.run_steps == 2

    with pytest.raises(paramo.FailedPrecondition, match="'tuesday' has since"):
        start("monday")


def test_a_start_recovers_from_a_job_that_a_failed_start_has_advanced(
    address, client, name
):
    def advance(cluster, _):
        with pytest.raises(ZeroDivisionError):
            with cluster.job(f"{name}-job", workers=2) as job:
                job.barrier("joined")
                job.clock()
                job.barrier("stepped")
                raise ZeroDivisionError

    def work(cluster, _):
        options = {"cluster": cluster, "name": name, "run": "a", "workers": 2}
        finished(
            Trainer(functools.partial(PLACEMENTS["job"], **options)),
            BATCHES[:1],
        )

    alive = heartbeat.RunHeartbeat(ModelStore(client, name), "a")
    alive.claim(check=lambda: None, prepare=lambda: None)
    run_workers(address, 2, advance)
    with pytest.raises(paramo.FailedPrecondition, match="died during the"):
        work(client, 0)
    run_workers(address, 2, work)
    assert client.models.show(name)["runs"][0]["finished"]


@covering(placement=list(PLACEMENTS), label=["monday", None])
def test_a_new_run_is_refused_while_another_is_alive(
    placement, label, start, address, name, monkeypatch
):
    if placement in ("job", "hybrid"):
        monkeypatch.setattr(heartbeat, "SILENCE_SECONDS", 0.0)
    monkeypatch.setattr(heartbeat, "BEAT_SECONDS", 0.05)

    def intrude(cluster, _):
        other = "run 'monday'" if label else "another run"
        pattern = f"{other} is training .* with (ranks|1 worker)"
        with pytest.raises(paramo.FailedPrecondition, match=pattern):
            start("tuesday", "reset", cluster=cluster)

    with (run := start(label)).optimizer:
        run.train(BATCHES[:2])
        run_workers(address, 1, intrude)
        run.train(BATCHES[2:]).assert_has(BATCHES)


@pytest.mark.parametrize("placement", ["servers", "replicate"])
def test_heartbeats_are_not_among_the_programs_requests(
    start, client, cluster, name, monkeypatch
):
    def version():
        return (
            paramo.Records(cluster, f"{name}.model")
            .get(["alive"])["alive"]
            .version
        )

    monkeypatch.setattr(heartbeat, "BEAT_SECONDS", 0.01)
    with (run := start(None)).optimizer:
        await_save(run.train(BATCHES[:1]).optimizer)
        before, first = client.stats, version()
        wait_until(lambda: version() > first + 2)
        assert client.stats == before


def test_a_reset_under_the_default_name_spares_another_process(
    address, client, monkeypatch
):
    def intrude(cluster, _):
        with pytest.raises(paramo.FailedPrecondition, match="own name="):
            Trainer(functools.partial(wrap, cluster=cluster))

    monkeypatch.setattr(heartbeat, "BEAT_SECONDS", 0.05)
    monkeypatch.setattr(
        heartbeat, "_process", lambda: str(threading.get_ident())
    )
    wrap = functools.partial(remote.distribute, existing="reset")
    with (run := Trainer(functools.partial(wrap, cluster=client))).optimizer:
        run.train(BATCHES[:2])
        run_workers(address, 1, intrude)
        run.train(BATCHES[2:]).assert_has(BATCHES)


@released
def test_a_new_run_keeps_the_moments_and_takes_the_options(placement, wrap):
    def day(model, wrap, previous=None, **options):
        schedule, length = options.pop("schedule")
        plain = torch.optim.Adam(model.parameters(), **options)
        if previous:
            plain.state.update(previous.state)
        scheduler = schedule(plain, length)
        optimizer = wrap(model, plain, scheduler=scheduler)
        for _ in range(2):
            optimizer.zero_grad()
            model(BATCHES.flatten()).backward()
            optimizer.step()
            scheduler.step()
        return optimizer

    days = {
        "monday": {"lr": 0.1, "schedule": (CosineAnnealingLR, 2)},
        "tuesday": {
            "lr": 0.2,
            "betas": (0.5, 0.6),
            "schedule": (LinearLR, 0.5),
        },
    }
    oracle, previous = Net(), None
    for seed, (run, options) in enumerate(days.items()):
        previous = day(oracle, lambda _, x, scheduler: x, previous, **options)
        tables = {} if placement == "replicate" else {"tables": ["words"]}
        own = functools.partial(wrap, run=run, existing="resume", **tables)
        with day(model := Net(seed), own, **options):
            torch.testing.assert_close(
                dict(model.state_dict()), oracle.state_dict()
            )


@mainly("servers", "replicate")
def test_a_new_run_keeps_offsets_and_a_restart_misses_partitions(start):
    firsts, trained = {"a": 0, "b": 4, "c": 16}, []

    def day(run, fails=False, **lengths):
        def read(partition, offset):
            offsets = range(offset, lengths[partition])
            return ((firsts[partition] + x, x + 1) for x in offsets)

        stream = remote.Stream(list(lengths), read, 4, follow=False)
        with run.optimizer as optimizer:
            assert optimizer.epoch == 0
            for ids in optimizer.batches(stream):
                trained.append(ids)
                run.train([ids])
                if fails and sum(map(len, trained)) == 20:
                    break
            assert lengths.items() <= optimizer.position()["offsets"].items()
            assert_weights(run.model, trained)
            if fails:
                raise ZeroDivisionError

    day(start("monday"), a=4, b=4)
    with pytest.raises(ZeroDivisionError):  # a new run does not warn of "a"
        day(start("tuesday", seed=1), fails=True, b=12, c=4)
    with pytest.warns(remote.DifferenceWarning, match="1 partition.* 'b', dis"):
        day(start("tuesday", seed=2), c=8)
    assert sorted(int(x) for ids in trained for x in ids) == list(range(24))


@pytest.mark.parametrize("sync", [None, paramo.BSP()])
def test_two_optimizers_share_one_run(client, name, sync):
    def day(label, existing, batches, seed, fails=False):
        model = Net(seed)
        rows, dense = (
            torch.optim.SGD(x.parameters(), 0.1) for x in model.children()
        )
        options = {"cluster": client, "sync": sync}
        with remote.distribute(
            model, rows, name=name, run=label, existing=existing, **options
        ) as first:
            with pytest.raises(paramo.InvalidArgument, match="another name="):
                remote.distribute(model, dense, name=name, **options)
            with remote.distribute(
                model, dense, name=f"{name}-2", **options
            ) as last:
                for ids in batches:
                    model.zero_grad()
                    model(ids).backward()
                    first.step()
                    last.step()
                assert not fails
            return copy.deepcopy(model.state_dict())

    day("monday", "reset", BATCHES[:1], seed=3)
    with pytest.raises(AssertionError):
        day("tuesday", "reset", BATCHES[:2], seed=0, fails=True)
    day("tuesday", "reset", BATCHES[2:4], seed=1)
    found = day("wednesday", "resume", BATCHES[4:], seed=2)
    expected = Trainer().train(BATCHES).model.state_dict()
    torch.testing.assert_close(dict(found), expected)
    with pytest.raises(remote.RunFinished):
        day("wednesday", "reset", BATCHES, seed=0)


@shared
def test_workers_sweep_under_one_name(placement, address, name):
    def work(cluster, _):
        for seed in range(2):
            options = {"cluster": cluster, "name": name, "run": f"trial {seed}"}
            options |= {"existing": "reset", "workers": 2}
            own = functools.partial(PLACEMENTS[placement], **options)
            with (run := Trainer(own, seed=seed)).optimizer:
                run.train(BATCHES[:2]).assert_has(BATCHES[:2], seed=seed)

    run_workers(address, 2, work)


def test_the_label_and_the_workers_come_from_the_environment(
    address, name, monkeypatch
):
    def work(cluster, _):
        own = functools.partial(
            PLACEMENTS["hybrid"], cluster=cluster, name=name
        )
        assert finished(Trainer(own), BATCHES[:1]).optimizer.size == 2

    monkeypatch.setenv("WORLD_SIZE", "2")
    monkeypatch.setenv("PARAMO_RUN", "2026-12-29")
    run_workers(address, 2, work)


def test_a_malformed_label_is_refused(client):
    for label in ("", " ", "a\nb", "x" * 201, 20261229):
        own = functools.partial(remote.distribute, cluster=client, run=label)
        with pytest.raises(paramo.InvalidArgument, match="run is"):
            Trainer(own)


@pytest.mark.parametrize("placement", ["servers", "job"])
def test_a_restart_by_the_launcher_does_not_reset(start, monkeypatch):
    monkeypatch.setenv("TORCHELASTIC_RUN_ID", "none")
    monkeypatch.setenv("TORCHELASTIC_RESTART_COUNT", "0")
    for _ in range(2):  # two launches
        monkeypatch.setattr(attempts, "_has_closed", {})  # a new process
        with pytest.raises(ZeroDivisionError):
            with (run := start(None, "reset")).optimizer:
                run.train(BATCHES[:2]).assert_has(BATCHES[:2])
                raise ZeroDivisionError
    monkeypatch.setenv("TORCHELASTIC_RESTART_COUNT", "1")
    monkeypatch.setattr(attempts, "_has_closed", {})
    with pytest.warns(remote.DifferenceWarning, match="launcher"):
        run = start(None, "reset", seed=1)
    with run.optimizer:
        run.train(BATCHES[2:]).assert_has(BATCHES)
    with (run := start(None, "reset", seed=1)).optimizer:  # the next trial
        run.train(BATCHES[:1]).assert_has(BATCHES[:1], seed=1)


@released
def test_without_a_label_a_resume_names_what_it_ignores(wrap, client, name):
    def resume(length):
        remote.continue_run(name, client)
        return begin(length)

    def begin(length):
        plain = torch.optim.SGD((model := Net()).parameters(), 0.1)
        scheduler = CosineAnnealingLR(plain, length)
        run = Trainer()
        run.model, run.scheduler = model, scheduler
        run.optimizer = wrap(
            model, plain, existing="resume", scheduler=scheduler
        )
        return run

    def warns(pattern):
        return pytest.warns(remote.DifferenceWarning, match=f"{pattern}.*run=")

    with (run := begin(6)).optimizer:
        epoch_of(run)
    with warns("epoch 1, and nothing"), (run := resume(6)).optimizer:
        assert not epoch_of(run)
    with warns("T_max of the scheduler = 9"):
        resume(9).optimizer.close()
    with (run := resume(6)).optimizer:
        with warns("other data"):
            run.optimizer.batches(remote.Sampler(8))
        with warns("schedule that has finished"):
            run.train(BATCHES[:1])
