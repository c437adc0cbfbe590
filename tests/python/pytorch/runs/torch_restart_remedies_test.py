"""A start continues the run's state, or its error has a working remedy."""

import contextlib
import copy
import io
import itertools

import paramo
import pytest

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from paramo.torch.open_runs import Reason  # noqa: E402
from paramo.torch.run import attempts  # noqa: E402
from support.replicas import die, in_threads  # noqa: E402
from torch import nn  # noqa: E402
from torch.distributed.checkpoint.state_dict import (  # noqa: E402
    get_model_state_dict,
)

pytestmark = pytest.mark.filterwarnings("ignore:Detected call of")
IDS = torch.arange(2)
placed = pytest.mark.parametrize("dense", ["servers", "allreduce"])
on_workers = pytest.mark.parametrize("dense", ["allreduce", "external"])


def build(width=2, kind=torch.optim.SGD):
    torch.manual_seed(0)
    model = nn.Sequential(nn.Embedding(2, width), nn.Linear(width, 1))
    return model, kind(model.parameters(), 0.1)


def step(model, optimizer):
    optimizer.zero_grad()
    (model(IDS) - 1).square().sum().backward()
    optimizer.step()


def train(model, optimizer, end_epoch, fails_at=None):
    """Trains three epochs of two batches."""
    while optimizer.epoch < 3:
        for _ in optimizer.batches(remote.Sampler(2, 1)):
            if optimizer.steps == fails_at:
                raise ZeroDivisionError
            step(model, optimizer)
        end_epoch()
    return model(IDS).detach()


def halve(optimizer):
    optimizer.param_groups[0]["lr"] /= 2


def expected():
    model, plain = build()
    for _ in range(3):
        step(model, plain)
        step(model, plain)
        halve(plain)
    return model(IDS).detach()


@placed
def test_a_restart_keeps_a_rate_that_the_loop_has_set(cluster, name, dense):
    options = {"name": name, "run": "a", "dense": dense}
    for fails_at in 3, 5, None:
        model, plain = build()
        with (
            contextlib.suppress(ZeroDivisionError),
            remote.distribute(model, plain, cluster, **options) as run,
        ):
            found = train(model, run, lambda run=run: halve(run), fails_at)
    torch.testing.assert_close(found, expected())


def test_a_scheduler_makes_up_the_steps_of_a_run_without_a_label(
    cluster, name, monkeypatch
):
    def attempt(restarts, fails_at=None, is_passed=False):
        monkeypatch.setenv("SLURM_RESTART_COUNT", str(restarts))
        monkeypatch.setattr(attempts, "_has_closed", {})
        model, plain = build()
        scheduler = torch.optim.lr_scheduler.ExponentialLR(plain, 0.5)
        own = {"scheduler": scheduler, "existing": "adapt"} if is_passed else {}
        with remote.distribute(model, plain, cluster, name=name, **own) as run:
            while is_passed and scheduler.last_epoch < run.steps:
                scheduler.step()
            while run.steps < 4:
                step(model, run)
                scheduler.step()
                if run.steps == fails_at:
                    raise ZeroDivisionError
        return scheduler.get_last_lr()

    monkeypatch.setenv("SLURM_JOB_ID", "7")
    with pytest.raises(ZeroDivisionError):
        attempt(0, fails_at=2)
    with pytest.raises(paramo.InvalidArgument, match="to optimizer.steps if"):
        attempt(1)
    assert attempt(2, is_passed=True) == pytest.approx([0.1 * 0.5**4])


@placed
def test_a_restart_refuses_a_scheduler_that_was_not_saved(cluster, name, dense):
    def attempt(fails_at=None, is_passed=False, adapts=False):
        model, plain = build()
        scheduler = torch.optim.lr_scheduler.LambdaLR(plain, lambda x: 0.5**x)
        options = {"name": name, "run": "a", "dense": dense}
        if is_passed:
            options["scheduler"] = scheduler
        if adapts:
            options["existing"] = "adapt"
        with remote.distribute(model, plain, cluster, **options) as run:
            while adapts and scheduler.last_epoch < run.epoch:
                scheduler.step()
            return train(model, run, scheduler.step, fails_at)

    with pytest.raises(ZeroDivisionError):
        attempt(fails_at=3)
    with pytest.raises(paramo.InvalidArgument, match="as scheduler="):
        attempt()
    with pytest.raises(paramo.InvalidArgument, match='existing="adapt"'):
        attempt(is_passed=True)
    torch.testing.assert_close(attempt(is_passed=True, adapts=True), expected())


