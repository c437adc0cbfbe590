"""The example of torch.distributed.pipelining, against plain PyTorch."""

import os
import runpy
import sys
from pathlib import Path

import pytest
from support.processes import fork_context
from support.rank_pool import rank_environments
from support.waiting import TIMEOUT

torch = pytest.importorskip("torch")
from paramo.torch import DistributedOptimizer  # noqa: E402

EXAMPLES = Path(os.environ["PARAMO_SOURCE"]) / "client/python/examples"
STEPS = 5


def run_example(environment, *arguments):
    os.environ.update(environment, GLOO_SOCKET_IFNAME="lo")
    sys.argv[1:] = arguments
    runpy.run_path(str(EXAMPLES / "pipeline_torch.py"), run_name="__main__")


def test_two_pipelines_end_where_one_process_does(
    cluster, name, processes, monkeypatch
):
    forks = fork_context("paramo.torch", "torch.distributed.pipelining")
    flags = f"--steps={STEPS}", f"--name={name}"
    with rank_environments(4) as environments:
        ranks = []
        for variables in environments:
            variables["PARAMO_ADDRESS"] = cluster.address
            rank = forks.Process(target=run_example, args=(variables, *flags))
            rank.start()
            processes.callback(rank.kill)
            ranks.append(rank)
        for rank in ranks:
            rank.join(TIMEOUT)
            assert rank.exitcode == 0

    monkeypatch.syspath_prepend(EXAMPLES)
    example = __import__("pipeline_torch")
    model = torch.nn.Sequential(*map(example.make_stage, range(example.STAGES)))
    optimizer = example.make_optimizer(model)
    for inputs, labels in map(example.make_batch, range(STEPS)):
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(inputs), labels).backward()
        optimizer.step()

    for index, expected in enumerate(model):
        stage = example.make_stage(index)
        with DistributedOptimizer(
            example.make_optimizer(stage),
            cluster,
            name=f"{name}-{index}",
            existing="resume",
        ):
            torch.testing.assert_close(
                stage.state_dict(), expected.state_dict(), rtol=0, atol=1e-5
            )
