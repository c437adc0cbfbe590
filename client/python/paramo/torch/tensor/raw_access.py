"""Protects a deferred output from code that reads it without an operator.

`Deferred` overrides the methods that expose its memory. This module covers the
paths that call no method: `to_dlpack` waits for the values, and any other
request for the address raises an error until they have arrived.
"""

from __future__ import annotations

import functools
import sys
from types import ModuleType
from typing import Any

import torch
from torch import Tensor
from torch.utils import dlpack

from paramo.torch import private
from paramo.torch.tensor.deferred import wait_for

_MESSAGE = (
    "the output of a Paramo table was read without a PyTorch operator before "
    "its rows had arrived. Pass defer=False to paramo.torch.distribute, or "
    "pass output.clone() to the code that reads it"
)


def forbid(buffer: Tensor) -> None:
    """Makes every access to the memory of `buffer` raise a RuntimeError.

    Other devices are left alone, because their allocators and backends may ask
    for the address without reading the values. There, and if PyTorch cannot
    forbid access, such code reads the NaN in the buffer.
    """
    if private.is_profiling():  # the profiler records addresses
        allow(buffer)
    elif buffer.is_cpu:
        private.forbid_access(buffer, _MESSAGE)


def unfilled(
    shape: tuple[int, ...], dtype: torch.dtype, like: Tensor
) -> Tensor:
    """Returns a buffer on the device of `like`, which is forbidden or NaN."""
    if like.is_cpu and private.FORBIDS_ACCESS and not private.is_profiling():
        buffer = _empty(dtype).new_empty(shape)
        private.forbid_access(buffer, _MESSAGE)
        return buffer
    return torch.full(shape, torch.nan, dtype=dtype, device=like.device)


def allow(buffer: Tensor) -> None:
    """Undoes `forbid`, so that the buffer can be filled."""
    private.forbid_access(buffer, None)


@functools.cache
def _empty(dtype: torch.dtype) -> Tensor:
    """Its `new_empty` is faster than `torch.empty` with these options."""
    return torch.empty(0, dtype=dtype, device="cpu")


@functools.cache
def wrap_to_dlpack() -> None:
    """Also replaces the function in the modules that have imported it."""
    plain = vars(dlpack)["to_dlpack"]

    def to_dlpack(data: Tensor, *args: Any, **kwargs: Any) -> Any:
        wait_for([data])
        return plain(data, *args, **kwargs)

    to_dlpack.__doc__ = plain.__doc__
    for module in list(sys.modules.values()):
        if issubclass(type(module), ModuleType):
            # `vars` would run a module that is imported lazily.
            names = ModuleType.__getattribute__(module, "__dict__")
            if names.get("to_dlpack") is plain:
                names["to_dlpack"] = to_dlpack