def test_a_script_may_advance_its_own_scheduler_on_the_servers(cluster, name):
    for fails_at in 3, None:
        model, plain = build()
        with (
            contextlib.suppress(ZeroDivisionError),
            remote.distribute(model, plain, cluster, name=name, run="a") as run,
        ):
            scheduler = torch.optim.lr_scheduler.ExponentialLR(run, 0.5)
            for _ in range(run.epoch):
                scheduler.step()
            found = train(model, run, scheduler.step, fails_at)
    torch.testing.assert_close(found, expected())


@pytest.mark.parametrize("label", ["a", None])
def test_all_workers_refuse_a_scheduler_that_was_not_saved(
    address, name, monkeypatch, label
):
    def work(cluster, _):
        model, plain = build()
        scheduler = torch.optim.lr_scheduler.LambdaLR(plain, lambda x: 0.5**x)
        options = {"name": name, "workers": 2, "dense": "allreduce"}
        options["run"] = label
        with (
            pytest.raises((ZeroDivisionError, paramo.InvalidArgument)) as end,
            remote.distribute(model, plain, cluster, **options) as run,
        ):
            step(model, run)
            scheduler.step()
            run.checkpoint()
            raise ZeroDivisionError
        return "as scheduler=" in str(end.value)

    monkeypatch.setenv("SLURM_JOB_ID", "7")
    for restarts in range(2):
        monkeypatch.setenv("SLURM_RESTART_COUNT", str(restarts))
        monkeypatch.setattr(attempts, "_has_closed", {})
        assert in_threads(address, 2, work) == [bool(restarts)] * 2


def test_the_notice_of_a_hybrid_with_later_tables_says_so(
    cluster, name, capsys
):
    def start(**options):
        model, plain = build()
        options |= {"name": name, "run": "a", "dense": "allreduce"}
        return model, remote.distribute(model, plain, cluster, **options)

    step(*(killed := start()))
    die(killed[1])
    model, run = start()
    with pytest.raises(paramo.FailedPrecondition, match="keep_tables"), run:
        step(model, run)
    capsys.readouterr()
    model, run = start(keep_tables=True)
    with pytest.warns(match="accepts that"), run:
        step(model, run)
    notice = capsys.readouterr().err
    assert "the tables are at step 1, and the dense layers at step 0" in notice
    assert "position at step" not in notice


@pytest.mark.parametrize("is_copied", [False, True])
def test_a_killed_hybrid_stays_refused(cluster, name, tmp_path, is_copied):
    def start(name):
        model, plain = build()
        options = {"name": name, "run": "a", "dense": "allreduce"}
        return model, remote.distribute(model, plain, cluster, **options)

    step(*(killed := start(name)))
    die(killed[1])
    if is_copied:
        cluster.models.copy(name, name := f"{name}-copy")
    for _ in range(2):
        model, run = start(name)
        with pytest.raises(paramo.FailedPrecondition, match="keep_tables"), run:
            step(model, run)
        with pytest.raises(paramo.FailedPrecondition, match="be ahead of"):
            cluster.models.publish(name, tmp_path)


def kill(run, dense):
    if dense == "allreduce":
        die(run)
    else:
        run._paramo_run.end(Reason.LEAVE, OSError("killed"))


@on_workers
def test_a_state_from_a_refused_restart_is_refused(cluster, name, dense):
    def start():
        model, plain = build()
        options = {"name": name, "run": "a", "dense": dense}
        return model, remote.distribute(model, plain, cluster, **options)

    step(*(killed := start()))
    kill(killed[1], dense)
    model, run = start()
    state = copy.deepcopy(get_model_state_dict(model))
    with pytest.raises(paramo.FailedPrecondition, match="keep_tables"):
        torch.save({"model": model.state_dict()}, io.BytesIO())
    kill(run, dense)
    model, run = start()
    with pytest.raises(paramo.FailedPrecondition, match="loaded nothing"), run:
        model.load_state_dict(state)


