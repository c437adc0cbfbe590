"""Finds the point in the training loop at which SIGTERM takes effect."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from paramo.torch.step import preemption

if TYPE_CHECKING:
    from paramo.torch.allreduce.replicated import ReplicatedOptimizer


class Stop:
    """The workers agree on a step, and stop once its iteration is complete."""

    def __init__(self, optimizer: ReplicatedOptimizer) -> None:
        self._optimizer = optimizer
        self._hooks: list[Any] = []

    def between_steps(self, is_idle: bool) -> None:
        if self._is_due(is_idle):
            self._stop()

    def after_step(self) -> None:
        """Outside `batches`, the next forward pass shows that the loop has
        stepped its scheduler."""
        optimizer = self._optimizer
        preemption.watch(optimizer)
        if optimizer._checks.is_in_epoch or not (
            self._is_due(is_idle=False) and preemption.steps_last(optimizer)
        ):
            return
        if self._hooks or not optimizer._replica.extras:
            self._stop()
        else:
            self._hooks = [
                module.register_forward_pre_hook(self._stop)
                for module in optimizer._bound_model.module.modules()
            ]

    def close(self) -> None:
        while self._hooks:
            self._hooks.pop().remove()

    def _is_due(self, is_idle: bool) -> bool:
        optimizer, level = self._optimizer, preemption.level()
        if not level or optimizer._member.tally.stops or optimizer.size == 1:
            return bool(level)
        # These have no round in which to agree.
        has_no_round = is_idle or optimizer._local
        return bool(has_no_round) and level == preemption.DUE

    def _stop(self, *_: Any) -> None:
        self.close()
        self._optimizer._member.tally.stops = False
        self._optimizer._run.iteration.settle()
        preemption.stop(self._optimizer)
