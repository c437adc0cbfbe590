"""An interruption leaves no mixed model, and no step that nobody trained."""

import contextlib
import copy
import signal

import paramo
import pytest

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from paramo.torch.open_runs import Reason  # noqa: E402
from paramo.torch.run import interrupts  # noqa: E402
from paramo.torch.run.stepper import Stepper  # noqa: E402
from safetensors import torch as safetensors  # noqa: E402
from support.processes import fork_context  # noqa: E402
from support.replicas import die, in_threads  # noqa: E402
from support.waiting import TIMEOUT  # noqa: E402
from torch import nn  # noqa: E402
from torch.distributed import checkpoint as dcp  # noqa: E402
from torch.distributed.checkpoint.state_dict import (  # noqa: E402
    get_model_state_dict,
)

PLACEMENTS = "servers", "allreduce", "external"


class Counter(nn.Module):
    """Each step adds 1 to a table's rows and to a dense parameter."""

    def __init__(self):
        super().__init__()
        self.table = nn.Embedding.from_pretrained(torch.zeros(2, 1), False)
        self.dense = nn.Parameter(torch.zeros(1))

    def forward(self):
        return torch.cat([self.table(torch.arange(2))[:, 0], self.dense])


def start(cluster, name, **options):
    model = Counter()
    plain = torch.optim.SGD(model.parameters(), 1)
    options |= {"name": name, "run": "a"}
    return model, remote.distribute(model, plain, cluster, **options)


def step(model, run):
    run.zero_grad()
    (-model().sum()).backward()
    run.step()


def kill(run, dense):
    if dense == "allreduce":
        die(run)
    else:
        run._paramo_run.end(Reason.LEAVE, OSError("killed"))


def swap_in(model, value):
    """Writes in place, as the helpers for averaged weights do."""
    with torch.no_grad():
        for parameter in model.parameters():
            parameter.copy_(torch.full(parameter.shape, value))


def stored(cluster, name):
    """Returns the distinct values of the model, or None after a refusal."""
    with (
        contextlib.suppress(paramo.FailedPrecondition),
        remote.attach(model := Counter(), name, cluster),
    ):
        return set(model().tolist())
    return None


@pytest.mark.filterwarnings("ignore:.*ends without close")
@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("dense", PLACEMENTS)
def test_an_interrupted_swap_leaves_no_mixture(cluster, name, dense, is_killed):
    model, run = start(cluster, name, dense=dense)
    with contextlib.suppress(KeyboardInterrupt), run:
        step(model, run)
        run.checkpoint()
        swap_in(model, 0.5)
        if is_killed:
            kill(run, dense)
        raise KeyboardInterrupt
    is_saved = dense == "allreduce" and not is_killed
    assert stored(cluster, name) == ({0.5} if is_saved else None)


@pytest.mark.filterwarnings("ignore:.*(ends without close|is incomplete)")
def test_a_checkpoint_repairs_an_interrupted_swap(cluster, name):
    model, run = start(cluster, name)
    with contextlib.suppress(KeyboardInterrupt), run:
        step(model, run)
        state = copy.deepcopy(model.state_dict())
        swap_in(model, 0.5)
        raise KeyboardInterrupt
    model, run = start(cluster, name)
    with run:
        for use in model, lambda: copy.deepcopy(model.state_dict()):
            with pytest.raises(paramo.FailedPrecondition, match="a checkpoint"):
                use()
        model.load_state_dict(state)
        assert model().tolist() == [1, 1, 1]
        step(model, run)
    assert stored(cluster, name) == {2}


@pytest.mark.filterwarnings("ignore:.*ends without close")
@pytest.mark.parametrize("steps_on", [False, True])
@pytest.mark.parametrize("dense", PLACEMENTS[:2])
def test_a_finished_swap_leaves_the_last_step(cluster, name, dense, steps_on):
    model, run = start(cluster, name, dense=dense)
    with contextlib.suppress(KeyboardInterrupt), run:
        step(model, run)
        run.checkpoint()
        swap_in(model, 0.5)
        swap_in(model, 1.0)
        if steps_on:
            step(model, run)
        raise KeyboardInterrupt
    assert stored(cluster, name) == {1 + steps_on}


@pytest.mark.parametrize("dense", PLACEMENTS[1:])
def test_a_restart_does_not_evaluate_a_mixture(cluster, name, dense):
    model, run = start(cluster, name, dense=dense)
    step(model, run)
    state = copy.deepcopy((model.state_dict(), run.state_dict()))
    kill(run, dense)
    model, run = start(cluster, name, dense=dense)
    with run, torch.no_grad():
        with pytest.raises(paramo.FailedPrecondition, match="a checkpoint"):
            model()
        model.load_state_dict(state[0])
        run.load_state_dict(state[1])
        assert model().tolist() == [1, 1, 1]