@on_workers
def test_a_killed_run_cannot_be_attached(cluster, name, dense, tmp_path):
    model, plain = build()
    run = remote.distribute(model, plain, cluster, name=name, dense=dense)
    step(model, run)
    if dense == "external":  # a lone hybrid saves for the reader
        run.checkpoint()
    with remote.attach(reader := build()[0], name, cluster):
        torch.testing.assert_close(reader(IDS), model(IDS).detach())
    step(model, run)
    kill(run, dense)
    with pytest.raises(paramo.FailedPrecondition, match="attach a version"):
        remote.attach(build()[0], name, cluster)
    cluster.snapshot("killed", tmp_path, models=name)
    with pytest.raises(paramo.FailedPrecondition, match="attach a version"):
        remote.attach(build()[0], name, snapshot=("killed", tmp_path))


def test_a_refused_label_does_not_reopen_a_finished_hybrid(cluster, name):
    def attempt(width=2, **options):
        model, plain = build(width)
        options |= {"name": name, "dense": "allreduce"}
        with remote.distribute(model, plain, cluster, **options) as run:
            step(model, run)
        return run

    with pytest.raises(paramo.InvalidArgument, match="is closed"):
        attempt().batches([0])
    with pytest.raises(paramo.InvalidArgument, match="of another model"):
        attempt(3, run="wide", existing="resume")
    with pytest.raises(paramo.FailedPrecondition, match="is finished"):
        attempt(existing="reset")
    remote.continue_run(name, cluster)
    assert attempt().steps == 2


@on_workers
@pytest.mark.parametrize("later_steps", [0, 1])
def test_a_run_that_was_killed_at_its_checkpoint_can_be_attached(
    cluster, name, dense, later_steps
):
    model, plain = build()
    run = remote.distribute(model, plain, cluster, name=name, dense=dense)
    step(model, run)
    run.checkpoint()
    for _ in range(later_steps):
        step(model, run)
    trained = model(IDS).detach()
    kill(run, dense)
    refusal = pytest.raises(paramo.FailedPrecondition, match="have not saved")
    with (
        refusal if later_steps else contextlib.nullcontext(),
        remote.attach(reader := build()[0], name, cluster),
    ):
        torch.testing.assert_close(reader(IDS), trained)


@on_workers
def test_a_closed_optimizer_stores_no_loaded_weights(
    cluster, name, tmp_path, dense
):
    model, plain = build()
    first = copy.deepcopy(model.state_dict())
    run = remote.distribute(model, plain, cluster, name=name, dense=dense)
    with run:
        step(model, run)
        trained = model(IDS).detach()
    model.load_state_dict(first)
    with pytest.raises(paramo.InvalidArgument, match="models.publish"):
        run.publish(tmp_path)
    with pytest.raises(paramo.ParamoError, match="is closed|has left"):
        run.checkpoint()
    with remote.attach(reader := build()[0], name, cluster):
        torch.testing.assert_close(reader(IDS), trained)


@on_workers
def test_a_day_after_an_abandoned_one_trains_all_its_data(cluster, name, dense):
    def start(label):
        model, plain = build()
        options = {"name": name, "run": label, "dense": dense}
        options |= {"existing": "resume", "abandon": True}
        return model, remote.distribute(model, plain, cluster, **options)

    model, run = start("monday")
    for _ in itertools.islice(run.batches(remote.Sampler(2, 1)), 1):
        step(model, run)
    states = copy.deepcopy((model.state_dict(), run.state_dict()))
    kill(run, dense)
    model, run = start("tuesday")
    with run:
        model.load_state_dict(states[0])
        run.load_state_dict(states[1])
        train(model, run, lambda: None)
        assert (run.steps, run.run_steps) == (7, 6)


