"""Presents TorchRec's optimizer containers as one PyTorch optimizer."""

from __future__ import annotations

from typing import Any

from torch.optim import Optimizer

from paramo.torch.messages import invalid

_MODULE = "torchrec.optim.keyed"


class Combined(Optimizer):
    """Shares its members' parameter groups, so schedulers keep working."""

    def __init__(self, members: list[Optimizer]) -> None:
        groups = [group for x in members for group in x.param_groups]
        super().__init__(groups, {})
        self._members = [x for x in members for _ in x.param_groups]
        for optimizer in members:
            self.state.update(optimizer.state)
            optimizer.state.clear()

    def member(self, group: dict[str, Any]) -> Optimizer:
        """Returns the optimizer that a group came from."""
        for own, optimizer in zip(
            self.param_groups, self._members, strict=False
        ):
            if own is group:
                return optimizer
        raise invalid(
            "a group was added to a CombinedOptimizer",
            "add it to one of its members before distribute",
        )


def unwrap(optimizer: Optimizer) -> Optimizer:
    """Replaces a `CombinedOptimizer` or a `KeyedOptimizerWrapper`."""
    members = _members(optimizer)
    if not members:
        raise invalid(
            "the CombinedOptimizer is empty",
            "give it the optimizer of the dense parameters",
        )
    return members[0] if len(members) == 1 else Combined(members)


def _members(optimizer: Any) -> list[Optimizer]:
    kind = (type(optimizer).__module__, type(optimizer).__name__)
    if kind == (_MODULE, "CombinedOptimizer"):
        return [x for _, part in optimizer.optimizers for x in _members(part)]
    if kind == (_MODULE, "KeyedOptimizerWrapper"):
        return _members(optimizer._optimizer)
    return [optimizer]
