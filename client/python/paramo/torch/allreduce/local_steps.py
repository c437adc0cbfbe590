"""Local steps with an outer optimizer: DiLoCo, by Douillard et al. (2023)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import torch
from torch import Tensor
from torch.optim import SGD, Optimizer

from paramo.torch.allreduce.agenda import Kind
from paramo.torch.allreduce.member import Member, Request
from paramo.torch.messages import check_count

Outer = Callable[[list[Tensor]], Optimizer]
_PAPERS_OUTER = partial(SGD, lr=0.7, momentum=0.9, nesterov=True)


class LocalSteps:
    """The outer gradient is the mean of how far each worker has moved back.

    Attributes:
        anchors: the parameters after the last outer step, in at least float32.
        is_torn: an outer step was interrupted.
    """

    def __init__(
        self, parameters: Sequence[Tensor], period: int, outer: Outer | None
    ) -> None:
        self._period = check_count("local_steps", period)
        self._parameters = [p for p in parameters if p.is_floating_point()]
        self.anchors = [
            p.detach()
            .to(torch.promote_types(p.dtype, torch.float32), copy=True)
            .requires_grad_(p.requires_grad)
            for p in self._parameters
        ]
        self._outer = (outer or _PAPERS_OUTER)(list(self.anchors))
        self._taken = 0  # steps since the last outer step
        self._weight = 0.0  # their sum
        self._is_open = True  # joining has begun the first period
        self.is_torn = self._has_stepped = False

    @torch.no_grad()
    def adopt_weights(self, *_: Any) -> None:
        """Begins the first period at resumed or loaded weights. An anchor that
        rounds to its weight keeps its precision."""
        if not (self._taken or self._has_stepped):
            for anchor, p in zip(self.anchors, self._parameters, strict=True):
                if not torch.equal(anchor.to(p), p):
                    anchor.copy_(p)

    def before_step(self, member: Member) -> bool:
        """Admits joiners if a period begins; returns False to skip the step."""
        if self._is_open and member.is_current:
            return True
        self._is_open = True
        outcome = member.perform(Request(Kind.START, is_first=True))
        return outcome is not None and outcome.agenda.share > 0

    def after_step(self, member: Member, weight: float) -> None:
        self._has_stepped = True
        self._taken += 1
        self._weight += weight
        if self._taken >= self._period:
            self.synchronize(member)

    @torch.no_grad()
    def synchronize(self, member: Member) -> None:
        """Takes an outer step, unless there was no local one."""
        if not self._taken:
            return
        pairs = list(zip(self.anchors, self._parameters, strict=True))
        if any(anchor.device != p.device for anchor, p in pairs):  # `model.to`
            for anchor, parameter in pairs:
                anchor.data = anchor.to(parameter.device)
            self._outer.load_state_dict(self._outer.state_dict())
        for anchor, parameter in pairs:
            anchor.requires_grad_(parameter.requires_grad)
            anchor.grad = anchor - parameter if anchor.requires_grad else None
        if member.perform(Request(Kind.GRADIENTS, weight=self._weight)):
            self.is_torn = True
            self._outer.step()
            for anchor, parameter in pairs:
                if anchor.grad is None:  # frozen; the program may change it
                    anchor.copy_(parameter)
                else:
                    parameter.copy_(anchor)
        member.tally.note_step()
        member.replica.last_step.note_state()
        self._taken = 0
        self._weight = 0.0
        self._is_open = False
        self.is_torn = False

    def state_dict(self) -> dict[str, Any]:
        return {
            "anchors": [anchor.detach() for anchor in self.anchors],
            "outer": self._outer.state_dict(),
            "period": (self._taken, self._weight),
        }

    @torch.no_grad()
    def load_state_dict(self, state: dict[str, Any]) -> None:
        for anchor, values in zip(self.anchors, state["anchors"], strict=True):
            anchor.copy_(values)
        self._outer.load_state_dict(state["outer"])
        self._taken, self._weight = state.get("period", (0, 0.0))
