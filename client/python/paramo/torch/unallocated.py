"""Prepares the tensors of a model that have no values yet, for `distribute`.

They are on the meta device, or `building` has left them unallocated.
"""

from __future__ import annotations

import collections
from collections.abc import Collection
from typing import Any

import torch
from torch import Tensor, nn, optim

from paramo.torch.build import building
from paramo.torch.messages import invalid
from paramo.torch.model.bound import BoundModel
from paramo.torch.table.initial import meta
from paramo.torch.table.initial.built import BuiltTensor, record_of
from paramo.torch.table.initial.built_rows import BuiltRows
from paramo.torch.table.initial.distribution import Distribution
from paramo.torch.tensor import sharded


def allocate_shared(model: nn.Module) -> None:
    """Allocates the built weights whose memory other tensors of the model
    share, and makes ordinary tensors of those that have values."""
    tensors = meta.built_tensors(model)
    uses = collections.Counter(x.source for x in tensors)
    for x in tensors:
        if uses[x.source] > 1 or record_of(x) is None or not x.is_matrix():
            x.allocate()


def allocate_dense(
    bound: BoundModel,
    optimizer: optim.Optimizer,
    tables: Collection[Tensor],
    resets: bool,
) -> None:
    """Allocates all tensors of the model except `tables`, and their moments.

    Raises:
        InvalidArgument: a meta tensor would lose its initialization.
    """
    model = bound.module
    # After `fully_shard` on the meta device, the program calls `to_empty`.
    if not any(x.is_meta and sharded.is_sharded(x) for x in model.parameters()):
        _check_stored(bound, tables, resets)
        for parameter in meta.materialize(model, tables):
            optimizer.state.pop(parameter, None)
    meta.allocate_built(model, tables)
    for parameter, state in optimizer.state.items():
        for moment in () if parameter in tables else state.values():
            if isinstance(moment, BuiltTensor):
                moment.allocate()


def record_for(module: Any, config: Any) -> BuiltRows | None:
    """Returns what the program has written to an embedding without values.

    Args:
        config: TorchRec's, or None. Its `init_fn` counts as such a write.
    """
    weight = module.weight
    record = record_of(weight)
    if config is None or (record and not record.is_unplaced):
        return record
    if record is None:
        record = BuiltRows(tuple(weight.shape), weight.dtype, weight.device)
        record.distribution = Distribution.normal(0.0, 1.0)
    if not record.writes:
        with torch.no_grad(), building():
            config.init_fn(record.tensor())
        record.writes = 0  # `distribute` may fail, and be called again
    elif isinstance(module, nn.EmbeddingBag):  # its collection skips `init_fn`
        record.forget("a write to a collection on the meta device")
    return record


def _check_stored(
    bound: BoundModel, tables: Collection[Tensor], resets: bool
) -> None:
    """A meta tensor keeps no trace of writes through `data`, so it may be dense
    only if the cluster's values replace it."""
    stored = set(tables)
    resumes = not resets and bound.dense != "external"
    for name, tensor in bound.parts.dense() if resumes else ():
        entry = bound.entries.get(name)
        if entry and tensor.is_meta and entry.shape == list(tensor.shape):
            is_frozen = entry.placement == "stored" and entry.kind != "buffer"
            if not (is_frozen or entry.unused):
                stored.add(tensor)
    model = bound.module
    for name, tensor in (*model.named_parameters(), *model.named_buffers()):
        if tensor.is_meta and tensor not in stored:
            raise invalid(
                f"{name} is on the meta device and is not a table, so its "
                "initialization is lost",
                "build the model in `with paramo.torch.building():` and "
                "without the meta device; or call to_empty on this layer, and "
                "initialize or load it",
            )