def test_a_refused_start_leaves_a_stopped_hybrid_whole(address, name):
    def attempt(**options):
        def work(cluster, _):
            model, plain = build()
            own = {"name": name, "workers": 2, "dense": "allreduce"} | options
            with (
                pytest.raises((ZeroDivisionError, paramo.ParamoError)) as end,
                remote.distribute(model, plain, cluster, **own) as run,
            ):
                step(model, run)
                run.checkpoint()
                raise ZeroDivisionError
            return end.type

        return in_threads(address, 2, work)

    assert attempt() == [ZeroDivisionError] * 2
    assert attempt() == [paramo.FailedPrecondition] * 2
    assert attempt(existing="resume") == [ZeroDivisionError] * 2


@pytest.mark.parametrize("dense", ["servers", "allreduce", "external"])
def test_the_last_days_checkpoint_starts_a_restarted_day_at_epoch_0(
    cluster, name, dense
):
    checkpoint = []

    def day(label, fails_at=None):
        model, plain = build()
        options = {"name": name, "run": label, "dense": dense}
        run = remote.distribute(
            model, plain, cluster, existing="resume", **options
        )
        with contextlib.suppress(ZeroDivisionError), run:
            if checkpoint:
                model.load_state_dict(checkpoint[0])
                run.load_state_dict(checkpoint[1])
            assert (run.epoch, run.position()["epoch"]) == (0, 0)
            found = train(model, run, lambda: None, fails_at)
            states = model.state_dict(), run.state_dict()
            checkpoint[:] = copy.deepcopy(states)
            return found

    day("monday")
    day("tuesday", fails_at=9)
    model, plain = build()
    for _ in range(12):
        step(model, plain)
    torch.testing.assert_close(day("tuesday"), model(IDS).detach())


@pytest.mark.parametrize("dense", ["servers", "allreduce", "external"])
@pytest.mark.parametrize("is_closed", [False, True])
def test_an_optimizer_from_before_a_reset_names_the_remedy(
    cluster, name, dense, is_closed
):
    def start(label):
        model, plain = build()
        options = {"name": name, "dense": dense, "existing": "reset"}
        run = remote.distribute(model, plain, cluster, run=label, **options)
        train(model, run, lambda: None)
        return run

    old = start("a")
    if is_closed:
        old.close()
    with start("b"):
        for use in old.state_dict, old.position, lambda: old.batches([0]):
            with pytest.raises(paramo.FailedPrecondition, match="latest start"):
                use()


@pytest.mark.parametrize("has_layers", [False, True])
def test_an_external_restart_needs_only_dense_moments(
    cluster, name, has_layers
):
    def attempt(**options):
        model, plain = build(kind=torch.optim.Adagrad)
        model[1].requires_grad_(has_layers)
        options |= {"name": name, "run": "a", "dense": "external"}
        with (
            contextlib.suppress(ZeroDivisionError),
            remote.distribute(model, plain, cluster, **options) as run,
        ):
            step(model, run)
            run.checkpoint()
            raise ZeroDivisionError
        return run.steps

    attempt()
    if has_layers:
        with pytest.raises(paramo.InvalidArgument, match="keep_tables=True"):
            attempt()
        with pytest.warns(match="moments start anew"):
            assert attempt(keep_tables=True) == 2
    else:
        assert attempt() == 2


@pytest.mark.parametrize("dense", ["servers", "external"])
def test_a_buffer_resumes_with_the_shape_to_which_it_grew(cluster, name, dense):
    def resume(existing, size=0):
        model, plain = build()
        model.register_buffer("seen", torch.zeros(size))
        options = {"name": name, "dense": dense, "existing": existing}
        with remote.distribute(model, plain, cluster, **options) as run:
            model.seen = torch.cat([model.seen, torch.tensor([run.steps])])
            step(model, run)
        return model.seen.tolist()

    for count, existing in enumerate([None, "resume", "adapt", "resume"], 1):
        assert resume(existing) == list(range(count))
    with pytest.raises(paramo.SchemaMismatch, match=r"seen has shape \[2\]"):
        resume("resume", size=2)
    assert resume("adapt", size=2) == [0, 0, 4]
    assert resume("resume", size=2) == [0, 0, 4, 5]


