"""Whole tensors: the dense part of a model."""

from __future__ import annotations

from html import escape
from typing import Any, Mapping

import numpy as np

from paramo.arrays import Context, Rows, out_of, rows_of
from paramo.connection import Ack, Connection
from paramo.futures import Future
from paramo.row_state import State, StateLayout, with_lr_scale


class Dense:
    """Named float32 tensors, pulled and pushed together in one request per
    server; made by `Cluster.dense`.

    >>> import paramo, numpy as np
    >>> cluster = getfixture("cluster")
    >>> d = cluster.dense("mlp", {"w": np.ones((2, 3)), "b": np.zeros(3)},
    ...                   rule=paramo.SGD(lr=1))
    >>> _ = d.push({"b": np.full(3, 0.5, np.float32)})
    >>> d.pull()["b"]
    array([-0.5, -0.5, -0.5], dtype=float32)
    """

    def __init__(self, cluster: Connection, name: str,
                 tensors: dict[str, Any],
                 compressors: dict[str, Any] | None = None) -> None:
        self._cluster = cluster
        self.name = name
        self._tensors = tensors
        self._compressors = compressors or {}
        self.shapes: dict[str, tuple[int, ...]] = {
            key: tuple(core.info["shape"]) for key, core in tensors.items()}

    def pull(self, out: Mapping[str, Any] | None = None, *,
             deadline: float | None = None,
             codec: str = "") -> dict[str, Rows]:
        """All tensors, float32 in their shapes; into those of `out` if given.

        Raises:
            InvalidArgument: an array of `out` cannot be written in place.
            DeadlineExceeded: with what it was waiting for.
        """
        parts, arrays = self._pull_parts(out)
        self._cluster._pull(parts, deadline, codec=codec)
        return arrays

    def push(self, grads: Mapping[str, Any], *, lr_scale: float = 1.0,
             deadline: float | None = None, codec: str = "") -> Ack:
        """Applies gradients, float32 in their tensors' shapes; tensors that
        are not named stay as they are. `lr_scale`: as for `Table.push`."""
        return self._cluster._push(self._push_parts(grads, lr_scale), deadline,
                                   codec=codec)

    def pull_async(self, out: Mapping[str, Any] | None = None, *,
                   deadline: float | None = None,
                   codec: str = "") -> Future[dict[str, Rows]]:
        parts, arrays = self._pull_parts(out)
        return self._cluster._pull_async(parts, arrays, deadline, codec=codec)

    def push_async(self, grads: Mapping[str, Any], *, lr_scale: float = 1.0,
                   deadline: float | None = None,
                   codec: str = "") -> Future[Ack]:
        return self._cluster._push_async(self._push_parts(grads, lr_scale),
                                         deadline, codec=codec)

    def assign(self, values: Mapping[str, Any],
               state: Mapping[str, Mapping[str, Any]] | None = None, *,
               deadline: float | None = None) -> Ack:
        """Overwrites the named tensors; effects and errors as `Table.assign`.

        Args:
            values: float32 arrays in their tensors' shapes.
            state: for any of these tensors, its state as `read` returns it;
                "step" may be a single number.
        """
        state = state or {}
        for key in state:
            if key not in values:
                raise self._context("assign", key).invalid(
                    f"state is given for {key!r}, but no value",
                    "assign a tensor's value along with its state")
        parts = []
        for key, value in values.items():
            core = self._known(key, "assign")
            array = rows_of(value, key, self.shapes[key],
                            self._context("assign", key))
            packed = StateLayout(core.info, None).pack(state.get(key))
            parts.append((core, None, array, packed))
        if self._cluster._has_joined():
            self.pull(deadline=deadline)  # waits for earlier steps
        return self._cluster._edit(parts, deadline)

    def read(self, *, deadline: float | None = None) -> tuple[
            dict[str, Rows], dict[str, State]]:
        """Returns exact values and optimizer state, both by tensor name.

        A state is as `RowBatch.state`, with slots in the tensor's shape.
        Counters and row-wise slots have one entry per block of the tensor.
        Errors: as for `pull`.
        """
        parts, values = self._pull_parts(None)
        layouts = [StateLayout(part[0].info, None) for part in parts]
        parts = [(*part, layout.buffers())
                 for part, layout in zip(parts, layouts)]
        self._cluster._pull(parts, deadline)
        return values, {key: layout.unpack(part[3])
                        for key, layout, part in zip(values, layouts, parts)}

    def residuals(self) -> dict[str, Rows]:
        """Returns what compressed pushes have left out so far, by tensor.

        The arrays are float32 copies in their tensors' shapes. Without
        `compress`, the result is empty.
        """
        return {key: np.frombuffer(compressor.residual(),
                                   np.float32).reshape(self.shapes[key])
                for key, compressor in self._compressors.items()}

    def set_residuals(self, residuals: Mapping[str, Any]) -> None:
        """Restores the result of `residuals`, while no push is in flight.

        Raises:
            InvalidArgument: a tensor is unknown or not compressed, or its
                residual has another shape or is not finite.
        """
        for key, value in residuals.items():
            context = self._context("set the residual of", key)
            if key not in self._compressors:
                raise context.invalid(f"{key!r} is not a compressed tensor",
                                      "pass compress= to Cluster.dense")
            self._compressors[key].set_residual(
                rows_of(value, key, self.shapes[key], context))

    def __repr__(self) -> str:
        shapes = ", ".join(f"{key}{list(shape)}"
                           for key, shape in self.shapes.items())
        return f"<paramo.Dense {self.name!r}: {shapes}>"

    def _repr_html_(self) -> str:
        return f"<code>{escape(repr(self))}</code>"

    def _context(self, verb: str, key: str) -> Context:
        return Context(verb, f"{self.name}.{key}")

    def _known(self, key: str, verb: str) -> Any:
        if key not in self._tensors:
            raise self._context(verb, key).invalid(
                f"there is no tensor {key!r} in {self.name!r}",
                f"use one of {', '.join(self._tensors)}")
        return self._tensors[key]

    def _pull_parts(self, out: Mapping[str, Any] | None) -> tuple[
            list[Any], dict[str, Rows]]:
        parts, arrays = [], {}
        for key in self._tensors if out is None else out:
            core = self._known(key, "pull")
            if out is None:
                arrays[key] = array = np.empty(self.shapes[key], np.float32)
            else:
                arrays[key] = out[key]
                array = out_of(out[key], self.shapes[key],
                               self._context("pull", key))
            parts.append((core, None, array))
        return parts, arrays

    def _push_parts(self, grads: Mapping[str, Any],
                    lr_scale: float = 1.0) -> list[Any]:
        parts: list[Any] = []
        for key, grad in grads.items():
            part = (self._known(key, "push"), None, rows_of(
                grad, key, self.shapes[key], self._context("push", key)))
            if key in self._compressors:
                parts.append((*part, {"lr_scale": float(lr_scale),
                                      "compressor": self._compressors[key]}))
            else:
                parts.append(with_lr_scale(part, lr_scale))
        return parts
