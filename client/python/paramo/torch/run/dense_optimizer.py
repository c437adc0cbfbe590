"""Steps the wrapped optimizer, for dense layers that the workers hold."""

import contextlib
from collections.abc import Iterable, Iterator
from typing import Any

from torch import Tensor, optim

from paramo.torch import private
from paramo.torch.messages import invalid
from paramo.torch.step.table_set import hiding_tables
from paramo.torch.table.rules.combined import members_of

_START_AT_ZERO = optim.Adam, optim.AdamW, optim.RMSprop, optim.SGD


class DenseOptimizer:
    def __init__(
        self, optimizer: optim.Optimizer, parameters: Iterable[Tensor]
    ) -> None:
        self._optimizer = optimizer
        self._parameters = list(parameters)
        self._devices = [p.device for p in self._parameters]
        self._is_stepping = False

    def refuse_own_steps(self, why: str, cleanup: contextlib.ExitStack) -> None:
        def refuse(*_: Any) -> None:
            if not self._is_stepping:
                raise invalid(
                    f"this optimizer was wrapped, and its own step() {why}",
                    "call step() on the optimizer that Paramo returned",
                )

        for member in members_of(self._optimizer):
            cleanup.enter_context(member.register_step_pre_hook(refuse))

    def follow_moves(self) -> None:
        """Moves the moments if the model has moved since `distribute`. Adagrad
        creates its moments at once, and a resume loads them."""
        devices = [p.device for p in self._parameters]
        if devices != self._devices:
            self._devices = devices
            with hiding_tables(self._optimizer) as optimizer:
                # Loading puts each tensor where the optimizer expects it.
                optimizer.load_state_dict(optimizer.state_dict())

    @contextlib.contextmanager
    def stepping(self) -> Iterator[optim.Optimizer]:
        """Yields the optimizer without its tables, and allows its steps."""
        self._is_stepping = True
        try:
            with hiding_tables(self._optimizer) as optimizer:
                yield optimizer
        finally:
            self._is_stepping = False

    def create_moments(self) -> None:
        """Takes and undoes the step at rate 0 with which PyTorch prepares a
        checkpoint. TorchRec's wrappers stay out, as their warm-up would run."""
        for member in members_of(self._optimizer):
            with self.stepping():
                member.step()
            if type(member) in _START_AT_ZERO:
                for value in private.tree_leaves(list(member.state.values())):
                    if isinstance(value, Tensor):
                        value.zero_()
