"""The ways to end a run or to fail a step, in every placement."""

import copy
import functools
import signal
import threading
from unittest import mock

import paramo
import pytest
from support.waiting import TIMEOUT

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from paramo.torch.step.pending import PendingStep  # noqa: E402
from paramo.torch.model.store import ModelStore  # noqa: E402
from paramo.torch.run import interrupts  # noqa: E402
from pytorch.fixtures.placed_model import (  # noqa: E402
    BATCHES,
    Trainer,
    assert_weights,
    attached,
    epoch_of,
    released,
    saved_step,
)
from support.replicas import await_save  # noqa: E402

pytest_plugins = ["pytorch.fixtures.placed_fixtures"]


@pytest.mark.leases_expire
def test_closing_the_connection_saves_the_last_step(
    start, address, name, capsys
):
    with paramo.connect(address) as other:
        start("monday", cluster=other).train(BATCHES[:3])
    assert "optimizer.close()" in capsys.readouterr().err
    with paramo.connect(address) as reader:
        assert_weights(attached(reader, name), BATCHES[:3])
    with (run := start("monday", seed=1)).optimizer:
        run.train(BATCHES[3:]).assert_has(BATCHES)


@released
def test_an_interrupted_run_keeps_exactly_its_whole_steps(start):
    """Each restart checks the save of the ending before it."""

    def after_forward(run, ids):
        run.model(ids)
        raise ZeroDivisionError

    def after_backward(run, ids):
        run.model(ids).backward()
        raise ZeroDivisionError

    def in_a_closure(run, ids):
        run.optimizer.step(lambda: after_forward(run, ids))

    def ctrl_c_in_a_step(run, ids):
        """It takes effect after the step."""

        def interrupt(step):
            signal.raise_signal(signal.SIGINT)
            return reduce(step)

        placed = run.optimizer._paramo_run.phases
        reduce, placed.reduce = placed.reduce, interrupt
        run.train([ids])

    def step_with_closure(run, ids):
        def closure():
            run.optimizer.zero_grad()
            run.model(ids).backward()

        run.optimizer.step(closure)
        run.scheduler.step()

    data, steps = BATCHES.repeat(2, 1), 0
    run = start("monday")
    for end in (after_forward, after_backward, in_a_closure, ctrl_c_in_a_step):
        is_ctrl_c = end is ctrl_c_in_a_step
        error = KeyboardInterrupt if is_ctrl_c else ZeroDivisionError
        with pytest.raises(error), run.optimizer:
            run.assert_has(data[:steps])
            for ids in data[steps : steps + 2]:
                if end is in_a_closure:
                    step_with_closure(run, ids)
                else:
                    run.train([ids])
            end(run, data[steps + 2])
        steps += 2 + is_ctrl_c
        run = start("monday", seed=steps)
    with run.optimizer:
        run.train(data[steps:]).assert_has(data)


@released
def test_the_timer_of_sigterm_spares_a_save(start, client, name, monkeypatch):
    def slow_write(store, *arguments, **options):
        if not alarms:
            signal.raise_signal(signal.SIGTERM)
            assert rearmed.wait(TIMEOUT)
        write(store, *arguments, **options)

    def count_alarm(alarm, *arguments):
        alarms.append(alarm)
        if len(alarms) == 2:
            rearmed.set()
        begin(alarm, TIMEOUT if len(alarms) > 1 else 0, arguments[1])

    write, begin = ModelStore.write, interrupts.Alarm.__init__
    alarms, rearmed, handled = [], threading.Event(), []
    before = signal.signal(signal.SIGTERM, lambda *_: handled.append(True))
    try:
        with (run := start("monday")).optimizer:
            await_save(run.train(BATCHES[:3]).optimizer)
            monkeypatch.setattr(ModelStore, "write", slow_write)
            monkeypatch.setattr(interrupts.Alarm, "__init__", count_alarm)
            run.optimizer.checkpoint()
            assert saved_step(client, name) == 3 and not handled
    finally:
        signal.signal(signal.SIGTERM, before)
    assert handled


@pytest.mark.parametrize("placement", ["hybrid", "replicate"])
def test_a_state_that_is_not_finite_is_never_saved(start, client, name):
    run = start("monday", checkpoint_steps=2).train(BATCHES[:3])
    run.model.out.bias.register_hook(torch.zeros_like)
    run.model.out.bias.data[0] = torch.inf
    with pytest.warns(remote.DifferenceWarning, match="out.bias holds a NaN"):
        run.optimizer.zero_grad()
        run.model.out.bias[1].backward()
        run.optimizer.step()
        run.scheduler.step()
        with pytest.raises(paramo.FailedPrecondition, match="last save"):
            run.optimizer.close()
    assert saved_step(client, name) == 2
    # A hybrid's tables are now ahead of that save.
    with mock.patch("paramo.torch.serving.attached.refuse_killed"):
        assert attached(client, name).out.bias.isfinite().all()


