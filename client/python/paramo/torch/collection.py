"""Looks up all features of a TorchRec `EmbeddingBagCollection` in one call."""

from __future__ import annotations

import functools
import sys
from typing import Any

import torch
from torch import Tensor, nn

from paramo.torch import private
from paramo.torch.batch.call import Call
from paramo.torch.batch.inputs import copy_of, note_origin
from paramo.torch.embedding import EmbeddingBag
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
    offsets = features.offsets()
    if offsets.shape != (len(features.keys()) * count + 1,):
        return []
    if weights is not None:
        modes = {module.mode for module, _ in wanted}
        fits = weights.shape == ids.shape and weights.is_floating_point()
        if weights.requires_grad or not fits or modes != {"sum"}:
            return []
    divide = _host_features if ids.is_cpu else _device_features
    if not (count and (parts := divide(features, offsets, weights))):
        return []
    calls = []
    for module, name in wanted:
        rows = module._begin_call(ids)
        call = Call(
            rows,
            (module.mode, module.padding_idx, False),
            (count,),
            ids.device,
            module._output_dtype or rows.gradient.handle.dtype,
            weights is not None,
        )
        if ids.is_cpu:
            call.read(*parts[numbers[name]])
        else:
            origin, *copies = parts[numbers[name]]
            call.keep(*copies)
            note_origin(call, origin)
        calls.append(call)
    return calls


def _host_features(
    features: Any, offsets: Tensor, weights: Tensor | None
) -> list[tuple[Any, ...]]:
    """Returns the ids, offsets and weights of each feature, as arrays."""
    ids = features.values().long().numpy()
    starts = offsets.long().numpy(force=True)
    if starts[0] or starts[-1] != len(ids):
        return []
    floats = None if weights is None else weights.float().numpy(force=True)
    count = features.stride()
    ends = starts[::count].tolist()
    own = starts[:-1].reshape(-1, count) - starts[:-1:count, None]
    return [
        (ids[first:end], bags, None if floats is None else floats[first:end])
        for first, end, bags in zip(ends, ends[1:], own, strict=False)
    ]


def _device_features(
    features: Any, offsets: Tensor, weights: Tensor | None
) -> list[tuple[Any, ...]]:
    """Returns each feature's own ids, and copies of its ids, offsets and
    weights. TorchRec waits for the device unless it knows the lengths."""
    ids = features.values()
    sizes = features.length_per_key()
    if sum(sizes) != len(ids):
        return []
    starts = offsets[:-1].long().reshape(len(sizes), -1)
    floats: Any = [None] * len(sizes)
    if weights is not None:
        floats = copy_of(weights, torch.float32).split(sizes)
    copies = copy_of(ids, torch.int64).split(sizes)
    bags = (starts - starts[:, :1]).unbind()
    return list(zip(ids.split(sizes), copies, bags, floats, strict=True))
