"""Protects a deferred output from code that reads it without an operator.

`Deferred` overrides the methods that expose its memory. This module covers the
paths that call no method: `to_dlpack` waits for the values, and any other
request for the address raises an error until they have arrived.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Sequence
from types import ModuleType
from typing import Any

import torch
from torch import Tensor
from torch.utils import dlpack

from paramo.torch import private
from paramo.torch.tensor.deferred import wait_for
from paramo.torch.tensor.patching import once

_MESSAGE = (
    "the output of a Paramo table was read without a PyTorch operator before "
    "its rows had arrived. Pass defer=False to paramo.torch.distribute, or "
    "pass output.clone() to the code that reads it"
)


def can_forbid(device: torch.device) -> bool:
    """Other devices are left alone, because their allocators and backends may
    ask for the address without reading the values. So does the profiler."""
    return (
        device.type == "cpu"
        and private.FORBIDS_ACCESS
        and not private.is_profiling()
    )


def forbidden(
    shapes: Sequence[tuple[int, ...]], dtype: torch.dtype
) -> list[Tensor]:
    """Returns CPU buffers whose every access raises a RuntimeError."""
    buffers = list(map(_empty(dtype).new_empty, shapes))
    private.forbid_access(buffers, _MESSAGE)
    return buffers


def unfilled(
    shape: tuple[int, ...], dtype: torch.dtype, device: torch.device
) -> Tensor:
    """Returns a buffer that is forbidden or NaN."""
    if can_forbid(device):
        return forbidden([shape], dtype)[0]
    return torch.full(shape, torch.nan, dtype=dtype, device=device)


def allow(buffers: Sequence[Tensor]) -> None:
    """Lets forbidden buffers be filled."""
    private.forbid_access(buffers, None)


@functools.cache
def _empty(dtype: torch.dtype) -> Tensor:
    """Its `new_empty` is faster than `torch.empty` with these options."""
    return torch.empty(0, dtype=dtype, device="cpu")


@once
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
