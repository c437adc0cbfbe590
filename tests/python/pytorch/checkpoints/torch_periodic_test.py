"""Steps continue while a periodic save is written."""

import functools
import shutil
import tempfile

import pytest
from support.jobs import run_workers

import paramo
from paramo import _core

torch = pytest.importorskip("torch")
from pytorch.fixtures.placed_model import (  # noqa: E402
    BATCHES,
    PLACEMENTS,
    Trainer,
    attached,
    epoch_of,
    released,
    saved_step,
)
from support.replicas import await_save  # noqa: E402

from paramo.torch import DifferenceWarning  # noqa: E402
from paramo.torch.model.store import ModelStore  # noqa: E402
from paramo.torch.model.values import decode  # noqa: E402
from paramo.torch.model.writer import Writer  # noqa: E402
from paramo.torch.open_runs import Reason  # noqa: E402

pytest_plugins = ["pytorch.fixtures.placed_fixtures"]
pytestmark = pytest.mark.filterwarnings("ignore:.*buffers of the save")

DATA = BATCHES.repeat(2, 1)
ON_WORKERS = "hybrid", "replicate"


@pytest.fixture
def faults(local_faults):
    """Also controls this process."""
    _core.enable_fault_points(str(local_faults.directory))
    return local_faults


@pytest.fixture
def run(start):
    """Has taken three steps, and saves after each fourth."""
    with (run := start("monday", checkpoint_steps=4)).optimizer:
        await_save(run.train(DATA[:3]).optimizer)
        yield run


@pytest.fixture
def held(run, faults):
    """The run has taken six steps, and the save of step 4 is blocked."""
    with faults.hold("run.save.writing") as hold:
        run.train(DATA[3:6])
        hold.wait()
        yield hold


def saved_state(client, name, placement):
    """Returns the saved tensors and the saved count of the scheduler."""
    store = ModelStore(client, name)
    if placement in ON_WORKERS:
        tensors, training = map(decode, store.replica()[0])
        return tensors, training["extras"][0]["last_epoch"]
    extras = decode(store.read(["extras/first"])["extras/first"])
    tensors = {"calls": decode(store.values(["calls"])["calls"])}
    return tensors, extras["objects"]["scheduler"][1]["last_epoch"]


def assert_saved(client, name, placement, steps):
    tensors, count = saved_state(client, name, placement)
    expected = Trainer().train(DATA[:steps]).model.state_dict()
    torch.testing.assert_close(tensors, {k: expected[k] for k in tensors})
    assert saved_step(client, name) == tensors["calls"] == count == steps


@released
def test_steps_pass_a_blocked_save(run, held, client, name, placement):
    """The save of step 8 is due meanwhile, and is made at the next boundary."""
    run.train(DATA[6:9]).assert_has(DATA[:9])
    assert len(held.held) == 1 and saved_step(client, name) < 4
    held.release()
    await_save(run.optimizer)
    assert_saved(client, name, placement, 4)
    await_save(run.train(DATA[9:10]).optimizer)
    assert saved_step(client, name) == (9 if placement in ON_WORKERS else 10)


@pytest.mark.parametrize("placement", ["servers", "job"])
@pytest.mark.parametrize("point", ["run.save.writing", "run.save.extras"])
def test_steps_pass_the_saves_of_the_first_steps(
    start, faults, client, name, point
):
    """They are those of the buffers, and of the scheduler's first course."""
    with (run := start("monday")).optimizer, faults.hold(point) as hold:
        run.train(DATA[:5])
        hold.wait()
        hold.release()
        await_save(run.optimizer)
        tensors, count = saved_state(client, name, "servers")
        assert (tensors["calls"], count, saved_step(client, name)) == (4, 1, 4)


@pytest.mark.parametrize("placement", ["job"])
def test_epochs_pass_the_save_of_the_last_one(wrap, faults, address, name):
    def work(cluster, _):
        run = Trainer(functools.partial(wrap, cluster=cluster, workers=2))
        with run.optimizer as optimizer:
            for _ in range(3):
                for ids in optimizer.batches(paramo.torch.Sampler(24, 4)):
                    run.train([ids])
            hold.wait()
            optimizer.mean(0)
            hold.allow(100)
            await_save(optimizer)
            optimizer.mean(0)
            return optimizer.steps, saved_step(cluster, name)

    with faults.hold("run.save.writing") as hold:
        assert run_workers(address, 2, work) == [(9, 9)] * 2


@pytest.mark.parametrize("placement", ["job"])
def test_an_idle_peer_follows_a_scheduler_before_its_save(
    wrap, faults, address
):
    """Rank 1 has one batch. Rank 0 then steps its scheduler twice a step."""

    def work(cluster, _):
        run = Trainer(functools.partial(wrap, cluster=cluster, workers=2))
        with run.optimizer as optimizer:
            saves = optimizer._paramo_run.placement._saves
            saves.save_extras = lambda: None  # as in the middle of an epoch
            for ids in optimizer.batches(DATA[: 1 if optimizer.rank else 4]):
                if optimizer.steps:
                    run.scheduler.step()
                run.train([ids])
            optimizer.mean(0)
            hold.allow(100)
            return run.scheduler.last_epoch

    with faults.hold("run.save.extras") as hold:
        assert run_workers(address, 2, work) == [7, 7]


@pytest.fixture
def kill(monkeypatch, tmp_path):
    """Ends a run as a kill would, if none of its tasks has been committed."""
    (files := tmp_path / "files").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(files))
    monkeypatch.setattr(Writer, "start", lambda *_: None)

    def kill(run, keeps_host):
        shutil.copytree(files, left := tmp_path / "left")
        own = run.optimizer._paramo_run
        own.placement.save_last = lambda: None
        own.end(Reason.LEAVE, ZeroDivisionError())
        shutil.rmtree(files)
        left.rename(files) if keeps_host else files.mkdir()
        return files

    return kill


