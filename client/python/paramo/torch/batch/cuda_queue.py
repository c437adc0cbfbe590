"""Lets Paramo's CUDA module run its kernels on PyTorch's streams."""

from __future__ import annotations

import functools
from typing import Any

import torch
from torch import Tensor

from paramo import _core
from paramo.torch.messages import say

# The address, the shape and the strides of a tensor.
View = tuple[int, tuple[int, ...], tuple[int, ...]]


@functools.cache
def has_kernels(device: torch.device) -> bool:
    """Says once why an NVIDIA GPU cannot run them."""
    if device.type != "cuda" or torch.version.hip:
        return False
    try:
        with torch.cuda.device(device):
            queue_of(torch.cuda.current_stream(device))
    except RuntimeError as error:
        say(f"tables on {device} use slower operators of PyTorch: {error}")
        return False
    return True


@functools.cache
def queue_of(stream: Any) -> _core.CudaQueue:
    """Use the result only while the stream and its device are current."""
    device = stream.device
    allocate = functools.partial(torch.empty, dtype=torch.uint8, device=device)
    return _core.CudaQueue(
        "paramo_cuda", device.index, stream.cuda_stream, allocate
    )


def with_memory(tensor: Tensor, dtype: torch.dtype) -> Tensor:
    """Returns a tensor of this type whose address a kernel can read."""
    if type(tensor) is Tensor and tensor.dtype is dtype and tensor.data_ptr():
        return tensor
    plain = torch.empty(tensor.shape, dtype=dtype, device=tensor.device)
    return plain.copy_(tensor.detach())


def view_of(tensor: Tensor) -> View:
    return tensor.data_ptr(), tensor.shape, tensor.stride()
