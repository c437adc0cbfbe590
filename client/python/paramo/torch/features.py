"""Hashes the values of a categorical feature to ids."""

from __future__ import annotations

from typing import Any

import numpy as np
import torch
from torch import Tensor

from paramo import _core
from paramo.features import _cell
from paramo.model_state import to_numpy


def feature_key(column: str, values: Any, *, version: int = 2) -> Tensor:
    """Returns `paramo.feature_key` of each value, with the same 64 bits.

    The keys suit `Embedding(None, dim)`, and are the same in every process.

    Args:
        column: separates the keys of different features.
        values: one value, or a list, array, series or tensor of any shape.
        version: 1 for a stored model that has the first key function.

    Returns:
        An int64 tensor on the CPU, in the shape of `values`.

    Raises:
        TypeError: the lists in `values` have different lengths.
        ValueError: `version` is not 1 or 2.
    """
    if version not in (1, 2):
        raise ValueError(f"version must be 1 or 2, not {version!r}")
    if isinstance(values, Tensor):
        values = to_numpy(values)
    # Widening a float32 to a Python float would change its digits.
    dtype = getattr(values, "dtype", None)
    keeps_type = isinstance(dtype, np.dtype) and dtype.kind == "f"
    if isinstance(values, np.ndarray) and values.dtype.kind == "M":
        values = values if values.dtype == "M8[D]" else values.astype("M8[us]")
    if hasattr(
        values, "to_pylist"
    ):  # NumPy turns Arrow's nullable ints to floats
        values = values.to_pylist()
    elif hasattr(values, "__next__"):
        values = list(values)
    array = np.asarray(values, dtype=None if keeps_type else object)
    try:
        cells = [
            x.encode(errors="surrogateescape") if type(x) is str else _cell(x)
            for x in array.flat
        ]
    except TypeError:
        raise TypeError(
            "the values do not form an array; flatten lists of different "
            "lengths, and pass their offsets to EmbeddingBag"
        ) from None
    keys = _core.category_keys(column.encode(), cells, version)
    return torch.from_numpy(np.frombuffer(keys, np.int64).reshape(array.shape))
