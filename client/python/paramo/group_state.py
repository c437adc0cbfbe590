"""What a group copies from its most advanced member in each generation."""

from __future__ import annotations

import copy
import io
import pickle
import sys
import warnings
from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from paramo.errors import InvalidArgument
from paramo.instances import instances_of
from paramo.model_state import ModelState

# Arrays of these types are broadcast with their type, and others as bytes.
_TYPED = ("float32", "float64", "int32", "int64", "uint8")


class GroupState:
    """Arrays and modules, and objects such as optimizers that have a
    `state_dict`. The arguments are those of `Cluster.group`."""

    def __init__(self, state: Any, kinds: Mapping[str, str] | None) -> None:
        if isinstance(state, Mapping):
            parts = {str(key): state[key] for key in sorted(state, key=str)}
        else:
            single = (hasattr(state, "shape") or hasattr(state, "state_dict")
                      or not hasattr(state, "__iter__"))
            state = [state] if single else list(state)
            parts = {str(index): part for index, part in enumerate(state)}
        self._objects = {name: part for name, part in parts.items()
                         if hasattr(part, "load_state_dict")
                         and not hasattr(part, "named_buffers")}
        if self._objects:  # an empty list keeps the other parts' names
            rest: dict[str, Any] = {
                name: [] if name in self._objects else part
                for name, part in parts.items()}
            state = rest if isinstance(state, Mapping) else list(rest.values())
            _decode(self._encode())  # fails here, not when a member joins
        self._model = ModelState(state, kinds)
        self._warned = False

    @property
    def empty(self) -> bool:
        return not self._model.entries and not self._objects

    def signature(self) -> str:
        return self._model.signature() + "".join(
            f"{name}: {type(part).__name__}\n"
            for name, part in self._objects.items())

    def transfer(self, broadcast: Callable[[NDArray[Any]], NDArray[Any]],
                 is_source: bool) -> Callable[[], None]:
        """Broadcasts the state, and returns the function that loads it."""
        data = rest = self._model.read_bytes()
        for entry in self._model.entries:
            part, rest = np.split(rest, [entry.size * entry.itemsize])
            broadcast(part.view(entry.dtype) if entry.dtype in _TYPED else part)
        saved = []
        if self._objects:
            own = self._encode() if is_source else np.empty(0, np.uint8)
            [size] = broadcast(np.array([own.size], np.int64))
            received = broadcast(own if is_source else np.empty(size, np.uint8))
            saved = [] if is_source else _decode(received)

        def load() -> None:
            if not is_source:
                self._model.load_bytes(data)
                for part, one in zip(self._objects.values(), saved,
                                     strict=True):
                    part.load_state_dict(one)
        return load

    def warn_of_omitted_optimizer(self) -> None:
        """Warns once if the parameters have moments that are not shared."""
        torch = sys.modules.get("torch")
        if torch is None or self._objects or self._warned:
            return
        shared = {tensor.data_ptr() for tensor in self._model.tensors().values()
                  if torch.is_tensor(tensor)}
        # Nothing leads from a parameter to its optimizer.
        for found in instances_of(torch.optim.Optimizer) if shared else ():
            if any(torch.is_tensor(value) and not value.is_sparse
                   and value.data_ptr() not in shared
                   for key, moments in list(getattr(found, "state", {}).items())
                   if torch.is_tensor(key) and key.data_ptr() in shared
                   for value in list(moments.values())):
                self._warned = True
                warnings.warn(
                    f"the group's state lacks the moments of "
                    f"{type(found).__name__}, so a joiner's weights drift "
                    "away; pass state=[model, optimizer], or use "
                    "paramo.torch.replicate", RuntimeWarning, stacklevel=3)
                return

    def _encode(self) -> NDArray[np.uint8]:
        import torch
        file = io.BytesIO()
        torch.save([_plain(part.state_dict())
                    for part in self._objects.values()], file)
        return np.frombuffer(file.getbuffer(), np.uint8)


def _plain(value: Any) -> Any:
    """Replaces NumPy scalars, such as a learning rate from `np.cos`."""
    if isinstance(value, dict):
        value = copy.copy(value)
        for key in value:
            value[key] = _plain(value[key])
    elif type(value) in (list, tuple):
        return type(value)(map(_plain, value))
    return value.item() if isinstance(value, np.generic) else value


def _decode(data: NDArray[np.uint8]) -> list[Any]:
    import torch
    try:  # `weights_only` keeps a peer from running code here
        return list(torch.load(io.BytesIO(data.data), map_location="cpu",
                               weights_only=True))
    except pickle.UnpicklingError as error:
        raise InvalidArgument(
            "a state_dict in `state` holds more than tensors, numbers, "
            "strings and containers", action="collective",
            hint="see docs/strategies/collectives.md") from error
