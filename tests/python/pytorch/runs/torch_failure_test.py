"""How the history and `paramo wait job` report the end of a PyTorch program."""

import paramo
import pytest
from support.processes import PIPED, TORCH_PYTHON, finish, started
from support.snapshots import cli, command, run

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from pytorch.fixtures.placed_model import (  # noqa: E402
    BATCHES,
    finished,
    released,
)

pytest_plugins = ["pytorch.fixtures.placed_fixtures"]

FAILED = 3

UNCLOSED = """
import sys, torch, paramo.torch
address, name, sync = sys.argv[1:]
model = torch.nn.Embedding(4, 2)
optimizer = paramo.torch.distribute(
    model, torch.optim.SGD(model.parameters(), lr=0.1), paramo.connect(address),
    name=name, run="monday", **({"sync": paramo.BSP()} if sync else {}))
model(torch.tensor([1])).sum().backward()
optimizer.step()
raise KeyError("price")
"""


def result_of(local, name):
    flags = "--earlier-run=accept", "--timeout=0s"
    result = run(local, "wait", "job", f"{name}-job", *flags)
    return result.returncode, result.stderr


def runs_of(local, name):
    runs = cli(local, "history", f"{name}-job")
    return [(x["label"], x["state"], x["steps"]) for x in runs]


def end_with(error, trainer, steps):
    with pytest.raises(type(error)), trainer.optimizer:
        trainer.train(BATCHES[:steps])
        raise error


@released
@pytest.mark.parametrize("steps", [0, 2])
def test_an_exception_fails_the_run_but_not_its_repeat(
    start, local, name, steps
):
    end_with(KeyError("price"), start("monday"), steps)
    status, message = result_of(local, name)
    assert (status, "KeyError: 'price'" in message) == (FAILED, True), message
    assert runs_of(local, name) == [("monday", "failed", steps)]
    finished(start("monday"), BATCHES[steps:])
    assert result_of(local, name)[0] == 0
    assert runs_of(local, name)[-1] == ("monday", "finished", len(BATCHES))


@pytest.mark.parametrize("placement", ["servers", "job"])
@pytest.mark.parametrize(
    ("error", "state"),
    [
        (KeyboardInterrupt(), "interrupted"),
        (SystemExit(143), "interrupted"),
        (SystemExit("no checkpoint"), "failed"),
    ],
)
def test_a_signal_is_no_failure(start, local, name, error, state):
    end_with(error, start("monday"), steps=2)
    assert runs_of(local, name) == [("monday", state, 2)]


@pytest.mark.parametrize("sync", ["", "bsp"])
def test_an_exception_fails_a_run_without_a_with_block(local, name, sync):
    program = [*TORCH_PYTHON, "-c", UNCLOSED, local.address, name, sync]
    with started(program, **PIPED) as process:
        finish(process, status=1)
    status, message = result_of(local, name)
    assert (status, "KeyError: 'price'" in message) == (FAILED, True), message


@pytest.mark.parametrize("placement", ["servers"])
def test_a_refused_start_fails_its_run(start, local, name):
    finished(start("monday"), BATCHES)
    with pytest.raises(paramo.ParamoError):
        start("tuesday", width=5)
    assert result_of(local, name)[0] == FAILED
    assert runs_of(local, name)[1:] == [("tuesday", "failed", 0)]


@pytest.mark.parametrize("placement", ["servers"])
def test_the_repeat_of_a_finished_day_ends_the_wait(start, local, name):
    finished(start("monday"), BATCHES)
    flags = "--earlier-run=skip", f"--address={local.address}"
    with started(
        command("wait", "job", f"{name}-job", *flags), **PIPED
    ) as wait:
        assert "has not started" in wait.stderr.readline()
        with pytest.raises(remote.RunFinished):
            start("monday")
        finish(wait)
    assert runs_of(local, name) == [("monday", "finished", len(BATCHES))]


@pytest.mark.parametrize("placement", ["servers", "job"])
def test_an_undone_day_is_not_continued(start, local, name, tmp_path):
    finished(start("monday"), BATCHES)
    cli(local, "model", "publish", name, "--store", tmp_path)
    end_with(KeyboardInterrupt(), start("tuesday"), steps=2)
    cli(local, "model", "resume", name, "latest", "--yes")
    finished(start("tuesday"), BATCHES[:3])
    assert runs_of(local, name)[1:] == [
        ("tuesday", "interrupted", 2),
        ("tuesday", "finished", 3),
    ]
