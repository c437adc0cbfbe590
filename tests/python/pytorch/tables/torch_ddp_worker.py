"""Run by torchrun: two DDP ranks must match one process on both batches."""

import contextlib
import warnings

import pytest
import torch
from torch import distributed, nn

import paramo.torch


def train(embedding, share):
    torch.manual_seed(1)
    model = wrapped = nn.Sequential(
        embedding.from_pretrained(torch.randn(9, 2), freeze=False),
        nn.Linear(2, 1))
    optimizers = [torch.optim.Adagrad(model[0].parameters(), lr=0.1),
                  torch.optim.NAdam(model[1].parameters(), lr=0.1)]
    with contextlib.ExitStack() as stack:
        if embedding is not nn.Embedding:
            with pytest.raises(paramo.InvalidArgument, match='"external"'):
                model[0](torch.tensor([0])).sum().backward()
            optimizers[0] = stack.enter_context(paramo.torch.distribute(
                model, optimizers[0], dense="external", name="ddp"))
            wrapped = nn.parallel.DistributedDataParallel(model)
        for ids in torch.randint(9, (4, 2, 3)):
            wrapped.zero_grad()
            wrapped(ids[share]).square().mean().backward()
            for optimizer in optimizers:
                optimizer.step()
        return model.state_dict()


if __name__ == "__main__":
    warnings.simplefilter("error", paramo.torch.DifferenceWarning)
    distributed.init_process_group("gloo")
    torch.testing.assert_close(
        train(paramo.torch.Embedding, distributed.get_rank()),
        train(nn.Embedding, slice(None)))
    table = paramo.torch.Embedding(9, 2)
    with paramo.torch.distribute(table, torch.optim.SGD(table.parameters()),
                                 name="reduced"):
        table(torch.tensor([distributed.get_rank()])).sum().backward()
        with pytest.raises(paramo.InvalidArgument, match="collective"):
            distributed.all_reduce(table.weight.grad)
    for size in (9, None):
        early = nn.Sequential(paramo.torch.Embedding(size, 2), nn.Linear(2, 1))
        with pytest.raises(paramo.InvalidArgument, match="DataParallel"):
            paramo.torch.distribute(nn.parallel.DistributedDataParallel(early),
                                    torch.optim.SGD(early.parameters()))
    model = nn.Linear(2, 1)
    with paramo.torch.distribute(model, torch.optim.SGD(model.parameters()),
                                 existing="reset", workers=1), \
            pytest.raises(paramo.InvalidArgument, match="already averages"):
        nn.parallel.DistributedDataParallel(model)(torch.ones(2))
    # Another model's wrapper is active, as it is when another thread runs it.
    model, other, outputs = nn.Linear(2, 1), nn.Linear(2, 1), []
    other.register_forward_hook(lambda *_: outputs.append(model(torch.ones(2))))
    with paramo.torch.distribute(model, torch.optim.SGD(model.parameters()),
                                 existing="reset", workers=1):
        nn.parallel.DistributedDataParallel(other)(torch.ones(2))
    assert len(outputs) == 1
    distributed.destroy_process_group()