@pytest.mark.filterwarnings("ignore:.*(single process|TypedStorage)")
@pytest.mark.parametrize("loader", ["safetensors", "dcp"])
@pytest.mark.parametrize("dense", PLACEMENTS[1:])
def test_a_restart_saves_no_mixture(cluster, name, dense, loader, tmp_path):
    model, run = start(cluster, name, dense=dense)
    step(model, run)
    safetensors.save_file(model.state_dict(), file := tmp_path / "model")
    dcp.save(model.state_dict(), checkpoint_id=tmp_path / "dcp")
    moments = copy.deepcopy(run.state_dict())
    kill(run, dense)
    model, run = start(cluster, name, dense=dense)
    with run:
        for save in (
            lambda: copy.deepcopy(model),
            lambda: copy.deepcopy(model.state_dict()),
            lambda: [x.clone() for x in model.state_dict().values()],
            lambda: safetensors.save_file(model.state_dict(), tmp_path / "a"),
            lambda: dcp.save(
                get_model_state_dict(model), checkpoint_id=tmp_path / "b"
            ),
        ):
            with pytest.raises(BaseException, match="load a checkpoint"):
                save()  # DCP wraps the error in a BaseException
        if loader == "dcp":
            state = model.state_dict()
            dcp.load(state, checkpoint_id=tmp_path / "dcp")
            model.load_state_dict(state)
        else:
            safetensors.load_model(model, file)
        run.load_state_dict(moments)
        assert model().tolist() == [1, 1, 1]


def test_a_lone_hybrid_can_be_attached_after_a_checkpoint(cluster, name):
    model, run = start(cluster, name, dense="allreduce")
    with run:
        step(model, run)
        run.checkpoint()
        assert stored(cluster, name) == {1}
        step(model, run)
        assert stored(cluster, name) == {2}


@pytest.mark.parametrize("dense", PLACEMENTS[1:])
def test_only_a_follower_attaches_between_two_saves(address, name, dense):
    with paramo.connect(address) as own, paramo.connect(address) as cluster:
        model, run = start(own, name, dense=dense)
        with run:
            step(model, run)
            run.checkpoint()
            step(model, run)
            assert stored(cluster, name) is None
            remote.attach(Counter(), name, cluster, refresh_every=60).close()
            run.checkpoint()
            assert stored(cluster, name) == {2}


def test_a_trial_cannot_read_a_model_that_another_has_trained(address, name):
    train(address, name)
    other = fork_context(__name__).Process(target=train, args=(address, name))
    with resumed(address, name) as (model, run):
        other.start()
        other.join(TIMEOUT)
        assert other.exitcode == 0
        with pytest.raises(paramo.FailedPrecondition, match="own name="):
            model.state_dict()
        run.close()
        with pytest.raises(paramo.FailedPrecondition, match="a later run"):
            model()


def test_an_open_module_is_refused_after_another_connections_run(address, name):
    with resumed(address, name) as (model, run):
        step(model, run)
        train(address, name)
        with pytest.raises(paramo.FailedPrecondition, match="old dense layers"):
            model.state_dict()
        run.close()
        with pytest.raises(paramo.FailedPrecondition, match="a later run"):
            model()


@contextlib.contextmanager
def resumed(address, name):
    model = Counter()
    plain = torch.optim.SGD(model.parameters(), 1)
    options = {"name": name, "existing": "resume"}
    with (
        paramo.connect(address) as cluster,
        remote.distribute(model, plain, cluster, **options) as run,
    ):
        yield model, run


def train(address, name):
    with resumed(address, name) as (model, run):
        step(model, run)


@pytest.mark.parametrize("number", [signal.SIGALRM, signal.SIGUSR1])
def test_a_handler_that_raises_waits_for_the_step(
    cluster, name, number, monkeypatch
):
    def fail(*_):
        raise TimeoutError

    def take(*arguments):
        signal.raise_signal(number)
        return plain_take(*arguments)

    plain_take = Stepper.take
    model, run = start(cluster, name)
    previous = signal.signal(number, fail)
    try:
        with run:
            monkeypatch.setattr(Stepper, "take", take)
            monkeypatch.setattr(interrupts, "PATIENCE_SECONDS", TIMEOUT)
            with pytest.raises(TimeoutError):
                step(model, run)
            assert signal.getsignal(number) is fail
            assert model().tolist() == [1, 1, 1]
    finally:
        signal.signal(number, previous)


def train_until_killed(address, name):
    model, run = start(
        paramo.connect(address), name, sync=paramo.BSP(), workers=2
    )
    while run.steps < 3:
        step(model, run)
    signal.pause()


@pytest.mark.leases_expire
def test_a_restart_within_the_lease_trains_each_step(address, cluster, name):
    options = {"sync": paramo.BSP(), "workers": 2}
    context = fork_context(__name__)
    peer = context.Process(target=train_until_killed, args=(address, name))
    peer.start()
    try:
        model, run = start(cluster, name, **options)
        with contextlib.suppress(ZeroDivisionError), run:
            while run.steps < 3:
                step(model, run)
            model().tolist()  # waits for the peer's last step
            peer.kill()
            raise ZeroDivisionError
    finally:
        peer.kill()
        peer.join(TIMEOUT)

    def restart(cluster, _):
        model, run = start(cluster, name, **options)
        with run:
            while run.steps < 6:
                step(model, run)

    in_threads(address, 2, restart)
    assert stored(cluster, name) == {6}
