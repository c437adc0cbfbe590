"""Moves an existing model and its optimizer to a cluster."""

from collections import Counter
from collections.abc import Mapping
from typing import Any

from torch import nn, optim

from paramo.cluster import Cluster
from paramo.torch import translate
from paramo.torch.embedding import Embedding, EmbeddingBag
from paramo.torch.optimizer import DistributedOptimizer
from paramo.torch.registry import default_cluster, registry


def distribute(model: nn.Module, optimizer: optim.Optimizer,
               cluster: Cluster | None = None, *, name: str | None = None,
               table_options: Mapping[str, Any] | None = None,
               defer: bool = True, **options: Any) -> DistributedOptimizer:
    """Converts `model` in place and returns the optimizer to use from now on.

    An `nn.Embedding` or `nn.EmbeddingBag` becomes a table if it is sparse, or
    if the optimizer leaves unused rows alone. Other embeddings, and those with
    tied weights, hooks or options that tables lack, stay dense parameters.

    Args:
        table_options: further arguments of each `Embedding`.
        defer: a table pulls when an output is first used, so that all tables
            called until then share one request. With False, each call pulls.
        cluster, name, options: as for `DistributedOptimizer`, as are errors.
    """
    cluster = cluster or default_cluster()
    name = name or registry(cluster).unused_name("dense")
    places = {parameter: (group, translate.rule_of(optimizer, group))
              for group in optimizer.param_groups
              for parameter in group["params"]}
    uses = Counter(p for module in model.modules()
                   for p in module.parameters(recurse=False))
    modules: list[tuple[str, Any]] = list(model.named_modules())
    for path, module in modules:
        if (type(module) not in (nn.Embedding, nn.EmbeddingBag)
                or module.weight not in places or uses[module.weight] > 1
                or module.max_norm is not None or module.scale_grad_by_freq
                or module._forward_hooks or module._forward_pre_hooks
                or module._backward_hooks or module.weight._backward_hooks
                or module.weight._post_accumulate_grad_hooks):
            continue
        group, rule = places[module.weight]
        if module.sparse or not translate.updates_unused_rows(rule, group):
            _convert(module, cluster=cluster, name=f"{name}.rows.{path}",
                     **(table_options or {}))
            module._defers = defer
    wrapped = DistributedOptimizer(optimizer, cluster, name=name, **options)
    if options.get("sync"):
        wrapped._share([*model.buffers(), *(
            p for p in model.parameters() if not p.requires_grad)])
    return wrapped


def _convert(module: Any, **options: Any) -> None:
    """Changes the objects themselves, so that references stay valid."""
    is_bag = isinstance(module, nn.EmbeddingBag)
    if is_bag:
        options.update(mode=module.mode,
                       include_last_offset=module.include_last_offset)
    table = (EmbeddingBag if is_bag else Embedding).from_pretrained(
        module.weight, not module.weight.requires_grad,
        padding_idx=module.padding_idx, device=module.weight.device,
        dtype=module.weight.dtype, **options)
    table._rows[""].take_over(module.weight)
    module.__class__ = type(table)
    vars(module).update(vars(table) | vars(module))
