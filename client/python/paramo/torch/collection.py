"""Looks up all features of a TorchRec `EmbeddingBagCollection` in one call."""

from __future__ import annotations

import functools
import sys
from typing import Any

import torch
from torch import Tensor, nn

from paramo.torch import private
from paramo.torch.embedding import EmbeddingBag
from paramo.torch.step import id_copies
from paramo.torch.step.calls import Call
from paramo.torch.step.dry_run import running
from paramo.torch.step.reads import reads

_MODULES = "torchrec.modules.embedding_modules"
_TENSORS = "torchrec.sparse.jagged_tensor"


def join_calls(model: nn.Module) -> None:
    """Makes each collection look up its features in one call. Only the class
    changes, so references to the collection stay valid."""
    modules = sys.modules.get(_MODULES)
    own: Any = getattr(modules, "EmbeddingBagCollection", None)
    for module in model.modules():
        if module.__class__ == own:
            module.__class__ = _joining_class(own)


@functools.cache
def _joining_class(own: Any) -> Any:
    @functools.wraps(own.forward)
    def forward(self: Any, features: Any) -> Any:
        result = _look_up(self, features)
        return own.forward(self, features) if result is None else result

    names = {"__module__": own.__module__, "__qualname__": own.__qualname__}
    return type(own)(own.__name__, (own,), {"forward": forward, **names})


@torch.compiler.disable  # type: ignore[untyped-decorator,unused-ignore]
def _look_up(collection: Any, features: Any) -> Any:
    """Returns None if TorchRec must call the modules one by one."""
    tensors: Any = sys.modules[_TENSORS]
    configs = collection.embedding_bag_configs()
    modules = list(collection.embedding_bags.values())
    if not (
        type(features) is tensors.KeyedJaggedTensor
        and not features.variable_stride_per_key()
        and features.inverse_indices_or_none() is None
        and _are_plain(modules)
        and not running.recorder
    ):
        return None
    wanted = [
        (module, name)
        for module, config in zip(modules, configs, strict=True)
        for name in config.feature_names
    ]
    weights = features.weights() if collection.is_weighted() else None
    if not (calls := _make_calls(wanted, features, weights)):
        return None
    shared = reads(calls[0].rows.cluster)
    values = shared.read_joined(calls)
    if calls[0].has_graph:
        values = shared.graph.attach_columns(calls, values)
    names = sys.modules[_MODULES].get_embedding_names_by_table(configs)
    return tensors.KeyedTensor(
        keys=[name for own in names for name in own],
        values=values,
        length_per_key=[x.rows.dim for x in calls],
    )


def _are_plain(modules: list[Any]) -> bool:
    """Returns whether one joined lookup can replace the calls of `modules`
    without skipping a hook or changing the result."""
    return (
        private.IS_TESTED  # a later release may have other kinds of hooks
        and {type(x) for x in modules} == {EmbeddingBag}
        and len({x.cluster for x in modules}) == 1
        and len({x._output_dtype for x in modules}) == 1
        and len({x._rows.gradient.handle.dtype for x in modules}) == 1
        and not [
            x
            for x in modules
            if x._served
            or not x.include_last_offset
            or "forward" in x.__dict__
            or private.has_hooks(x)
        ]
    )


def _make_calls(
    wanted: list[tuple[EmbeddingBag, str]],
    features: Any,
    weights: Tensor | None,
) -> list[Call]:
    """Returns one call for each feature, or an empty list if the weights are
    learned or the input is malformed."""
    ids = features.values()
    count = features.stride()
    numbers = {name: i for i, name in enumerate(features.keys())}
    if ids.dtype not in (torch.int32, torch.int64):
        return []
    if not (ids.ndim == 1 and numbers.keys() >= {name for _, name in wanted}):
        return []
    given = [ids, features.offsets()]
    if weights is not None:
        modes = {module.mode for module, _ in wanted}
        fits = weights.shape == ids.shape and weights.is_floating_point()
        if weights.requires_grad or not fits or modes != {"sum"}:
            return []
        given.append(weights)
    keys, offsets, *rest = id_copies.read(given)
    floats = rest[0] if rest else None
    size = len(features.keys()) * count + 1
    if offsets.shape != (size,) or offsets[0] or offsets[-1] != len(keys):
        return []
    calls = []
    device = ids.device
    is_weighted = floats is not None
    for module, name in wanted:
        rows = module._begin_call(ids)
        first = numbers[name] * count
        starts = offsets[first : first + count + 1]
        own = slice(starts[0], starts[-1])
        call = Call(
            rows,
            (module.mode, module.padding_idx, True),
            (count,),
            device,
            module._output_dtype or rows.gradient.handle.dtype,
            is_weighted,
        )
        own_weights = None if floats is None else floats[own]
        call.read(keys[own], starts - own.start, own_weights)
        calls.append(call)
    return calls
