"""Keeps what a run knows of one dense tensor as it was at the last step."""

from __future__ import annotations

from contextlib import ExitStack
from typing import Any

import torch
from torch import Tensor, nn

from paramo.torch import private
from paramo.torch.tensor import samples, sharded

Place = tuple[Any, str]  # a module's dict of parameters or buffers, and a key


class Tracked:
    """Stands for one parameter or buffer of the stored model.

    A cast or an assignment replaces a tensor or its memory, and does not write
    to that memory. A reference therefore keeps the trained values from them.
    Only a write in place needs a copy.

    Attributes:
        places: where a save reads the tensor, by name. A tied parameter has
            several.
        is_bound: a placement refers to this very parameter, and not to its
            name.
        memory: the tensor's memory at the last step, or None if it has no
            plain values.
        copy, sample: the values of the last step, or a few of them.
        loaded: the values of a later load.
    """

    def __init__(
        self, tensor: Tensor, places: dict[str, Place], is_bound: bool
    ) -> None:
        self.name = next(iter(places))
        self.places = places
        self.tensor = tensor
        self.is_parameter = isinstance(tensor, nn.Parameter)
        self.is_bound = is_bound and self.is_parameter
        self.memory: Tensor | None = None
        self.version = 0
        self.copy: Tensor | None = None
        self.sample: Tensor | None = None
        self.loaded: Tensor | None = None
        self.follow()

    def follow(self) -> None:
        """Takes the present tensor and its memory as the trained ones."""
        self.tensor = self.current()
        if has_values(self.tensor):
            self.memory = self.tensor.data
            self.version = private.version(self.tensor)

    def current(self) -> Tensor:
        """Returns the tensor that a save would read."""
        held, key = self.places[self.name]
        if self.is_bound or key not in held or held[key] is None:
            return self.tensor
        tensor: Tensor = held[key]
        is_gathered = sharded.is_sharded(self.tensor)  # by FSDP, for a pass
        is_gathered &= not sharded.is_sharded(tensor)
        return self.tensor if is_gathered else tensor

    def is_touched(self) -> bool:
        """Misses a write in place through `data`, but reads no values."""
        tensor = self.current()
        if not self.is_trained_memory(tensor):
            return True
        return tensor is self.tensor and private.version(tensor) != self.version

    def is_trained_memory(self, tensor: Any) -> bool:
        memory = self.memory
        return (
            memory is not None
            and has_values(tensor)
            and (tensor.shape, tensor.dtype) == (memory.shape, memory.dtype)
            and tensor.stride() == memory.stride()
            and address(tensor) == address(memory)
        )

    def differs(self, values: Tensor, earlier: Tensor | None) -> bool:
        """Compares exactly if there are `earlier` values, else by a sample."""
        if earlier is not None:
            return not are_equal(values, earlier)
        if self.sample is not None:
            return not are_equal(samples.take(values), self.sample)
        return False

    def show(self, values: Tensor, undo: ExitStack) -> None:
        """Lets a save read `values` until `undo` closes."""
        shown = self.tensor
        if self.is_bound and has_values(shown):
            undo.callback(setattr, shown, "data", shown.data)
            shown.data = values
        elif self.is_parameter:  # a new type of `data` would drop DDP's hooks
            shown = nn.Parameter(values, shown.requires_grad)
        else:
            shown = values
        for held, key in self.places.values():
            if key in held:
                undo.callback(held.__setitem__, key, held[key])
            else:
                undo.callback(held.__delitem__, key)
            held[key] = shown

    def converted(self, values: Tensor) -> Tensor:
        """Returns a copy of `values` with the stored type and device."""
        assert self.memory is not None
        with torch.inference_mode(False):
            own = self.memory
            return values.detach().to(own.device, own.dtype, copy=True)


def has_values(tensor: Any) -> bool:
    if sharded.is_sharded(tensor):
        return not tensor.is_meta
    if type(tensor) not in (Tensor, nn.Parameter):
        return False
    is_special = tensor.is_meta or tensor.is_quantized or tensor.is_nested
    return tensor.layout == torch.strided and not is_special


def address(tensor: Tensor) -> int:
    return private.local_shard(tensor).data_ptr()


def are_equal(first: Tensor, second: Tensor) -> bool:
    """A NaN equals itself."""
    if first.shape != second.shape:
        return False
    first = private.local_shard(first.detach())
    second = private.local_shard(second.detach()).to(first)
    if first.equal(second):
        return True
    has_nan = first.is_floating_point() and bool(first.isnan().any())
    return has_nan and (
        samples.exact_checksum(first) == samples.exact_checksum(second)
    )
