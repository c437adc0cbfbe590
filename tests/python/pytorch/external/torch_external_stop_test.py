"""With dense="external", `paramo job stop` ends all ranks at one step."""

import pytest
from support.jobs import cli
from support.waiting import wait_until

torch = pytest.importorskip("torch")
import paramo.torch as remote  # noqa: E402
from external_model import (  # noqa: E402
    STEPS,
    Stack,
    is_last_rank,
    one_process,
    stored_weights,
)
from paramo.torch.model.store import ModelStore  # noqa: E402

pytest_plugins = ["external_fixtures"]


def train(kind, address, name, has_sampler, stops_at=None):
    """Returns the step at which the run was stopped."""
    try:
        with Stack(kind, address, name, run="monday") as run:
            optimizer, job = run.optimizer, run.optimizer._paramo_run.job
            batches = map(run.own, STEPS[optimizer.steps :])
            if has_sampler:
                batches = optimizer.batches(run.loader())
            for ids in batches:
                run.step(ids)
                if optimizer.steps == stops_at and is_last_rank():
                    cli(address, "job", "stop", job.name)
                    wait_until(lambda: job.phase == "stopped")
    except remote.RunStopped:
        return optimizer.steps


@pytest.mark.parametrize(
    "kind, has_sampler", [("ddp", False), ("fsdp", True), ("pp", False)]
)
def test_the_run_resumes_with_its_moments_and_its_schedule(
    ranks, cluster, address, name, kind, has_sampler
):
    call = kind, address, name, has_sampler
    assert ranks.run(2, train, *call, stops_at=3) == [4, 4]
    assert ranks.run(2, train, *call) == [None, None]
    torch.testing.assert_close(
        stored_weights(address, name, kind != "pp"),
        dict(one_process(STEPS, is_tied=kind != "pp")),
    )
    assert not ModelStore(cluster, name).names("stopped/")
