"""Protects a deferred output from code that reads it without an operator.

`Deferred` overrides the methods that expose its memory. This module covers the
paths that call no method: `to_dlpack` waits for the values, and any other
request for the address raises an error until they have arrived.
"""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor
from torch.utils import dlpack

from paramo.torch.tensor.deferred import wait_for

_MESSAGE = (
    "the output of a Paramo table was read without a PyTorch operator before "
    "its rows had arrived. Pass defer=False to paramo.torch.distribute, or "
    "pass output.clone() to the code that reads it"
)

# PyTorch 2.4 lacks these. Such code then reads the NaN in the buffer.
_forbid = getattr(torch._C, "_set_storage_data_ptr_access_error_msg", None)
_allow = getattr(torch._C, "_clear_storage_data_ptr_access_error_msg", None)


def forbid(buffer: Tensor) -> None:
    """Makes every access to the memory of `buffer` raise a RuntimeError.

    Other devices are left alone, because their allocators and backends may ask
    for the address without reading the values.
    """
    if torch._C._autograd._profiler_enabled():  # it records addresses
        allow(buffer)
    elif _forbid is not None and buffer.is_cpu:
        _forbid(buffer.untyped_storage()._cdata, _MESSAGE)


def allow(buffer: Tensor) -> None:
    """Undoes `forbid`, so that the buffer can be filled."""
    if _allow is not None:
        _allow(buffer.untyped_storage()._cdata)


def _to_dlpack(data: Tensor, *args: Any, **kwargs: Any) -> Any:
    wait_for([data])
    return torch._C._to_dlpack(data, *args, **kwargs)


_to_dlpack.__doc__ = torch._C._to_dlpack.__doc__
vars(dlpack)["to_dlpack"] = vars(torch)["to_dlpack"] = _to_dlpack
