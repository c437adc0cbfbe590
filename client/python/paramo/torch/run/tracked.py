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
        places: where a save reads the tensor, under each of its tied names.
        is_bound: a placement refers to this very parameter, not to its name.
        memory: that of the last step, or None if it has no plain values.
        copy, sample: the values of the last step, or a few of them.
    """

    def __init__(
        self, tensor: Tensor, places: dict[str, Place], is_bound: bool
    ) -> None:
        self.name = next(iter(places))
        self.places = places
        self.tensor = tensor
        self.is_parameter = isinstance(tensor, nn.Parameter)
        self.is_bound = is_bound and self.is_parameter
        self.memory: Any = None
        self.version = 0
        self.copy: Any = None
        self.sample: Tensor | None = None
        self.follow()

    def follow(self) -> None:
        """Takes the present tensor and its memory as the trained ones."""
        tensor = self.tensor = self.current()
        self.version = private.version(tensor) if has_values(tensor) else 0
        held, key = self.places[self.name]
        if self.is_bound and key in held and type(held[key]) is nn.Parameter:
            if has_values(held[key]) and _form(held[key]) == _form(tensor):
                tensor = held[key]  # the program may have replaced it
        if has_values(tensor):
            self.memory = tensor.data
            if self.copy is not None and _form(self.copy) != _form(tensor):
                self.copy = None

    def current(self) -> Tensor:
        """Returns the tensor that a save would read."""
        held, key = self.places[self.name]
        if self.is_bound or key not in held or held[key] is None:
            return self.tensor
        tensor: Tensor = held[key]
        is_sharded = self.is_parameter and sharded.is_sharded(self.tensor)
        is_gathered = is_sharded and not sharded.is_sharded(tensor)  # by FSDP
        return self.tensor if is_gathered else tensor

    def is_read(self, tensor: Tensor) -> bool:
        """Returns whether a save reads this tensor under all names, and may
        store it as it is."""
        is_held = sharded.is_sharded(tensor) or all(
            key in held and held[key] is tensor
            for held, key in self.places.values()
        )
        is_current = is_held and tensor is self.current() and has_values(tensor)
        return is_current and _form(tensor)[:2] == _form(self.memory)[:2]

    def is_touched(self) -> bool:
        """Misses a write in place through `data`, but reads no values."""
        if self.memory is None:
            return False
        is_written = private.version(self.tensor) != self.version
        return is_written or not share_memory(self.current(), self.memory)

    def differs(self, values: Tensor, earlier: Tensor | None) -> bool:
        """Compares exactly if there are `earlier` values, else by a sample."""
        if earlier is None and self.sample is not None and has_values(values):
            return not are_equal(samples.take(values), self.sample)
        is_known = earlier is not None and has_values(values)
        return is_known and not are_equal(values, earlier)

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
        with torch.inference_mode(False):
            own = self.memory
            return values.detach().to(own.device, own.dtype, copy=True)


def has_values(tensor: Any) -> bool:
    if type(tensor) not in (Tensor, nn.Parameter):
        return sharded.is_sharded(tensor) and not tensor.is_meta
    is_special = tensor.is_meta or tensor.is_quantized or tensor.is_nested
    if is_special or tensor.layout != torch.strided:
        return False
    # FSDP frees the memory of a parameter, and leaves its shape.
    return bool(tensor.untyped_storage().nbytes() or not tensor.numel())


def share_memory(first: Any, second: Any) -> bool:
    return (
        has_values(first)
        and has_values(second)
        and (_form(first), first.stride()) == (_form(second), second.stride())
        and address(first) == address(second)
    )


def address(tensor: Tensor) -> int:
    return private.local_shard(tensor).data_ptr()


def are_equal(first: Tensor, second: Any) -> bool:
    """A NaN equals itself."""
    if first.shape != second.shape:
        return False
    first = private.local_shard(first.detach())
    second = private.local_shard(second.detach()).to(first)
    checksum = samples.exact_checksum
    return first.equal(second) or checksum(first) == checksum(second)


def _form(tensor: Tensor) -> tuple[object, ...]:
    return tensor.shape, tensor.dtype, tensor.device