@pytest.mark.filterwarnings("ignore:the dense layers of .* resume at step 0")
@pytest.mark.filterwarnings("ignore:.*took no step")
@pytest.mark.parametrize("placement", ON_WORKERS)
def test_a_restart_takes_the_last_committed_replica(placement, start, kill):
    """The save of step 2 begins in step 3, after the scheduler's update."""
    run = start("monday", checkpoint_steps=2).train(DATA[:3])
    assert not any(kill(run, keeps_host=True).iterdir())
    options = {"keep_tables": True} if placement == "hybrid" else {}
    with start("monday", seed=1, **options).optimizer as optimizer:
        assert optimizer.steps == 0


@pytest.mark.parametrize("placement", ["job"])
@pytest.mark.parametrize("keeps_host", [False, True])
def test_a_restart_finds_an_unpredicted_scheduler(start, kill, keeps_host):
    """Another host needs the pushes of a loop over `batches`."""
    run = start("monday")
    for _ in range(5):
        run.scheduler.optimizer._opt_called = True
        run.scheduler.step()
    if keeps_host:
        run.train(DATA[:3])
    else:
        with pytest.raises(ZeroDivisionError):
            epoch_of(run, until=3)
    kill(run, keeps_host)
    with (run := start("monday")).optimizer as optimizer:
        assert (optimizer.steps, run.scheduler.last_epoch) == (3, 8)


@pytest.mark.parametrize("placement", ["job", *ON_WORKERS])
def test_peers_pass_a_blocked_save(placement, faults, address, client, name):
    """No peer saves in the leader's place, however many saves are due."""

    def work(cluster, _):
        options = {"name": name, "workers": 2, "checkpoint_steps": 1}
        wrap = PLACEMENTS[placement]
        run = Trainer(functools.partial(wrap, cluster=cluster, **options))
        with run.optimizer as optimizer:
            run.train(DATA[:5])
            hold.wait()
            arrivals = optimizer.mean(len(hold.held))
            return arrivals, optimizer.mean(0), release()

    with faults.hold("run.save.writing") as hold:
        release = functools.partial(hold.allow, 100)
        hold.allow(placement == "hybrid")  # its start saves
        assert [x[0] for x in run_workers(address, 2, work)] == [1, 1]
    assert attached(client, name).calls == 5


@released
def test_a_requested_save_follows_a_blocked_one(
    run, faults, client, name, placement, monkeypatch
):
    def release_and_wait():
        hold.release()
        wait()

    writer = run.optimizer._paramo_run.state.model.writer
    wait = writer.wait
    for call, steps in ("checkpoint", 6), ("close", 12):
        with faults.hold("run.save.writing") as hold:
            run.train(DATA[run.optimizer.steps : steps])
            hold.wait()
            with monkeypatch.context() as patch:
                patch.setattr(writer, "wait", release_and_wait)
                getattr(run.optimizer, call)()
            assert not writer.is_busy()
        assert_saved(client, name, placement, steps)


@released
def test_a_late_save_spares_the_newer_one_of_a_peer(run, held, client, name):
    store = ModelStore(client, name)
    store.write(run={"step": 6, "clock": 6})
    before = store.records.list()
    held.release()
    await_save(run.optimizer)
    after = store.records.list()
    assert after | {"alive": None} == before | {"alive": None}


@pytest.mark.parametrize("placement", ON_WORKERS)
def test_a_change_after_the_step_is_saved(start, client, name, placement):
    """The first save of step 2 begins before the loop clips the weights."""
    with (run := start("monday", checkpoint_steps=2)).optimizer as optimizer:
        for ids in optimizer.batches(DATA[:3]):
            await_save(optimizer)
            run.model.out.bias.data.fill_(optimizer.steps)
            await_save(run.train([ids]).optimizer)
        tensors, count = saved_state(client, name, placement)
        assert tensors["out.bias"].tolist() == [2, 2, 2] and count == 2


@released
def test_a_failed_save_is_reported_later(run, held, placement, monkeypatch):
    def fail(*_, **__):
        raise paramo.Unavailable("the servers are down")

    with monkeypatch.context() as patch:
        patch.setattr(ModelStore, "write", fail)
        held.release()
        await_save(run.optimizer)
    if placement in ON_WORKERS:
        reported = pytest.warns(DifferenceWarning, match="of step 4.*are down")
    else:
        reported = pytest.raises(paramo.Unavailable, match="are down")
    with reported:
        run.train(DATA[6:7]).optimizer.zero_grad()
    assert run.optimizer.steps == 7


def test_a_save_stays_out_of_the_version_of_an_earlier_step(address, name):
    """A peer publishes step 3, and the leader may be one step ahead of it."""

    def work(cluster, _):
        options = {"name": name, "workers": 2, "checkpoint_steps": 4}
        wrap = PLACEMENTS["job"]
        run = Trainer(functools.partial(wrap, cluster=cluster, **options))
        store, saved = ModelStore(cluster, name), []
        with run.optimizer as optimizer:
            for ids in optimizer.prefetch(DATA[:5], staleness=1):
                await_save(run.train([ids]).optimizer)
                if optimizer.rank == 0:
                    saved.append(int(decode(store.values(["calls"])["calls"])))
                    store.write(run={"published": 3})
        return saved

    assert max(run_workers(address, 2, work)) == [1, 2, 2, 2, 5]
