"""Stores what modules add to their state dicts with `get_extra_state`.

Each state is a tensor of bytes under its key in the model's state dict, so it
travels with the dense values of every placement.
"""

from __future__ import annotations

import io
import pickle
from collections.abc import Mapping

import torch
from torch import Tensor, nn

from paramo.torch.messages import invalid

_KEY = "_extra_state"


class ExtraState:
    """Attributes:
    modules: those of a model that have an extra state, by its key.
    """

    def __init__(self, model: nn.Module, paths: Mapping[str, str]) -> None:
        """`paths` is the result of `selection.plain_names`."""
        self.modules = {
            f"{paths[path]}.{_KEY}".lstrip("."): module
            for path, module in model.named_modules()
            if type(module).get_extra_state is not nn.Module.get_extra_state
            if not isinstance(module, torch.jit.ScriptModule)
        }

    def save(self) -> dict[str, Tensor]:
        modules = self.modules.items()
        return {key: pack(key, x.get_extra_state()) for key, x in modules}

    def load(self, values: Mapping[str, Tensor]) -> None:
        """Ignores other keys. A module without a stored state keeps its own.
        Tensors are on the CPU, as after a load with that `map_location`."""
        for key in self.modules.keys() & values.keys():
            self.modules[key].set_extra_state(_unpack(values[key]))


def is_key(name: str) -> bool:
    return name.rpartition(".")[2] == _KEY


def pack(key: str, state: object) -> Tensor:
    """Raises InvalidArgument for a state whose load would have to run code."""
    try:
        torch.save(state, stream := io.BytesIO())
        data = bytearray(stream.getbuffer())
        _unpack(packed := torch.frombuffer(data, dtype=torch.uint8))
    except (pickle.PickleError, AttributeError, TypeError) as error:
        raise invalid(
            f"{key} cannot be stored with the model",
            "return only tensors, numbers, strings, lists and dicts from "
            "get_extra_state, or call torch.serialization.add_safe_globals",
        ) from error
    return packed


def _unpack(packed: Tensor) -> object:
    stream = io.BytesIO(packed.cpu().numpy().tobytes())
    return torch.load(stream, map_location="cpu", weights_only=True)
