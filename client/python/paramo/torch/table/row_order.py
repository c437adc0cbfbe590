"""Matches the rows of a scan, which come shard by shard, with sorted keys."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from paramo.row_state import RowBatch
from paramo.torch.table.accumulate import Sparse


def scatter(
    parts: Sequence[NDArray[Any]], places: NDArray[Any], shape: tuple[int, int]
) -> NDArray[Any]:
    """Copies rows to their places in a float32 array that is otherwise zero.

    Args:
        parts: each [m, shape[1]], with n rows in total.
        places: [n], distinct, and below shape[0].
    """
    result = np.zeros(shape, np.float32)
    first = 0
    for part in parts:
        result[places[first : first + len(part)]] = part
        first += len(part)
    return result


def sort(batches: Sequence[RowBatch], dim: int) -> Sparse:
    """Joins the batches of a scan in the order of their signed keys."""
    joined = np.concatenate(
        [np.empty(0, np.uint64), *(x.keys for x in batches)]
    )
    parts = [x.values for x in batches]
    ordered = torch.arange(len(joined), device="cpu")
    if (joined < len(joined)).all():  # a scan yields no key twice
        places = joined.view("int64")
    else:
        places = np.empty(len(joined), np.int64)
        ordered, order = torch.from_numpy(joined.view("int64")).sort()
        places[order.numpy()] = np.arange(len(joined))
    return ordered, torch.from_numpy(scatter(parts, places, (len(joined), dim)))


def find(keys: Tensor, scanned: NDArray[Any]) -> tuple[Tensor, Tensor]:
    """Returns an index into `keys` for each scanned key, [m], and whether the
    key is at that index, [m].

    Args:
        keys: [n] int64, ascending.
        scanned: [m] uint64.
    """
    wanted = torch.from_numpy(scanned.view("int64"))
    if not len(keys):
        return wanted, torch.zeros_like(wanted, dtype=torch.bool)
    at = wanted.clamp(0, len(keys) - 1)  # right for the keys of a dense table
    if not (is_found := keys.index_select(0, at) == wanted).all():
        at = torch.searchsorted(keys, wanted).clamp(max=len(keys) - 1)
        is_found = keys.index_select(0, at) == wanted
    return at, is_found
