"""A step that raises an error changes neither tables nor dense layers."""

import contextlib
import copy
import functools
import itertools
import threading

import numpy as np
import paramo
import pytest
from paramo import _core
from support.fault_points import FaultPoints
from support.jobs import run_workers
from support.waiting import TIMEOUT

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from paramo.torch.run import backup  # noqa: E402
from paramo.torch.step.push_plan import RowGradients  # noqa: E402
from pytorch.fixtures.placed_model import (  # noqa: E402
    BATCHES,
    PLACEMENTS,
    Net,
    Trainer,
    assert_weights,
    saved_step,
    with_tables,
)
from support.replicas import await_save  # noqa: E402

pytest_plugins = ["pytorch.fixtures.placed_fixtures"]
WIDE = [
    *BATCHES[:2],
    torch.arange(24),
    *BATCHES[3:],
]  # the third spans the shards


@pytest.fixture(scope="module")
def faults():
    with FaultPoints() as faults:
        _core.enable_fault_points(str(faults.directory))
        yield faults


@contextlib.contextmanager
def half_of_the_shards(faults, run):
    """The other half gets no push in the block, and waits time out soon."""
    await_save(run.optimizer)
    steps = run.optimizer._paramo_run.pipeline.steps
    timeout, steps.timeout = steps.timeout, 0.1
    with faults.hold("client.push.odd_shards"):
        yield
    steps.timeout = timeout


@with_tables
def test_a_step_with_a_nan_changes_nothing(start):
    with (run := start("monday")).optimizer as optimizer:
        for part, done in ("words", BATCHES[:2]), ("out", BATCHES[2:4]):
            run.train(done)
            optimizer.zero_grad()
            poison = run.model.out.bias
            if part == "words":
                poison = run.model.words(BATCHES[0])
            (run.model.eval()(BATCHES[4]) + poison.sum() * torch.nan).backward()
            with pytest.raises(paramo.InvalidArgument, match=f"{part}.*NaN"):
                optimizer.step()
            run.model.train()
        assert_weights(run.train(BATCHES[4:]).model, BATCHES)


@pytest.mark.parametrize("placement", ["job", "hybrid"])
def test_the_nan_of_one_worker_reaches_no_weight(placement, address, name):
    """The hybrid has already averaged it, so both workers skip the step."""

    def work(cluster, number):
        options = {"cluster": cluster, "name": name, "workers": 2}
        run = Trainer(functools.partial(PLACEMENTS[placement], **options))
        skips = placement == "hybrid"
        with run.optimizer as optimizer:
            (
                run.model.eval()(BATCHES[0]) * (torch.nan if number else 1)
            ).backward()
            if skips or number:
                with pytest.raises(paramo.InvalidArgument, match="NaN"):
                    optimizer.step()
            else:
                optimizer.step()
            run.train(BATCHES[1:])
            expected = Trainer()
            expected.model.eval()
            expected.train(BATCHES[skips:])
            found = dict(run.model.state_dict())
            torch.testing.assert_close(found, expected.model.state_dict())

    run_workers(address, 2, work)


@pytest.mark.parametrize("placement", ["hybrid", "toy"])
@pytest.mark.parametrize("label", [None, "a"])
def test_a_refused_push_leaves_the_dense_layers_alone(
    start, client, name, label
):
    with pytest.raises(paramo.NotFound), (run := start(label)).optimizer:
        before = copy.deepcopy(run.train(BATCHES[:2]).model.out.state_dict())
        run.optimizer.zero_grad()
        run.model(BATCHES[2]).backward()
        client.drop(f"{name}.rows.words")
        run.optimizer.step()
    torch.testing.assert_close(run.model.out.state_dict(), before)
    assert run.optimizer.steps == saved_step(client, name) == 2


@pytest.mark.parametrize("placement", ["job"])
@pytest.mark.parametrize("staleness", [0, 1])
def test_the_error_of_a_dropped_table_says_what_is_lost(
    start, client, name, staleness
):
    lost = pytest.raises(paramo.NotFound, match="restart does not repeat")
    with lost, (run := start("a")).optimizer as optimizer:
        loader = optimizer.prefetch([WIDE[2]], staleness=staleness)
        for ids in optimizer.batches(loader):
            run.model(ids).backward()
            client.drop(f"{name}.rows.words")
            optimizer.step()


