"""Protects a deferred output from code that reads it without an operator.

`Deferred` overrides the methods that expose its memory. This module covers the
paths that call no method: `to_dlpack` waits for the values, and any other
request for the address raises an error until they have arrived. Where PyTorch
cannot forbid that request, the output has no memory until then, as a parameter
that FSDP has freed. `data_ptr<T>()` then raises, and `data_ptr()` is null.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor
from torch.utils import dlpack

from paramo.torch import private
from paramo.torch.tensor import transfer
from paramo.torch.tensor.deferred import wait_for
from paramo.torch.tensor.patching import once, replace_everywhere

_MESSAGE = (
    "the output of a Paramo table was read without a PyTorch operator before "
    "its rows had arrived. Pass defer=False to paramo.torch.distribute, or "
    "pass output.clone() to the code that reads it"
)


def unfilled(
    shapes: Sequence[tuple[int, ...]], dtype: torch.dtype, device: torch.device
) -> list[Tensor]:
    """Returns buffers that nothing can read before `allow`."""
    buffers = list(map(_empty(dtype, device).new_empty, shapes))
    # The profiler and other backends ask for addresses without reading values.
    is_known = device.type in ("cpu", "cuda") and not private.is_profiling()
    if is_known and private.FORBIDS_ACCESS:
        private.forbid_access(buffers, _MESSAGE)
    else:
        for buffer in buffers:
            buffer.untyped_storage().resize_(0)
    return buffers


def allow(buffers: Sequence[Tensor], streams: Sequence[Any]) -> None:
    """Lets buffers be filled. `streams` are those on which they were made."""
    private.forbid_access(buffers, None)
    storages = list(map(Tensor.untyped_storage, buffers))
    if 0 not in map(torch.UntypedStorage.nbytes, storages):
        return
    for stream in set(streams):
        with transfer.on_stream(stream):  # each has its own pool of memory
            for index, storage in enumerate(storages):
                if streams[index] == stream and not storage.nbytes():
                    storage.resize_(buffers[index].nbytes)
    with transfer.between(set(streams)):
        pass  # the stream that fills the memory waits for its last users


@functools.cache
def _empty(dtype: torch.dtype, device: torch.device) -> Tensor:
    """Its `new_empty` is faster than `torch.empty` with these options."""
    return torch.empty(0, dtype=dtype, device=device)


@once
def wrap_to_dlpack() -> None:
    """Also replaces the function in the modules that have imported it."""
    plain = vars(dlpack)["to_dlpack"]

    def to_dlpack(data: Tensor, *args: Any, **kwargs: Any) -> Any:
        wait_for([data])
        return plain(data, *args, **kwargs)

    to_dlpack.__doc__ = plain.__doc__
    replace_everywhere("to_dlpack", plain, to_dlpack)
