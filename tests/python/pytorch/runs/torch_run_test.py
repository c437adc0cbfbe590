"""The behaviour that a run has in every placement, against plain PyTorch."""

import contextlib
import copy
import functools
import signal
import threading

import pytest
from support import young_cluster
from support.jobs import run_workers
from support.waiting import TIMEOUT

import paramo

torch = pytest.importorskip("torch")
from pytorch.fixtures.placed_model import (  # noqa: E402
    BATCHES,
    PLACEMENTS,
    Net,
    Trainer,
    attached,
    released,
    saved_step,
)
from support.replicas import await_save  # noqa: E402

from support.torchscript import needs_torchscript  # noqa: E402
import paramo.torch as remote  # noqa: E402

young_clusters, address, cluster = young_cluster.FIXTURES


@pytest.fixture(params=PLACEMENTS)
def placement(request):
    return request.param


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


@pytest.fixture
def start(placement, client, name):
    """Starts the next run of one model, and ends it with the block."""

    @contextlib.contextmanager
    def start(existing, seed=0, width=3, name=name, **options):
        phases = {x["name"]: x["phase"] for x in client.models.list()}
        if phases.get(name) == "finished":  # dense layers on the workers
            resets = existing == "reset"
            (remote.reset_run if resets else remote.continue_run)(name, client)
        options |= {"cluster": client, "name": name, "existing": existing}
        wrap = functools.partial(PLACEMENTS[placement], **options)
        trainer = Trainer(wrap, seed=seed, width=width)
        with trainer.optimizer:
            yield trainer

    return start


def test_steps_equal_those_of_pytorch(start, capsys):
    """With a closure, without one, and with prefetching."""

    def closure():
        (loss := run.model(BATCHES[0])).backward()
        return loss

    with start("resume") as run:
        assert run.optimizer.step(closure).item() == Net()(BATCHES[0]).item()
        run.scheduler.step()
        run.assert_has(BATCHES[:1])
        run.train(BATCHES[1:3]).assert_has(BATCHES[:3])
        run.train(run.optimizer.prefetch(BATCHES[3:])).assert_has(BATCHES)
    assert "there is no model" in capsys.readouterr().err


@released
@needs_torchscript
@pytest.mark.filterwarnings("ignore:.*torch.jit.script")
def test_a_scripted_model_trains_and_resumes(placement, client, name):
    def build():
        return torch.nn.Sequential(
            torch.nn.BatchNorm1d(4), torch.nn.Linear(4, 1)
        )

    def step(model, optimizer):
        optimizer.zero_grad()
        model(BATCHES.float()).sin().mean().backward()
        optimizer.step()

    plain = build()
    for run, module in ("first", copy.deepcopy(plain)), ("second", build()):
        model = torch.jit.script(module)
        sgd = torch.optim.SGD(model.parameters(), 0.1)
        options = {"cluster": client, "name": name, "existing": "resume"}
        with PLACEMENTS[placement](model, sgd, run=run, **options) as optimizer:
            model.load_state_dict(model.state_dict())
            step(model, optimizer)
        step(plain, torch.optim.SGD(plain.parameters(), 0.1))
        torch.testing.assert_close(model.state_dict(), plain.state_dict())
    with pytest.raises(paramo.InvalidArgument, match="the plain model"):
        remote.attach(model, name, client)


def test_a_closed_run_resumes_or_is_reset(start, client, name):
    capitals = f"{name}-Ranker"
    with start("reset", name=capitals) as run:
        run.train(run.optimizer.prefetch(BATCHES[:2]))
    run.optimizer.close()  # a second time
    with start("resume", seed=1, name=capitals) as run:
        run.assert_has(BATCHES[:2])
        client.models.copy(capitals, name)
        copied = attached(client, name).state_dict()
        torch.testing.assert_close(copied, run.model.state_dict())
        run.train(BATCHES[2:4]).assert_has(BATCHES[:4])
    with start("reset", seed=1, name=capitals) as run:
        run.train(BATCHES[:1]).assert_has(BATCHES[:1], seed=1)


def test_only_an_adaptation_accepts_another_shape(start):
    with start("reset") as run:
        rows = run.train(BATCHES[:2]).model.state_dict()["words.weight"].clone()
    with pytest.raises(paramo.ParamoError, match="out.weight|out.bias"):
        with start("resume", width=5):
            pass
    with start("adapt", seed=1, width=5) as run:
        assert run.model.state_dict()["words.weight"].equal(rows)
        assert run.model.out.weight.equal(Net(seed=1, width=5).out.weight)


def test_an_adaptation_keeps_the_rows_of_a_module_that_was_reset(
    placement, client, name
):
    model, given = Net(), {"cluster": client, "name": name}
    for existing in ("reset", "adapt"):
        plain = torch.optim.SGD(model.parameters(), lr=0.1)
        if placement in ("hybrid", "replicate") and existing == "adapt":
            remote.continue_run(name, client)
        wrap = PLACEMENTS[placement]
        with wrap(model, plain, existing=existing, **given) as optimizer:
            optimizer.zero_grad()
            model(BATCHES[optimizer.steps]).backward()
            optimizer.step()
    expected = Trainer().train(BATCHES[:2]).model.state_dict()
    torch.testing.assert_close(dict(model.state_dict()), expected)


