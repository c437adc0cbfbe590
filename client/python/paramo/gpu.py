"""Arrays of an NVIDIA GPU (torch, CuPy, ...), staged through pinned memory.

The C++ client works on memory of the host. What arrives from a GPU is copied
to memory that the GPU reaches by itself, and rows that are pulled into a GPU's
array go the same way back. Copies wait for what the caller's stream has begun
to do with the array, and are over when the call is.
"""

from __future__ import annotations

import contextlib
import functools
import sys
from typing import TYPE_CHECKING, Any, Callable, Iterable

import numpy as np
import numpy.typing as npt

from paramo import _core

if TYPE_CHECKING:
    from paramo.arrays import Context, Rows

_KINDS = (2, 13)  # of DLPack: kDLCUDA, kDLCUDAManaged


def holds(value: Any) -> bool:
    """Whether this is an array of a GPU that can be staged."""
    try:
        return int(value.__dlpack_device__()[0]) in _KINDS
    except (AttributeError, BufferError, TypeError):
        # An array of JAX is traced, on several devices, or deleted.
        return False


def fetch(value: Any, name: str, context: Context) -> npt.NDArray[Any]:
    """The array's elements, in pinned memory of the host."""
    array = _open(value, name, context)
    try:
        dtype = np.dtype(array.type)
    except TypeError:
        raise context.invalid(f"{name} has type {array.type}, which NumPy "
                              "does not have", f"{name}.float()") from None
    try:
        pinned: Any = array.fetch()
    except RuntimeError as error:
        raise _failed(name, error, context) from error
    return np.ndarray(array.shape, dtype, buffer=pinned)


class Staged(np.ndarray[Any, np.dtype[np.float32]]):
    """Memory for rows that belong into an array that the client cannot write
    to, such as a GPU's."""

    deliver: Callable[[], None]


def staged(rows: Rows, deliver: Callable[[], None]) -> Rows:
    """Returns `rows`, marked so that a pull into them ends with `deliver`."""
    marked = rows.view(Staged)
    marked.deliver = deliver
    return marked


def stage(value: Any, name: str, context: Context) -> Rows:
    """Memory to pull into; `deliver` takes it to `value`."""
    if not _is_writable(value):
        raise context.invalid(
            f"{name} is an array of a GPU that is immutable or read-only",
            "pass a NumPy array, or an array of PyTorch or CuPy")
    array = _open(value, name, context)
    if array.type != "float32":
        raise context.invalid(
            f"{name} has type {array.type}; float32 is needed",
            f"{name}=torch.empty({array.shape}, device=...)")
    try:
        pinned: Any = array.pin()
    except RuntimeError as error:
        raise _failed(name, error, context) from error
    return staged(np.ndarray(array.shape, np.float32, buffer=pinned),
                  functools.partial(array.store, pinned))


def deliver(parts: Iterable[tuple[Any, ...]]) -> None:
    """Takes the staged rows of a pull to the caller's arrays."""
    for _, _, rows, *_ in parts:
        if type(rows) is Staged:
            rows.deliver()


def _is_writable(value: Any) -> bool:
    """Whether the array declares that it may be changed.

    DLPack exports immutable arrays like any others. The CUDA array interface
    has a read-only flag, which JAX sets.
    """
    torch = sys.modules.get("torch")
    if torch and isinstance(value, torch.Tensor):
        return True  # its interface raises for tensors that `_open` explains
    interface = getattr(value, "__cuda_array_interface__", None)
    return interface is not None and not interface["data"][1]


def _open(value: Any, name: str, context: Context) -> Any:
    try:
        stream = _core.gpu_stream(int(value.__dlpack_device__()[1]))
        # PyTorch exports only tensors of the current device.
        torch = sys.modules.get("torch")
        with (torch.cuda.device(value.device)
              if torch and isinstance(value, torch.Tensor)
              else contextlib.nullcontext()):
            array = _core.GpuArray(value.__dlpack__(stream=stream))
    except (BufferError, RuntimeError, TypeError) as error:
        raise _failed(name, error, context) from error
    if not array.contiguous:
        raise context.invalid(f"{name} is not contiguous on its GPU",
                              f"{name}.contiguous()")
    return array


def _failed(name: str, error: Exception, context: Context) -> Exception:
    return context.invalid(f"{name} is an array of a GPU: {error}",
                           f"{name}.detach() if it needs a gradient; "
                           f"{name}.cpu() goes without the GPU")
