"""The example of torch.distributed.pipelining, against plain PyTorch."""

import os
import socket
import subprocess
from pathlib import Path

import pytest
from support.processes import torchrun

torch = pytest.importorskip("torch")
from paramo.torch import DistributedOptimizer  # noqa: E402

EXAMPLES = Path(os.environ["PARAMO_SOURCE"]) / "client/python/examples"
STEPS = 5


@pytest.mark.skipif(torch.__version__ < "2.5", reason="an older PipelineStage")
def test_two_pipelines_end_where_one_process_does(cluster, name, monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    monkeypatch.setenv("PARAMO_ADDRESS", cluster.address)
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    command = torchrun("--nproc-per-node=4", "--master-addr=127.0.0.1")
    command += [f"--master-port={port}", EXAMPLES / "pipeline_torch.py"]
    subprocess.run([*command, f"--steps={STEPS}", f"--name={name}"], check=True)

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
