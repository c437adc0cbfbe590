"""Works on many tensors with one operator for each device and type.

PyTorch's `foreach` operators launch a kernel for each tensor if a list mixes
devices or types, so these functions split their lists first.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any

import torch
from torch import Tensor

from paramo.torch import private
from paramo.torch.tensor import transfer

_FORM = attrgetter("device", "dtype", "layout")


def apply(
    operator: Callable[..., Any], *lists: Sequence[Tensor]
) -> list[Tensor]:
    """Calls `operator` with the parts of equally long lists.

    Returns the results in the order of the lists. For an operator that works in
    place, the results are the tensors of the first list.
    """
    columns = [zip(map(type, x), map(_FORM, x), strict=True) for x in lists]
    kinds = list(zip(*columns, strict=True))
    if len(set(kinds)) == 1:
        return list(operator(*map(list, lists)) or lists[0])
    parts: dict[Any, list[int]] = {}
    for index, kind in enumerate(kinds):
        parts.setdefault(kind, []).append(index)
    results = list(lists[0])
    for indices in parts.values():
        found = operator(*[[own[i] for i in indices] for own in lists])
        for index, result in zip(indices, found or (), strict=False):
            results[index] = result
    return results


def copy(targets: Sequence[Tensor], sources: Sequence[Tensor]) -> None:
    apply(private.foreach_copy, targets, sources)


def clone(tensors: Sequence[Tensor]) -> list[Tensor]:
    def of_one_kind(own: list[Tensor]) -> list[Tensor]:
        if type(own[0]) is not Tensor:  # a subclass may lack the operators
            return [x.clone() for x in own]
        private.foreach_copy(copies := list(map(torch.empty_like, own)), own)
        return copies

    return apply(of_one_kind, list(map(torch.detach, tensors)))


def scale(tensors: Sequence[Tensor], factor: float) -> None:
    apply(lambda own: private.foreach_mul(own, factor), tensors)


def norms(tensors: Sequence[Tensor], order: float) -> list[Tensor]:
    """Takes tensors that are not empty. Sums have at least 32 bits."""

    def of_one_kind(own: list[Tensor]) -> Any:
        dtype = torch.float32 if own[0].itemsize < 4 else None
        return private.foreach_norm(own, order, dtype=dtype)

    return apply(of_one_kind, [x.detach() for x in tensors])


def read_norms(tensors: Sequence[Tensor], order: float) -> list[float]:
    """Returns the norm of each tensor, after one wait for a device.

    The norm of an empty tensor is 0.
    """
    filled = [x for x in tensors if x.numel()]
    found = map(float, transfer.download_all(norms(filled, order)))
    return [next(found) if x.numel() else 0.0 for x in tensors]


def may_be_infinite(tensors: Sequence[Tensor]) -> list[int]:
    """Returns the indices of the tensors that may have a NaN or an infinity.

    The test is a sum, which is cheap but may also overflow.
    """
    if {x.is_cpu for x in tensors} <= {True}:  # `sum` uses several threads
        sums = [abs(x.detach().sum().item()) for x in tensors]
    else:
        sums = read_norms(tensors, 2)
    return [i for i, total in enumerate(sums) if not total < math.inf]


def all_finite(tensors: Sequence[Tensor]) -> bool:
    """Waits once for a device."""
    return all(tensors[i].isfinite().all() for i in may_be_infinite(tensors))
