"""Lists the tensors in a batch of any structure."""

from __future__ import annotations

import contextlib
import copy
import dataclasses
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from paramo.torch.tensor import jagged, transfer
from paramo.torch.tensor.deferred import Deferred

# The keys, indices and attribute names that lead from a batch to a tensor.
Path = tuple[Any, ...]
Named = dict[Path, Tensor]
_Items = Iterable[tuple[Any, Any]]

FEATURES = object()  # in a path, precedes the name of a jagged feature

_OBJECT_DEPTH_MAX = 5  # an arbitrary object may refer to the whole program
_DEPTH_MAX = 8
_KEYS = torch.int64, torch.strided, False  # such a tensor is listed as it is


def named_tensors(batch: Any) -> Named:
    """Includes the ids of each feature of a `KeyedJaggedTensor`."""
    return dict(_walk(batch, (), _all_items))


def on_host(batch: Any) -> Named:
    found = named_tensors(batch)
    hosts = transfer.download_all(list(found.values()))
    return dict(zip(found, hosts, strict=True))


def tensors_of(batch: Any) -> Iterator[Tensor]:
    """Yields fewer tensors than `named_tensors`. Stored data positions hold
    checksums of these, so their choice and order must not change."""
    return (tensor for _, tensor in _walk(batch, (), _plain_items))


def _walk(
    value: Any, path: Path, items: Callable[[Any, int], _Items]
) -> Iterator[tuple[Path, Tensor]]:
    if isinstance(value, Deferred):  # an output that the model stored there
        return
    if isinstance(value, Tensor):
        value = jagged.flat(value)
        if value.layout == torch.strided and not value.is_complex():
            yield path, value.detach()
    elif isinstance(value, np.ndarray):
        if value.dtype.kind in "iuf" and value.dtype.isnative:
            array = np.require(value, requirements=["C", "W"])
            yield path, torch.from_numpy(array)
    elif not isinstance(value, (str, bytes, nn.Module)):
        for name, item in items(value, len(path)):
            if type(item) is Tensor and _KEYS == (
                item.dtype,
                item.layout,
                item.is_nested,
            ):
                yield (*path, name), item
            elif not isinstance(item, (int, float, str)):
                yield from _walk(item, (*path, name), items)


def _plain_items(value: Any, depth: int) -> _Items:
    if depth >= _OBJECT_DEPTH_MAX:
        return ()
    if isinstance(value, Mapping):
        return list(value.items())
    if isinstance(value, Sequence):
        return enumerate(value)
    return list(getattr(value, "__dict__", {}).items())


def _all_items(value: Any, depth: int) -> _Items:
    if depth >= _DEPTH_MAX:
        return ()
    if isinstance(value, (Mapping, Sequence)):
        return _plain_items(value, 0)
    kind = type(value)
    if hasattr(kind, "length_per_key"):
        return _features(value)
    if dataclasses.is_dataclass(kind):
        fields = dataclasses.fields(kind)  # they may be slots
        own = {x.name: getattr(value, x.name, None) for x in fields}
        return (own | dict(_plain_items(value, 0))).items()
    return _plain_items(value, depth)


def _features(keyed: Any) -> _Items:
    """Takes a `KeyedJaggedTensor`, whose methods would cache their results."""
    found = {}
    # The model raises the error of a malformed one in its own batch.
    with contextlib.suppress(Exception):
        parts = keyed.values().split(copy.copy(keyed).length_per_key())
        found = dict(zip(keyed.keys(), parts, strict=True))
    own = [x for x in _plain_items(keyed, 0) if isinstance(x[1], Tensor)]
    return [(FEATURES, found), *own]
