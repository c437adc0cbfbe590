"""Gossip for a PyTorch module; see docs/strategies/gossip.md."""

from typing import Any

import torch

from paramo import gossip
from paramo.errors import InvalidArgument


class Gossip(gossip.Gossip):
    """Mixes `model` after each `optimizer.step()`, from `join` to `finish`.

    All peers start from one model: that with the highest `step`, or else the
    seed's. Parameters and statistics, such as BatchNorm's, are mixed, and
    constants are copied. Optimizer state is not shared. The other arguments and
    the errors are those of `paramo.Gossip`.
    """

    def __init__(
        self,
        name: str,
        model: torch.nn.Module,
        optimizer: torch.optim.Optimizer,
        size: int,
        **options: Any,
    ) -> None:
        for path, module in model.named_modules():
            if type(module).__module__.startswith("paramo."):
                raise InvalidArgument(
                    f"module {path!r} keeps its rows on servers",
                    action="gossip",
                    hint="use torch.nn.Embedding",
                )
        self._optimizer = optimizer
        self._hook: torch.utils.hooks.RemovableHandle | None = None
        super().__init__(name, model, size, **options)

    def join(self) -> None:
        super().join()
        self._hook = self._optimizer.register_step_post_hook(
            lambda *_: self.mix()
        )

    def finish(self) -> None:
        self._remove_hook()
        super().finish()

    def close(self) -> None:
        self._remove_hook()
        super().close()

    def _remove_hook(self) -> None:
        if self._hook is not None:
            self._hook.remove()