def test_a_run_saves_at_its_interval_and_on_request(
    start, client, name, address
):
    with (
        start("reset", checkpoint_steps=4) as run,
        paramo.connect(address) as other,
    ):
        for ids in BATCHES[:5]:
            await_save(run.train([ids]).optimizer)
        assert saved_step(client, name) == 4
        run.optimizer.checkpoint()
        assert saved_step(client, name) == 5
        served = attached(other, name)
        torch.testing.assert_close(served.state_dict(), run.model.state_dict())


def test_a_version_has_the_step_of_its_call(start, name, tmp_path):
    with start("reset") as run:
        future = run.train(BATCHES[:2]).optimizer.publish(tmp_path)
        run.train(BATCHES[2:])
    expected, served = Trainer().train(BATCHES[:2]).model, Net(seed=9)
    with remote.attach(served, name, version=future.result(), store=tmp_path):
        ids = BATCHES.flatten()
        torch.testing.assert_close(served(ids), expected.eval()(ids))
        assert served.calls == 2


def test_batches_continue_after_a_break_a_sigterm_and_a_load(start, name):
    sampler = remote.Sampler(24, batch_size=4, shuffle=False)
    with start("reset") as run:
        for ids in run.optimizer.batches(sampler):
            saved = copy.deepcopy(run.train([ids]).optimizer.state_dict())
            if run.optimizer.steps == 2:
                break
        assert run.optimizer.position() == {"epoch": 0, "examples": 8}
    with pytest.raises(SystemExit, match="143"), start("resume", seed=1) as run:
        for ids in run.optimizer.batches(sampler):
            if run.optimizer.steps == 3:
                signal.raise_signal(signal.SIGTERM)
            run.train([ids])
    assert run.optimizer.steps == 4
    with start("resume", seed=2) as run:
        run.train(run.optimizer.batches(sampler)).assert_has(BATCHES)
        assert run.optimizer.epoch == 1
    with start("reset", name=f"{name}-other") as run:
        run.optimizer.load_state_dict(saved)
        assert next(run.optimizer.batches(sampler)) == BATCHES[2].tolist()


def test_an_exception_keeps_the_last_step(start):
    with pytest.raises(KeyboardInterrupt), start("reset") as run:
        run.train(BATCHES[:2])
        raise KeyboardInterrupt
    with pytest.raises(ZeroDivisionError), start("resume", seed=1) as run:
        run.assert_has(BATCHES[:2])
        run.train(BATCHES[2:3])
        raise ZeroDivisionError
    with start("resume", seed=2) as run:
        run.assert_has(BATCHES[:3])


def test_a_loop_without_steps_warns(start):
    with start("reset") as run:
        with pytest.warns(remote.DifferenceWarning, match="took no step"):
            assert len(list(run.optimizer.batches(BATCHES))) == len(BATCHES)


@pytest.mark.parametrize("placement", ["job", "hybrid", "replicate"])
def test_two_workers_equal_one_with_both_batches(placement, address, name):
    def work(cluster, _):
        options = {"cluster": cluster, "name": name, "existing": "reset"}
        run = Trainer(
            functools.partial(PLACEMENTS[placement], workers=2, **options)
        )
        with run.optimizer as optimizer:
            run.train(optimizer.batches(remote.Sampler(24, 2, shuffle=False)))
            run.assert_has(BATCHES)

    run_workers(address, 2, work)


@pytest.mark.parametrize("placement", ["job", "hybrid", "replicate"])
@pytest.mark.parametrize("launched", [False, True])
def test_the_others_save_once_the_first_rank_is_gone(
    placement, launched, address, client, name, monkeypatch
):
    """With a launcher, its rank 0 is the job's rank 1."""
    local, left = threading.local(), threading.Event()
    own = lambda workers: local.rank if launched else None  # noqa: E731
    monkeypatch.setattr("paramo.torch.team.launcher_rank", own)
    monkeypatch.setattr("paramo.torch.servers.save_leader.launcher_rank", own)
    monkeypatch.setattr(
        "paramo.internal.Membership.join",
        noting_rank(paramo.internal.Membership.join, local, launched),
    )

    def work(cluster, _):
        options = {"cluster": cluster, "name": name, "existing": "reset"}
        run = Trainer(
            functools.partial(PLACEMENTS[placement], workers=2, **options)
        )
        optimizer = run.optimizer
        rank = local.rank if placement == "job" else optimizer.rank
        with contextlib.suppress(ZeroDivisionError), optimizer:
            run.train(BATCHES[:3])
            if rank == 0:
                raise ZeroDivisionError
            assert left.wait(TIMEOUT)
            run.train(BATCHES[3:5]).optimizer.checkpoint()
            assert saved_step(client, name) == 5
            run.train(BATCHES[5:])
        left.set()

    run_workers(address, 2, work)
    assert saved_step(client, name) == attached(client, name).calls == 6


def noting_rank(join, local, is_reversed):
    def noting(member, **options):
        join(member, **options)
        local.rank = member.job.rank ^ is_reversed

    return noting