@pytest.mark.parametrize("label", [None, "a"])
@pytest.mark.parametrize("failing", [{1}, {0, 1}])
def test_only_the_workers_whose_push_is_refused_skip_the_step(
    address, client, name, failing, label
):
    def work(cluster, number):
        options = {"cluster": cluster, "name": name, "workers": 2, "run": label}
        run = Trainer(functools.partial(PLACEMENTS["hybrid"], **options))
        with contextlib.suppress(paramo.NotFound), run.optimizer as optimizer:
            run.train(BATCHES[:2])
            if number in failing:  # its next push has only a dropped table
                gone = cluster.table(f"{name}-{number}", 1)
                part = gone._core, np.zeros(1, np.uint64), np.ones((1, 1), "f")
                plan = optimizer._paramo_run.pipeline.tables.push_plan
                plan.collect = lambda: RowGradients([], [], [part], False)
                cluster.drop(gone.name)
            run.train(BATCHES[2:3])
        return optimizer.steps, run.model.out.bias

    for number, (steps, bias) in enumerate(run_workers(address, 2, work)):
        assert steps == (2 if number in failing else 3)
        expected = Trainer().train(BATCHES[:steps]).model.out.bias
        torch.testing.assert_close(bias, expected)
    assert saved_step(client, name) == (2 if len(failing) == 2 else 3)


@with_tables
def test_a_late_step_returns_and_is_completed(start, faults):
    with (run := start("a")).optimizer as optimizer:
        run.train(WIDE[:2])
        with half_of_the_shards(faults, run):
            run.train(WIDE[2:3])
            for call in (
                optimizer.zero_grad,
                optimizer.step,
                optimizer.state_dict,
            ):
                with pytest.raises(paramo.DeadlineExceeded, match="test holds"):
                    call()
            with pytest.raises(paramo.DeadlineExceeded, match="earlier step"):
                run.model.words(WIDE[3]).sum()
        run.train(WIDE[3:]).assert_has(WIDE)


@pytest.mark.parametrize("placement", ["servers", "job", "hybrid"])
@pytest.mark.filterwarnings("ignore:.*but the tables are at step 3")
def test_a_restart_completes_a_late_step(placement, address, name, faults):
    def count_examples(is_torn):
        table = torch.nn.Embedding(24, 1, _weight=torch.zeros(24, 1))
        dense = torch.nn.ParameterList([torch.zeros(24)])
        model = torch.nn.ModuleList([table, dense])
        plain, options = torch.optim.SGD(model.parameters(), 1), {"run": "a"}
        with (
            paramo.connect(address) as cluster,
            PLACEMENTS[placement](
                model, plain, cluster, name=name, **options
            ) as run,
            contextlib.ExitStack() as held,
        ):
            for ids in map(torch.tensor, run.batches(remote.Sampler(24, 4))):
                run.zero_grad()
                (-model[0](ids).sum() - dense[0][ids].sum()).backward()
                if is_torn and run.steps == 2:
                    run._paramo_run.pipeline.steps.timeout = 0.3
                    held.enter_context(faults.hold("client.push.odd_shards"))
                run.step()
            assert run.steps == 6 or placement == "hybrid"
            return model[0](torch.arange(24)).flatten().tolist(), dense[
                0
            ].tolist()

    with pytest.raises(paramo.DeadlineExceeded, match="completes this step"):
        count_examples(is_torn=True)
    assert count_examples(is_torn=False) == ([1] * 24, [1] * 24)


@pytest.mark.parametrize("placement", ["servers", "hybrid"])
def test_a_stale_loop_outlives_a_late_step(start, faults):
    with (run := start("a")).optimizer as optimizer:
        batches = iter(optimizer.prefetch([WIDE[2]] * 9, staleness=1))
        run.train(itertools.islice(batches, 4)).optimizer.state_dict()
        with half_of_the_shards(faults, run):
            run.train(itertools.islice(batches, 2))
            ids = next(batches)
            with pytest.raises(paramo.DeadlineExceeded):
                run.train([ids])
        assert run.train([ids]).train(batches).optimizer.steps == 9


@pytest.mark.parametrize("placement", ["servers"])
def test_a_restart_on_one_connection_waits_for_a_late_step(start, faults):
    """Without a job, nothing ends the push of the failed run."""
    run = start("a").train(WIDE[:2])
    with half_of_the_shards(faults, run):
        with pytest.raises(paramo.DeadlineExceeded), run.optimizer:
            run.train(WIDE[2:])
        with pytest.raises(paramo.DeadlineExceeded, match="earlier step"):
            start("a", seed=1)
    run.optimizer._paramo_run.state.cluster.flush()
    with (run := start("a", seed=1)).optimizer:
        run.model.calls.fill_(3)  # a run in an outage makes no last save
        assert run.optimizer.steps == 3
        assert_weights(run.train(WIDE[3:]).model, WIDE)


def test_a_step_that_waits_too_long_for_a_peer_returns(address, name):
    has_failed = threading.Event()

    def work(cluster, number):
        options = {"cluster": cluster, "name": name, "workers": 2, "run": "a"}
        run = Trainer(functools.partial(PLACEMENTS["job"], **options))
        with run.optimizer as optimizer:
            run.train(BATCHES[:1])
            if number:
                assert has_failed.wait(TIMEOUT)
                run.train(BATCHES[1:2])
            else:
                cluster._job._core.set_timeout(200)
                run.train(BATCHES[1:2])
                with pytest.raises(paramo.DeadlineExceeded):
                    optimizer.zero_grad()
                cluster._job._core.set_timeout(TIMEOUT * 1000)
                has_failed.set()
            run.train(BATCHES[2:]).assert_has(BATCHES)

    run_workers(address, 2, work)


