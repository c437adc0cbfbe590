"""Times the wait with which DDP ends a backward pass."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable

from torch import Tensor

from paramo.torch import private
from paramo.torch.external.peer_waits import PeerWaits
from paramo.torch.tensor import sharded


class BackwardWait:
    """DDP waits for its all-reduces in a callback after the pass.

    It queues that callback with its last gradient. One that is queued with any
    gradient therefore runs before it, and can queue another that runs after it.
    """

    def __init__(self, parameters: Iterable[Tensor], waits: PeerWaits) -> None:
        self._waits = waits
        self._wait = contextlib.ExitStack()
        trained = [
            x
            for x in parameters
            if x.requires_grad and not sharded.is_sharded(x)
        ]
        self._hooks = [
            x.register_post_accumulate_grad_hook(self._on_gradient)
            for x in trained[-1:]
        ]

    def end(self) -> None:
        """Also called before a step, in case DDP has raised an error."""
        self._wait.close()

    def close(self) -> None:
        self.end()
        for hook in self._hooks:
            hook.remove()

    def _on_gradient(self, parameter: Tensor) -> None:
        self._device = parameter.device
        private.after_backward(self._begin)

    def _begin(self) -> None:
        self._wait.enter_context(self._waits.on(self._device))
        private.after_backward(self.end)
