"""Arrays on their way to the C++ client, which borrows their memory.

Nothing is copied that need not be: contiguous and aligned arrays of uint64,
int64 or float32 pass as they are. Others are copied. Arrays of a GPU are copied
to pinned memory (gpu.py).
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable, Collection, Set
from typing import Any

import numpy as np
import numpy.typing as npt

from paramo import gpu
from paramo.errors import InvalidArgument, SchemaMismatch

Keys = npt.NDArray[np.uint64]
Rows = npt.NDArray[np.float32]

_UINT64 = np.dtype(np.uint64)
_INT64 = np.dtype(np.int64)
_FLOAT32 = np.dtype(np.float32)

# Objects that are mistaken for arrays, by the name of a class or base class:
# what each one is, and what to do.
_TRACED = ("is being traced, and has no values yet",
           "pull and push outside of jax.jit, jax.grad and tf.function")
_NESTED = ("is a mapping; an array is needed",
           'flatten nested parameters to one level: {"layer/kernel": array}')
_NOT_ARRAYS = {
    "Tracer": _TRACED,
    "SymbolicTensor": _TRACED,
    "KerasTensor": _TRACED,
    "dict": _NESTED,
    "Mapping": _NESTED,
    "IndexedSlices": (
        "is an IndexedSlices, which holds only some rows",
        "tf.convert_to_tensor(grad); or, if its indices are the table's keys, "
        "table.push(grad.indices, grad.values)"),
}


class Context:
    """What an error says of the call: "push" of a table."""

    __slots__ = ("verb", "table")

    def __init__(self, verb: str, table: str) -> None:
        self.verb = verb
        self.table = table

    def invalid(self, message: str, hint: str) -> InvalidArgument:
        return self._error(InvalidArgument, message, hint)

    def mismatch(self, message: str, hint: str) -> SchemaMismatch:
        error = self._error(SchemaMismatch, message, hint)
        assert isinstance(error, SchemaMismatch)
        return error

    def _error(self, kind: type[InvalidArgument], message: str,
               hint: str) -> InvalidArgument:
        return kind(message, action=f"{self.verb} of table {self.table}",
                    table=self.table, hint=hint,
                    applied="no" if self.verb in ("push", "assign", "delete")
                    else None)


def array_of(value: Any, name: str, context: Context) -> npt.NDArray[Any]:
    """`value` as an array that shares its memory, where NumPy can."""
    if isinstance(value, np.ndarray):
        return value
    if _is_bfloat16(value):
        value = value.float()
    _check_has_values(value, name, context)
    refusal = None
    if hasattr(value, "__dlpack__"):
        try:
            return _from_dlpack(value, name, context)
        except InvalidArgument as error:
            # DLPack cannot bring bfloat16 or an array on several devices to
            # NumPy, but JAX and TensorFlow can copy them.
            if not hasattr(value, "__array__"):
                raise
            if hasattr(value, "detach") or gpu.holds(value):
                refusal = error  # has a better hint than the error below
    try:
        return np.asarray(value)
    except (TypeError, ValueError, OverflowError, RuntimeError) as error:
        raise refusal or context.invalid(
            f"{name} cannot be made an array: {error}",
            f"pass a NumPy array as {name}") from error


def exclusions_of(
    value: Any, queries: int, context: Context,
    convert: Callable[[Any, Context], Keys],
) -> Keys | list[Keys] | None:
    """Returns the keys that all queries exclude, or a list of each query's.

    `convert` checks one list of keys.
    """
    if value is None:
        return None
    if isinstance(value, Set):
        value = list(value)
    if isinstance(value, (list, tuple)):
        is_nested = bool(value) and (
            isinstance(value[0], Collection) and getattr(value[0], "ndim", 1))
    else:
        value = array_of(value, "exclude", context)
        is_nested = value.ndim > 1
    if not is_nested:
        return convert(value, context)
    if len(value) != queries:
        raise context.invalid(
            f"exclude has {len(value)} lists of keys for {queries} queries",
            "pass one list for each query, or one flat list for all of them")
    return [convert(list(x) if isinstance(x, Set) else x, context)
            for x in value]


def keys_of(value: Any, context: Context) -> Keys:
    """Checked keys, [n] uint64, contiguous."""
    keys = array_of(value, "keys", context)
    if keys.ndim != 1:
        raise context.invalid(
            f"keys has {keys.ndim} dimensions, shape {keys.shape}; one is "
            "needed", "keys.reshape(-1)")
    if keys.dtype == _UINT64:
        pass
    elif keys.size == 0 and not isinstance(value, np.ndarray):
        return np.empty(0, _UINT64)  # [] is an array of floats to NumPy
    elif keys.dtype.kind in "iu":
        _refuse_negative(keys, context)
        if keys.dtype == _INT64:
            keys = keys.view(_UINT64)
    elif isinstance(value, (list, tuple)) and all(
            isinstance(key, int) for key in value):
        keys = _exact(value, context)  # NumPy made them floats, or objects
    else:
        raise context.invalid(
            f"keys has type {keys.dtype}; keys are integers from 0 to "
            "2**64 - 1", "keys.astype(np.uint64), once their values are whole "
            "numbers in that range")
    return borrowable(keys, _UINT64)


def rows_of(value: Any, name: str, shape: tuple[int, ...],
            context: Context) -> Rows:
    """Checked gradients or values, float32 of that shape, contiguous."""
    if value is None:
        raise context.invalid(f"{name} is None", "pass an array, or leave out "
                              "a tensor that has no gradient")
    rows = array_of(value, name, context)
    if rows.dtype != _FLOAT32:
        if not _fits_float32(rows.dtype) and (
                isinstance(value, np.ndarray) or rows.dtype.kind not in "fiu"):
            raise context.invalid(
                f"{name} has type {rows.dtype}; float32 is needed",
                f"{name}.astype(np.float32)")
    if not rows.ndim:  # a dense scalar is stored with the shape (1,)
        rows = rows.reshape(1)
    _check_shape(rows, name, shape, context)
    return borrowable(rows, _FLOAT32)


def out_of(value: Any, shape: tuple[int, ...], context: Context) -> Rows:
    """An array to be written: the caller's own memory if the client can write
    to it, or else a `gpu.Staged` that delivers to it."""
    out: npt.NDArray[Any] = value
    is_bfloat16 = False
    if isinstance(value, np.ndarray):
        pass
    elif hasattr(value, "__dlpack__") and gpu.holds(value):
        out = gpu.stage(value, "out", context)
    else:
        if is_bfloat16 := _is_bfloat16(value) and not value.requires_grad:
            value = value.view(sys.modules["torch"].int16)
        _check_has_values(value, "out", context)
        # array_of might return a copy of an array that DLPack cannot share.
        convert = _from_dlpack if hasattr(value, "__dlpack__") else array_of
        out = convert(value, "out", context)
        writable = np.asarray(value)
        if writable.ctypes.data != out.ctypes.data:
            raise context.invalid(
                f"out is a {type(value).__name__} whose memory cannot be "
                "written from here", "pass a NumPy array, or a torch tensor")
        out = writable
    if not (out.dtype is _FLOAT32 or is_bfloat16 or _fits_float32(out.dtype)):
        raise context.invalid(f"out has type {out.dtype}; float32 is needed",
                              f"out=np.empty({shape}, np.float32)")
    _check_shape(out, "out", shape, context)
    if not out.flags.writeable:
        raise context.invalid("out is read-only",
                              f"out=np.empty({shape}, np.float32)")
    if _has_layout(out, _FLOAT32):
        return borrowable(out, _FLOAT32)
    if any(size > 1 and not step for size, step in zip(shape, out.strides)):
        raise context.invalid("out is expanded, so its elements share memory",
                              f"out=np.empty({shape}, np.float32)")
    rows = np.empty(shape, np.float32)
    return gpu.staged(rows, functools.partial(_store, out, rows))


def borrowable(array: npt.NDArray[Any],
               dtype: np.dtype[Any]) -> npt.NDArray[Any]:
    """Returns `array`, or else a copy that the client can read as `dtype`."""
    if not _has_layout(array, dtype):
        return array.astype(dtype, order="C")
    # An equal type may spell out its byte order, as those of HDF5 files do.
    return array if array.dtype is dtype else array.view(dtype)


def _has_layout(array: npt.NDArray[Any], dtype: np.dtype[Any]) -> bool:
    flags = array.flags
    return flags.c_contiguous and flags.aligned and array.dtype == dtype


def _fits_float32(dtype: np.dtype[Any]) -> bool:
    """The name also matches the bfloat16 that JAX adds to NumPy."""
    return dtype.itemsize <= 4 and "float" in dtype.name


def _is_bfloat16(value: Any) -> bool:
    """Whether `value` is a tensor of this type, which NumPy lacks."""
    torch = sys.modules.get("torch")
    dtype = getattr(value, "dtype", None)
    return dtype is not None and dtype is getattr(torch, "bfloat16", None)


def _store(out: npt.NDArray[Any], rows: npt.NDArray[Any]) -> None:
    if out.dtype == np.int16:  # the bits of a bfloat16 tensor
        torch = sys.modules["torch"]
        rows = torch.from_numpy(rows).bfloat16().view(torch.int16).numpy()
    with np.errstate(over="ignore"):  # float16 gets an infinity, as in PyTorch
        out[...] = rows


def _from_dlpack(value: Any, name: str, context: Context) -> npt.NDArray[Any]:
    if gpu.holds(value):
        value = value.contiguous() if hasattr(value, "contiguous") else value
        return gpu.fetch(value, name, context)
    try:
        if int(value.__dlpack_device__()[0]) in (1, 3):  # kDLCPU, kDLCUDAHost
            return np.from_dlpack(value)
    except Exception as error:  # TensorFlow has exception classes of its own
        raise context.invalid(
            f"{name} does not share its memory: {error}",
            f"{name}.detach(), or a NumPy array of it"
            if hasattr(value, "detach") else f"pass a NumPy array as {name}"
        ) from error
    raise context.invalid(
        f"{name} is neither in the memory of the CPU nor of an NVIDIA GPU",
        f"{name}.cpu()")


def _check_has_values(value: Any, name: str, context: Context) -> None:
    for base in type(value).__mro__:
        if base.__name__ in _NOT_ARRAYS:
            problem, hint = _NOT_ARRAYS[base.__name__]
            raise context.invalid(f"{name} {problem}", hint)


def _refuse_negative(keys: npt.NDArray[Any], context: Context) -> None:
    if keys.dtype.kind != "i" or keys.size == 0 or keys.min() >= 0:
        return
    at = int(np.argmin(keys))
    raise context.invalid(
        f"key {keys[at]} at position {at} is negative; keys are integers from "
        "0 to 2**64 - 1",
        "drop padding (keys[keys >= 0]); for hashes, pass "
        f"np.asarray(keys).astype(np.uint{8 * keys.itemsize})")


def _exact(keys: list[int] | tuple[int, ...], context: Context) -> Keys:
    for at, key in enumerate(keys):
        if not 0 <= key < 2**64:
            raise context.invalid(
                f"key {key} at position {at} is out of range; keys are "
                "integers from 0 to 2**64 - 1", "a hash of it: key % 2**64")
    return np.array(keys, _UINT64)


def _check_shape(rows: npt.NDArray[Any], name: str, shape: tuple[int, ...],
                 context: Context) -> None:
    if rows.shape == shape:
        return
    hint = (f"one row of the table's width for each key: {name}.reshape{shape}"
            ", or open the table that has this width")
    if name != "out" and sorted(rows.shape) == sorted(shape):
        hint = "transpose the array; a reshape would mix its values"
    raise context.mismatch(
        f"{name} has shape {rows.shape}; the table needs {shape}", hint)