def fail(plain, when="post"):
    """Makes the optimizer raise before or after its update, in a block."""

    def hook(*_):
        raise MemoryError

    return getattr(plain, f"register_step_{when}_hook")(hook)


def train(model, optimizer, batches):
    for ids in batches:
        optimizer.zero_grad()
        model(ids).backward()
        optimizer.step()
    return model.state_dict()


def expected(batches):
    model = Net().eval()
    return train(model, torch.optim.Adagrad(model.parameters(), 0.1), batches)


def with_adagrad(wrap, **options):
    model = Net().eval()
    plain = torch.optim.Adagrad(model.parameters(), 0.1)
    return model, plain, wrap(model, plain, **{"run": "a", **options})


@pytest.mark.parametrize("placement", ["hybrid", "replicate"])
@pytest.mark.parametrize("label", [None, "a"])
def test_an_error_of_the_wrapped_optimizer_changes_nothing(wrap, label):
    """The run goes on after the first error, and ends after the second."""
    options = {"run": label, "existing": "resume"}
    model, plain, optimizer = with_adagrad(wrap, **options)
    with contextlib.suppress(ZeroDivisionError), optimizer:
        for batches in BATCHES[:2], BATCHES[2:4]:
            train(model, optimizer, batches)
            with fail(plain), pytest.raises(MemoryError):
                train(model, optimizer, BATCHES[:1])
        raise ZeroDivisionError
    model, plain, optimizer = with_adagrad(wrap, **options)
    with optimizer:
        found = train(model, optimizer, BATCHES[optimizer.steps :])
        torch.testing.assert_close(dict(found), expected(BATCHES))


@pytest.mark.parametrize("placement", ["servers", "job"])
def test_the_next_call_raises_the_error_of_a_post_hook(wrap):
    model, plain, optimizer = with_adagrad(wrap)
    with optimizer:
        with fail(plain):
            model(BATCHES[0]).backward()
            optimizer.step()
        with pytest.raises(MemoryError):
            optimizer.zero_grad()
        with fail(plain, "pre"), pytest.raises(MemoryError):
            train(model, optimizer, BATCHES[1:])
        found = train(model, optimizer, BATCHES[1:])
        torch.testing.assert_close(dict(found), expected(BATCHES))


@pytest.mark.parametrize("placement", ["hybrid"])
@pytest.mark.parametrize(("fails", "saved"), [("pre", 2), ("post", 0)])
def test_a_state_too_large_to_copy_is_saved_only_if_whole(
    wrap, client, name, monkeypatch, fails, saved
):
    monkeypatch.setattr(backup, "BYTES_MAX", 0)
    model, plain, optimizer = with_adagrad(wrap)
    with pytest.raises(MemoryError), optimizer:
        train(model, optimizer, BATCHES[:2])
        fail(plain, fails)
        train(model, optimizer, BATCHES[2:])
    assert saved_step(client, name) == saved
    rows = model.words(torch.arange(24))
    torch.testing.assert_close(rows, expected(BATCHES[:2])["words.weight"])


@pytest.mark.parametrize("label", [None, "a"])
def test_the_peers_of_a_failed_optimizer_go_on(address, name, label):
    failing_workers = {2: {1}, 4: {0, 1}}  # by batch

    def work(cluster, number):
        options = {"cluster": cluster, "name": name, "workers": 2, "run": label}
        model, plain, optimizer = with_adagrad(PLACEMENTS["hybrid"], **options)
        with optimizer:
            for index, ids in enumerate(BATCHES):
                if number in failing_workers.get(index, ()):
                    with fail(plain), pytest.raises(MemoryError):
                        train(model, optimizer, [ids])
                else:
                    found = train(model, optimizer, [ids])
            return dict(copy.deepcopy(found))

    for found in run_workers(address, 2, work):
        torch.testing.assert_close(found, expected(BATCHES[[0, 1, 2, 3, 5]]))


def test_differing_gradients_are_averaged_before_the_update(address, name):
    def work(cluster, number):
        options = {"cluster": cluster, "name": name, "workers": 2, "run": "a"}
        run = Trainer(functools.partial(PLACEMENTS["hybrid"], **options))
        with run.optimizer as optimizer:
            run.model(BATCHES[0]).backward()
            run.model.out.bias.grad += 2 * number - 1
            optimizer.step()
            run.scheduler.step()
            run.train(BATCHES[1:]).assert_has(BATCHES)

    with pytest.warns(remote.DifferenceWarning, match="averaged again"):
        run_workers(address, 2, work)
