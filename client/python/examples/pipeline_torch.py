"""Stages of torch.distributed.pipelining that keep their parameters in Paramo.

    PARAMO_ADDRESS=... torchrun --nproc-per-node 2 pipeline_torch.py

PyTorch moves the activations, and the servers run the optimizer. With 4 or 8
processes, the servers also average the gradients of the 2 or 4 pipelines. After
a failure, the same command resumes training. The data is synthetic.
"""

import argparse

import torch
from torch import distributed, nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.pipelining import PipelineStage, Schedule1F1B

import paramo
from paramo.torch import DistributedOptimizer

STAGES = 2
MICRO_BATCHES = 4
BATCH = 128  # over all pipelines


def make_stage(index: int) -> nn.Module:
    """Builds one stage, so that no process holds the whole model."""
    torch.manual_seed(index)
    if index == 0:
        return nn.Sequential(nn.Linear(32, 64), nn.ReLU())
    return nn.Sequential(nn.Linear(64, 64), nn.ReLU(), nn.Linear(64, 4))


def make_optimizer(module: nn.Module) -> torch.optim.Optimizer:
    return torch.optim.SGD(module.parameters(), lr=0.1, momentum=0.9)


def make_batch(step: int) -> tuple[torch.Tensor, torch.Tensor]:
    generator = torch.Generator().manual_seed(step)
    inputs = torch.randn(BATCH, 32, generator=generator)
    return inputs, inputs[:, :4].argmax(dim=1)


def loss_of(logits: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
    """Returns a micro-batch's share of the batch's mean loss."""
    return nn.functional.cross_entropy(logits, labels) / MICRO_BATCHES


def train(name: str, steps: int) -> None:
    copies, extra = divmod(distributed.get_world_size(), STAGES)
    if extra or BATCH % (copies * MICRO_BATCHES):
        raise SystemExit("start 2, 4, 8, 16, 32 or 64 processes")
    copy, index = divmod(distributed.get_rank(), STAGES)
    group = init_device_mesh("cpu", (copies, STAGES)).get_group(1)
    module = make_stage(index)
    stage = PipelineStage(
        module, index, STAGES, torch.device("cpu"), group=group
    )
    # A worker may not change its own gradients, so the loss has the scale.
    schedule = Schedule1F1B(stage, MICRO_BATCHES, loss_of, scale_grads=False)

    # A round averages over all workers of a job, so each stage has its own.
    name = f"{name}-{index}"
    with (
        paramo.connect() as cluster,
        cluster.job(name, sync=paramo.BSP(), workers=copies) as job,
        DistributedOptimizer(
            make_optimizer(module), cluster, name=name, existing="resume"
        ) as optimizer,
    ):
        # After a failure, some stages may already have applied the next step.
        first = torch.tensor(job.step)
        distributed.all_reduce(first, distributed.ReduceOp.MIN)
        for step in range(int(first), steps):
            inputs, labels = (x.chunk(copies)[copy] for x in make_batch(step))
            losses: list[torch.Tensor] = []
            optimizer.zero_grad()
            if stage.is_first:
                schedule.step(inputs)
            else:
                schedule.step(target=labels, losses=losses)
            if step == job.step:
                optimizer.step(examples=len(labels))
            if losses and copy == 0 and step % 20 == 0:
                print(f"step {step}: loss {torch.stack(losses).sum():.4f}")
        distributed.barrier()  # no stage's job ends before all are finished


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--name", default="pipeline")
    parser.add_argument("--steps", type=int, default=200)
    options = parser.parse_args()
    distributed.init_process_group("gloo")
    train(options.name, options.steps)
    distributed.destroy_process_group()