@pytest.mark.parametrize(
    "options", [{"local_steps": 2}, {"compress": "powersgd:1"}]
)
def test_a_file_has_all_state_of_a_run(client, name, options):
    def train(name, batches, saved=None, loads_first=False):
        model = torch.nn.Sequential(
            torch.nn.Embedding(24, 64), torch.nn.Linear(64, 64)
        )
        torch.manual_seed(0)
        for parameter in model.parameters():
            parameter.data.normal_()
        plain = torch.optim.AdamW(model.parameters(), 0.01)
        if saved:
            model.load_state_dict(saved[0])
        if saved and loads_first:
            plain.load_state_dict(saved[1])
        with remote.replicate(
            model, plain, client, name=name, **options
        ) as run:
            if saved and not loads_first:
                run.load_state_dict(saved[1])
            for ids in batches:
                run.zero_grad()
                model(ids).square().mean().backward()
                run.step()
            return copy.deepcopy((model.state_dict(), run.state_dict()))

    saved = train(f"{name}-first", BATCHES[:3])
    expected = train(name, BATCHES)[0]
    for loads_first in (True, False):
        given = BATCHES[3:], copy.deepcopy(saved), loads_first
        resumed = train(f"{name}-{loads_first:d}", *given)
        torch.testing.assert_close(resumed[0], expected)


@pytest.mark.parametrize("placement", ["servers"])
def test_an_exception_keeps_the_buffers_of_a_checkpoint(start, client, name):
    with pytest.raises(ZeroDivisionError), (run := start("monday")).optimizer:
        run.train(BATCHES[:2]).model.calls.fill_(7)
        run.optimizer.checkpoint()
        run.model(BATCHES[2])
        raise ZeroDivisionError
    assert attached(client, name).calls == 7


def test_an_exception_saves_the_statistics_of_the_last_step(client, name):
    def build():
        model = torch.nn.BatchNorm1d(4)
        plain = torch.optim.SGD(model.parameters(), 0.1)
        return model, remote.distribute(
            model, plain, client, name=name, run="a"
        )

    model, optimizer = build()
    with pytest.raises(ZeroDivisionError), optimizer:
        for batch in BATCHES.float().split(2):
            model(batch).sum().backward()
            optimizer.step()
        expected = copy.deepcopy(model.state_dict())
        model(BATCHES.float())
        raise ZeroDivisionError
    assert model.num_batches_tracked == 4
    model, optimizer = build()
    with optimizer:
        torch.testing.assert_close(model.state_dict(), expected)


@pytest.mark.parametrize(
    ("ending", "existing"),
    [
        ("exception", None),
        ("exception", "reset"),
        ("exception", "resume"),
        ("close", None),
        ("exit", "resume"),
    ],
)
def test_replicate_saves_unasked_and_resumes_on_request(
    address, client, name, ending, existing
):
    def start(cluster, seed, **options):
        options |= {"cluster": cluster, "name": name}
        return Trainer(
            functools.partial(remote.replicate, **options), seed=seed
        )

    with paramo.connect(address) as other:
        optimizer = start(other, 0).train(BATCHES[:2]).optimizer
        if ending != "exit":
            error = ZeroDivisionError() if ending == "exception" else None
            optimizer.__exit__(None, error, None)
    assert_weights(attached(client, name), BATCHES[:2])
    if ending == "close":
        remote.continue_run(name, client)
    elif not existing:
        with pytest.raises(paramo.FailedPrecondition, match="a trained model"):
            start(client, 1)
        existing = "resume"
    with (run := start(client, 1, existing=existing)).optimizer:
        if existing == "resume" or ending == "close":
            run.train(BATCHES[2:]).assert_has(BATCHES)
        else:
            run.train(BATCHES[:1]).assert_has(BATCHES[:1], seed=1)


@pytest.mark.parametrize("placement", ["servers", "job", "hybrid"])
def test_ctrl_c_while_a_step_waits_for_the_servers_keeps_the_step(
    start, monkeypatch
):
    def interrupt(_):
        monkeypatch.setattr(PendingStep, "wait_for_push", ack)
        raise KeyboardInterrupt

    ack = PendingStep.wait_for_push
    with pytest.raises(KeyboardInterrupt), (run := start("monday")).optimizer:
        for ids in run.optimizer.batches(remote.Sampler(24, 4, shuffle=False)):
            if run.optimizer.steps == 2:
                monkeypatch.setattr(PendingStep, "wait_for_push", interrupt)
            run.train([ids])
    with (run := start("monday", seed=1)).optimizer:
        assert epoch_of(run) == list(range(12, 24))
        assert_weights(run.model, BATCHES)


def test_an_exit_within_an_iteration_saves_none_of_it(client, address, name):
    with paramo.connect(address) as other:
        options = {"cluster": other, "name": name, "run": "a"}
        run = Trainer(functools.partial(remote.distribute, **options))
        batches = run.optimizer.batches(remote.Sampler(24, 4, shuffle=False))
        run.train([next(batches)]).model(next(batches))
    assert_weights(attached(client, name), BATCHES[:1])


def test_an_exception_keeps_its_traceback(start):
    def fail():
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError) as caught, start("a").optimizer:
        fail()
    assert caught.traceback[-1].name == "fail"


def test_sigterm_says_that_it_waits_and_how_to_handle_it_at_once(
    client, name, capfd
):
    def step():
        run.zero_grad()
        model(torch.ones(1)).sum().backward()
        run.step()

    model, calls = torch.nn.Linear(1, 1), []
    plain = torch.optim.SGD(model.parameters(), lr=1)
    before = signal.signal(signal.SIGTERM, lambda *_: calls.append("earlier"))
    try:
        with remote.distribute(model, plain, client, name=name) as run:
            step()
            signal.raise_signal(signal.SIGTERM)
            assert "signal.signal(signal.SIGTERM" in capfd.readouterr().err
            step()
            assert calls == ["earlier"]

            signal.signal(signal.SIGTERM, lambda *_: calls.append("later"))
            step()
            signal.raise_signal(signal.SIGTERM)
            assert calls == ["earlier", "later"]
    finally:
        signal.signal(signal.SIGTERM, before)
