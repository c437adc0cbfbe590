"""Works with the optimizer wrapper of Hugging Face Accelerate.

That wrapper decides which calls of `step` count and drives the `GradScaler`, so
it is always the outer one. Paramo does not import Accelerate.
"""

from __future__ import annotations

import sys
import zlib
from collections.abc import Callable
from typing import Any, TypeVar, cast

import torch
from torch import Tensor

from paramo.torch import callers
from paramo.torch.foreign import is_instance
from paramo.torch.private import tree_flatten

T = TypeVar("T")


def is_prepared(given: Any) -> bool:
    return is_instance(given, "accelerate.optimizer", "AcceleratedOptimizer")


def is_prepared_loader(given: Any) -> bool:
    return is_instance(given, "accelerate.data_loader", "DataLoaderAdapter")


def plain_scheduler(scheduler: Any) -> Any:
    """A run is the same whether or not its scheduler was prepared."""
    if is_instance(scheduler, "accelerate.scheduler", "AcceleratedScheduler"):
        return scheduler.scheduler
    return scheduler


def insert(prepared: Any, wrap: Callable[..., T], options: dict[str, Any]) -> T:
    """Puts `wrap(optimizer, **options)` beneath a prepared optimizer.

    Returns the prepared one, which then has the attributes of both.
    """
    scaler = prepared.scaler
    if scaler is not None and options.get("scaler") is None:
        options = {**options, "scaler": scaler}
    plain = prepared.optimizer
    if isinstance(prepared, _Forwarding):  # that of an earlier run
        plain = plain.optimizer
    wrapper = wrap(plain, **options)
    type(prepared).__init__(prepared, wrapper, False, scaler)
    if not isinstance(prepared, _Forwarding):
        kind = type(prepared)
        prepared.__class__ = type(kind.__name__, (_Forwarding, kind), {})
    return cast(T, prepared)


def note_overflow() -> None:
    """Tells a running `step` of that wrapper that the step is skipped, so that
    its scheduler waits. The wrapper takes any call of `step` for an update."""
    if (prepared := callers.prepared_in_step()) is not None:
        prepared._accelerate_step_called = False


def ending_loader() -> Any:
    """Returns the prepared loader that has just read its last batch, if any.

    While its `end_of_dataloader` is set, Accelerate steps after every batch.
    """
    kind = getattr(sys.modules.get("accelerate.state"), "GradientState", None)
    if kind is None or not (state := kind()).end_of_dataloader:
        return None
    return state.active_dataloader


def delay_end(outer: Any) -> Any:
    """Clears that mark and returns the loader, unless that is `outer`. The
    caller sets the mark again when the loop gets the batch."""
    if (loader := ending_loader()) is None or loader is outer:
        return None
    loader.end_of_dataloader = False
    return loader


class RoundTrip:
    """Recognizes that `prepare` loads the state which it has just read.

    That is meant to change nothing. Written to the servers, it would undo the
    steps that other workers took in between, and take a step of the job.
    """

    def __init__(self, steps: Any) -> None:
        self._steps = steps
        self._digest: list[Any] | None = None

    def after_save(self, state: Any) -> None:
        is_possible = "accelerate" in sys.modules and not self._steps.count
        self._digest = _digest(state) if is_possible else None

    def is_completed_by(self, state: Any) -> bool:
        digest = self._digest
        self._digest = None
        is_possible = bool(digest) and not self._steps.count
        return is_possible and digest == _digest(state)


class _Forwarding:
    optimizer: Any

    def __getattr__(self, name: str) -> Any:
        if name == "optimizer" or name.startswith("__"):
            raise AttributeError(name)
        return getattr(self.optimizer, name)

    def __enter__(self) -> _Forwarding:
        return self

    def __exit__(self, *error: Any) -> None:
        self.optimizer.__exit__(*error)

    def __repr__(self) -> str:
        return repr(self.optimizer)


def _digest(state: Any) -> list[Any]:
    """Compares by value, because `prepare` may move the tensors."""
    leaves, structure = tree_flatten(state)
    return [structure, *(_checksum(leaf) for leaf in leaves)]


def _checksum(leaf: Any) -> Any:
    if not isinstance(leaf, Tensor):
        return repr(leaf)
    flat = leaf.detach().to_dense().cpu().flatten().contiguous()
    return leaf.shape, zlib.crc32(flat.view(torch.uint8).numpy().data)
