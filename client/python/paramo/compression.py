"""Compressed all-reduce. For pushes, see `compress` in `Cluster.dense`."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from paramo import _core
from paramo.group import _BF16, Group, _invalid, _unsigned, _writable
from paramo.model_state import assign, to_numpy


class CompressedAllReduce:
    """Averages a fixed list of gradients over a group, with fewer bytes.

    Args:
        group: all its ranks make the same calls.
        method: "powersgd:RANK", "f16", "bf16" or "none".
        shapes: of the gradients. PowerSGD treats each as a matrix of shape[0]
            rows, and sends vectors and small matrices exactly.

    Raises:
        InvalidArgument: the method is unknown, or only works on pushes.
    """

    def __init__(
        self, group: Group, method: str, shapes: Iterable[Sequence[int]]
    ) -> None:
        self._group = group
        self._shapes = [
            tuple(_unsigned(n, "a dimension") for n in shape)
            for shape in shapes
        ]
        if not self._shapes:
            raise _invalid("shapes is empty")
        self._core = _core.CompressedAllReduce(str(method), self._shapes)

    def average(self, gradients: Iterable[Any], step: int) -> None:
        """Replaces the gradients with their mean, the same on all ranks.

        Args:
            gradients: float32, float16 or bfloat16 NumPy arrays or CPU
                tensors, in `shapes`. With "f16", a mean beyond 65,504 becomes
                infinite, so that a `GradScaler` sees the overflow.
            step: identifies the step across `Group.reform`. Continue at the
                step that it returns; the residuals then count each step once.

        Raises:
            InvalidArgument: a gradient has another shape or type. Other errors
                are those of `Group.all_reduce`, and change no gradient.
        """
        gradients = list(gradients)
        views = [_writable(gradient) for gradient in gradients]
        if [view.shape for view in views] != self._shapes or any(
            view.dtype not in ("f4", "f2", _BF16) for view in views
        ):
            raise _invalid(
                f"expected float32 or 16-bit gradients of {self._shapes}"
            )
        flat = np.concatenate(
            [to_numpy(gradient).ravel() for gradient in gradients], dtype="f4"
        )
        flat /= self._group.size
        with self._group._use():
            self._group._core.sum_compressed(
                self._core, flat, _unsigned(step, "step", bits=64)
            )
        for gradient, view in zip(gradients, views, strict=True):
            target = gradient if view.dtype == _BF16 else view
            assign(target, flat[: view.size].reshape(view.shape))
            flat = flat[view.size :]

    def state(self, step: int) -> NDArray[np.float32]:
        """Returns this rank's state before `step`, for a checkpoint.

        For PowerSGD, that is the flattened residuals and then the right
        factors. The other methods have an empty state.
        """
        with self._group._lock:
            return self._view(step).copy()

    def load_state(self, state: Any, step: int) -> None:
        """Restores the result of `state(step)`.

        Raises:
            InvalidArgument: the state has another size or is not finite.
        """
        values = np.asarray(state, np.float32)
        with self._group._lock:
            view = self._view(step)
            if values.shape != view.shape or not np.isfinite(values).all():
                raise _invalid(f"the state must be {view.size} finite values")
            view[:] = values

    def _view(self, step: int) -> NDArray[np.float32]:
        memory = self._core.state_at(_unsigned(step, "step", bits=64))
        return np.frombuffer(memory, np.float32)
