"""Runs the operators that need only some rows of a virtual matrix, or none."""

from __future__ import annotations

from typing import Any

import torch

from paramo.torch.tensor.virtual import Source, aten

# Operators that select rows, with the position of their indices.
GATHERS = {
    aten.embedding.default: 1,
    aten.index.Tensor: 1,
    aten.index_fill_.int_Scalar: 2,  # `weight[ids] = 0` in PyTorch 2.16
    aten.index_fill_.int_Tensor: 2,
    aten.index_put_.default: 1,
    aten.index_select.default: 2,
}
_FACTORIES = (
    aten.new_zeros,
    aten.new_empty,
    aten.new_full,
    aten.new_ones,
    aten.new_empty_strided,
)


def new_tensor(func: Any, args: Any, kwargs: Any) -> Any:
    """Runs `new_zeros` or a similar operator, or returns NotImplemented."""
    if func.overloadpacket not in _FACTORIES:
        return NotImplemented
    like = torch.empty(0, dtype=args[0].dtype, device=args[0].device)
    return func(like, *args[1:], **kwargs)


def select(source: Source, name: str, func: Any, args: Any, kwargs: Any) -> Any:
    """Runs one of `GATHERS` on only the rows that its indices name.

    `args[0]` is the whole matrix of `source`, which errors call `name`.
    """
    at = GATHERS[func]
    listed = isinstance(args[at], (list, tuple))
    ids = args[at][0] if listed else args[at]
    if (
        ids is None
        or ids.dtype not in (torch.int32, torch.int64)
        or (at == 2 and args[1] not in (0, -2))
    ):
        return NotImplemented
    count = source.shape[0]
    writes = func._schema.is_mutable
    wrong = (ids >= count) | (ids < (-count if listed or writes else 0))
    if wrong.any():
        raise IndexError(
            f"index {int(ids[wrong][0])} is out of range for "
            f"{name}, which has {count} rows"
        )
    keys, places = (ids.long() % count).unique(return_inverse=True)
    rows = source.read(keys.cpu(), writes)
    result = func(
        rows,
        *args[1:at],
        [places, *args[at][1:]] if listed else places,
        *args[at + 1 :],
        **kwargs,
    )
    if writes:
        source.write(keys.cpu(), rows)
    return args[0] if writes else result