@pytest.mark.filterwarnings("ignore:.* has another seed")  # all keys train
def test_a_hybrid_refuses_an_early_checkpoint_without_rows(cluster, name):
    def make():
        table = remote.Embedding(None, 2, cluster=cluster)
        model = nn.Sequential(table, nn.Linear(2, 1))
        return model, torch.optim.SGD(model.parameters(), 0.1)

    def start(model, plain, name):
        options = {"name": name, "run": "a", "dense": "allreduce"}
        return remote.distribute(model, plain, cluster, **options)

    model, plain = make()
    with start(model, plain, f"{name}-source") as run:
        step(model, run)
        weights, state = copy.deepcopy((model.state_dict(), run.state_dict()))
        layer = copy.deepcopy(model[1].state_dict())
        step(model, run)
        wanted = model(IDS).detach()

    def attempt(loads):
        model, plain = make()
        model[1].load_state_dict(layer)
        plain.load_state_dict(copy.deepcopy(state))
        with start(model, plain, name) as run:
            if loads:
                model.load_state_dict(weights)
                run.load_state_dict(state)
            step(model, run)
            return model(IDS).detach()

    for _ in range(2):
        with pytest.raises(paramo.FailedPrecondition, match="but table"):
            attempt(loads=False)
    torch.testing.assert_close(attempt(loads=True), wanted)


def test_a_step_after_a_reset_names_the_remedy(address, cluster, name):
    model, plain = build()
    old = remote.distribute(model, plain, cluster, name=name)
    with pytest.raises(paramo.NotFound, match="of the latest start"), old:
        step(model, old)
        model(IDS).sum().backward()
        with paramo.connect(address) as other:
            new = build()
            options = {"name": name, "existing": "reset"}
            with remote.distribute(*new, other, **options) as run:
                step(new[0], run)
        old.step()


@pytest.mark.parametrize(
    "other", [{"width": 3}, {"kind": torch.optim.Adagrad}], ids=["dim", "rule"]
)
def test_parallel_trials_of_one_name_get_the_remedy(address, name, other):
    models = build(), build(**other)
    with (
        pytest.raises(paramo.ParamoError, match="own name=|another name="),
        contextlib.ExitStack() as stack,
    ):
        runs = []
        for model in models:
            own = stack.enter_context(paramo.connect(address))
            run = remote.distribute(*model, own, name=name)
            runs.append(stack.enter_context(run))
        for (model, _), run in zip(models, runs, strict=True):
            step(model, run)


def test_a_run_beside_an_open_hybrid_needs_its_own_connection(
    address, cluster, name
):
    with remote.distribute(*build(), cluster, name=name, dense="allreduce"):
        with pytest.raises(paramo.InvalidArgument, match="is open on this"):
            remote.distribute(*build(), cluster, name=f"{name}-other")
        model, plain = build()
        with paramo.connect(address) as own:
            with remote.distribute(
                model, plain, own, name=f"{name}-own"
            ) as run:
                step(model, run)
            assert run.steps == 1


@pytest.mark.filterwarnings("ignore:.*keep_tables=True accepts")
@pytest.mark.parametrize("saves_at", [None, 2])
def test_keep_tables_finishes_a_hybrid_that_was_killed_after_its_last_step(
    cluster, name, saves_at, capsys
):
    def attempt(run="a", is_killed=False, **options):
        model, plain = build()
        options |= {"name": name, "run": run, "dense": "allreduce"}
        optimizer = remote.distribute(model, plain, cluster, **options)
        with contextlib.nullcontext() if is_killed else optimizer:
            while optimizer.epoch < 2:
                for _ in optimizer.batches(remote.Sampler(2, 1)):
                    step(model, optimizer)
                if optimizer.steps == saves_at:
                    optimizer.checkpoint()
        return optimizer

    die(attempt(is_killed=True))
    with pytest.raises(paramo.FailedPrecondition, match="keep_tables"):
        attempt()
    attempt(keep_tables=True)
    notice = capsys.readouterr().err
    assert f"only the dense layers are at step {saves_at or 0}" in notice
    remote.attach(build()[0], name, cluster).close()
    assert attempt("b", existing="resume").run_steps == 4


def test_an_unknown_table_option_is_refused_before_a_change(cluster, name):
    model, plain = build()
    with pytest.raises(paramo.InvalidArgument, match="(?s)'max_row'.*max_rows"):
        remote.distribute(
            model, plain, cluster, name=name, table_options={"max_row": 9}
        )
    assert type(model[0]) is nn.Embedding
