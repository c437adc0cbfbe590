"""Searches the heap for a `DistributedOptimizer` that was given no model."""

from collections.abc import Collection

from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel

from paramo.instances import instances_of
from paramo.torch.private import NormBase


def under_ddp(parameters: Collection[Tensor]) -> bool:
    """Whether DistributedDataParallel reduces one of these parameters."""
    wanted = set(parameters)
    return any(
        not wanted.isdisjoint(module.parameters())
        for module in instances_of(DistributedDataParallel)
        if "_modules" in vars(module)  # constructed
    )


def normalizations() -> list[nn.Module]:
    """Returns all modules that can have running statistics."""
    return [
        module
        for module in instances_of(NormBase)
        if hasattr(module, "running_mean")  # constructed
    ]
