"""Lets a program read a table's `weight` as an ordinary matrix."""

from __future__ import annotations

import re
import weakref
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.utils._pytree import tree_leaves, tree_map_only

from paramo.torch.messages import warn

_BYTES_MAX = 1 << 30
_WRITES = re.compile(r"(?!__)\w+_|__(set\w*|del\w*|i(?!nt|ter|n[dv])\w+)__"
                     r"|register_\w+")

# The `Rows` of all live tables, by the id of their placeholder parameter.
tables: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()


def read(func: Any, args: Any, kwargs: Any) -> Any:
    """Calls `func` with the current rows in place of each placeholder.

    Returns NotImplemented if the call writes or needs a gradient, or if a table
    has no known size or exceeds 1 GiB.
    """
    tensors = [x for x in tree_leaves((args, kwargs)) if isinstance(x, Tensor)]
    used = {id(x): tables[id(x)] for x in tensors if id(x) in tables}
    detaches = func in (Tensor.detach, torch.detach) or (
        getattr(func, "__self__", None) is Tensor.data)
    if (not used or _WRITES.fullmatch(func.__name__) or "out" in kwargs
            or any(hasattr(x, "row_keys") for x in tensors)):
        return NotImplemented
    for rows in used.values():
        if not (0 < 4 * (rows.count or 0) * rows.dim <= _BYTES_MAX) or (
                rows.cluster.closed or (
                    torch.is_grad_enabled() and not detaches
                    and rows.gradient.handle.requires_grad)):
            return NotImplemented
    copies = {key: _pull(rows) for key, rows in used.items()}
    args, kwargs = tree_map_only(Tensor, lambda x: copies.get(id(x), x),
                                 (args, kwargs))
    return func(*args, **kwargs)


def _pull(rows: Any) -> Tensor:
    handle = rows.gradient.handle
    rows.cluster._before_write()  # completes the steps in flight
    with torch.inference_mode(False):  # writes are detected by their versions
        pulled: Tensor = rows.pull(torch.arange(rows.count)).to(
            handle.device, handle.dtype)
    pulled.__class__ = WeightCopy
    return pulled


class WeightCopy(Tensor):
    """The rows that were read through `weight`, or a view of them.

    Computed results are plain tensors. Writing into the copy gives a warning.
    """

    @classmethod
    def __torch_function__(cls, func: Any, types: Any, args: Any = (),
                           kwargs: Any = None) -> Any:
        with torch._C.DisableTorchFunctionSubclass():
            copies = [x for x in tree_leaves((args, kwargs))
                      if isinstance(x, cls)]
            before = _versions(copies)
            result = func(*args, **(kwargs or {}))
            if _versions(copies) != before:
                warn("an embedding's parameter is a placeholder that returns a "
                     "copy of the rows, so this write does not reach them; use "
                     "init= or load_state_dict")
            if isinstance(result, np.ndarray):
                result.flags.writeable = False
            if type(result) is Tensor and result.layout == torch.strided and (
                    _address(result) in map(_address, copies)):
                result.__class__ = cls
            return result

    def __reduce_ex__(self, protocol: Any) -> Any:
        plain: Any = self.as_subclass(Tensor)
        return plain.__reduce_ex__(protocol)

    def __deepcopy__(self, memo: dict[int, Any]) -> Tensor:
        return self.clone()


def _address(tensor: Tensor) -> int:
    return tensor.untyped_storage().data_ptr()


def _versions(tensors: list[Any]) -> list[int]:
    return [x._version for x in tensors if not x.is_inference()]
