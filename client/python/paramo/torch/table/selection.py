"""Decides which embeddings of a model become tables."""

from __future__ import annotations

import warnings
from collections.abc import Collection, Iterable, Mapping
from fnmatch import fnmatchcase
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn, optim

from paramo.torch import private
from paramo.torch.messages import DenseEmbeddingWarning, invalid
from paramo.torch.table.initial.built import BuiltTensor, has_values, record_of
from paramo.torch.table.rules import combined, translate

# Patterns of module names as in `named_modules`, or the modules themselves.
Tables = str | nn.Module | Iterable[str | nn.Module]

_WARN_BYTES = 1 << 20
_HIDES_CHILD = "_paramo_hides_child"
_FLOATS = torch.float16, torch.bfloat16, torch.float32, torch.float64
_PLAIN = (nn.Embedding, nn.EmbeddingBag)
# A table adds these to its module.
_TABLE_ATTRIBUTES = ("cluster", "flush", "_embed", "_look_up", "_settle")


class _Obstacle(NamedTuple):
    """Says why an embedding cannot be a table, and how it could become one."""

    reason: str
    remedy: str = ""

    def refusal(self, name: str) -> Exception:
        dense = (
            "pass tables= without it, for a dense parameter in memory. If no "
            'table remains, also replace dense="external" with dense="servers"'
        )
        return invalid(
            f"{name!r} cannot be a table, because {self.reason}",
            f"{self.remedy}; or {dense}" if self.remedy else dense,
        )


_HAS_HOOKS = _Obstacle(
    "it has hooks",
    "add hooks after distribute, also those of gradient_checkpointing_enable "
    "and activation_checkpointing_enable",
)


def plain_names(model: nn.Module) -> dict[str, str]:
    """Maps the name of each module to its name without wrappers.

    `torch.compile` and the data-parallel classes add a level to all names.
    """
    wrappers = (nn.DataParallel, nn.parallel.DistributedDataParallel)
    modules = dict(model.named_modules(remove_duplicate=False))
    names = {"": ""}
    for path in list(modules)[1:]:
        parent, _, own = path.rpartition(".")
        hidden = (
            own == private.COMPILED
            or (own == "module" and isinstance(modules[parent], wrappers))
            or (
                own == private.RECOMPUTED
                and _HIDES_CHILD in vars(modules[parent])
            )
        )
        names[path] = (
            names[parent] if hidden else f"{names[parent]}.{own}".lstrip(".")
        )
    return names


def hide_recomputation(model: nn.Module) -> None:
    """Leaves `checkpoint_wrapper` out of this model's plain names. Released
    placements have stored their names with it."""
    for module in model.modules():
        if private.RECOMPUTED in dict(module.named_children()):
            vars(module)[_HIDES_CHILD] = True


def parameter_names(model: nn.Module) -> dict[Tensor, str]:
    """Returns the name of each parameter, without wrappers."""
    plain = plain_names(model)
    names: dict[Tensor, str] = {}
    for path, parameter in model.named_parameters():
        parent, _, own = path.rpartition(".")
        names[parameter] = f"{plain.get(parent, parent)}.{own}".lstrip(".")
    return names


def embedding_names(model: nn.Module) -> dict[Any, str]:
    """Returns the name of each embedding and table, without wrappers."""
    plain = plain_names(model)
    return {
        module: plain[path]
        for path, module in model.named_modules()
        if isinstance(module, _PLAIN)
    }


def sharers(model: nn.Module) -> dict[Any, list[Any]]:
    """Maps the first embedding of each weight to the later ones. Leaves out
    the tables."""
    groups: dict[object, list[Any]] = {}
    for module in model.modules():
        if isinstance(module, _PLAIN) and not hasattr(module, "_rows"):
            weight = _parameter_of(module)
            key = module if weight is None else weight
            groups.setdefault(key, []).append(module)
    return {first: later for first, *later in groups.values()}


def embeddings(model: nn.Module) -> list[tuple[str, Any]]:
    """Returns the keys of `sharers`, with their names."""
    firsts = sharers(model)
    return [(path, x) for path, x in model.named_modules() if x in firsts]


def is_embedding_weight(module: nn.Module, name: str) -> bool:
    return name == "weight" and isinstance(module, _PLAIN)


def _parameter_of(module: nn.Module) -> Any:
    """Returns None if the weight is computed, as by a parametrization."""
    return dict(module.named_parameters(recurse=False)).get("weight")


def _obstacles(model: nn.Module) -> dict[Any, _Obstacle]:
    """An obstacle applies to all embeddings that share the weight."""
    plain = plain_names(model)
    other_uses = {
        x: f"{plain[path]}.{name}".lstrip(".")
        for path, module in model.named_modules()
        for name, x in module.named_parameters(recurse=False)
        if not is_embedding_weight(module, name)
    }
    obstacles: dict[Any, _Obstacle] = {}
    for first, later in sharers(model).items():
        group = first, *later
        found = (_obstacle(x, other_uses) for x in group)
        if obstacle := next(filter(None, found), None):
            obstacles |= dict.fromkeys(group, obstacle)
    return obstacles


def _obstacle(
    module: Any, other_uses: Mapping[Tensor, str]
) -> _Obstacle | None:
    weight = _parameter_of(module)
    if type(weight) not in (nn.Parameter, BuiltTensor):
        return _Obstacle("its weight is not an ordinary parameter")
    if weight.dtype not in _FLOATS:
        return _Obstacle(f"its weight has the type {weight.dtype}")
    if taken := [x for x in _TABLE_ATTRIBUTES if hasattr(module, x)]:
        return _Obstacle(
            f"it has an attribute {taken[0]!r}, which a table needs"
        )
    if name := other_uses.get(weight):
        return _Obstacle(
            f"its weight is tied to {name}, so each step reads all its rows",
            f"to untie it, set {name} to nn.Parameter({name}.detach().clone()) "
            "before you create the optimizer; with Transformers, also set "
            "config.tie_word_embeddings to False",
        )
    if module.max_norm is not None or module.scale_grad_by_freq:
        return _Obstacle("it has max_norm or scale_grad_by_freq")
    if private.has_hooks(module) or private.has_hooks(weight):
        return _HAS_HOOKS
    return None


def _named(
    tables: Tables,
    names: Mapping[Any, str],
    obstacles: Mapping[Any, _Obstacle],
) -> list[nn.Module]:
    """Returns the embeddings that `tables` names or that its modules contain.

    Raises:
        InvalidArgument: an item names no embedding, or one that cannot be a
            table.
    """
    chosen: list[nn.Module] = []
    for item in [tables] if isinstance(tables, (str, nn.Module)) else tables:
        chosen += matching(item, names, "tables=", "embedding of the model")
        for module in chosen:
            if obstacle := obstacles.get(module):
                raise obstacle.refusal(names[module])
    return chosen


def matching(
    item: Any, names: Mapping[Any, str], argument: str, noun: str
) -> list[nn.Module]:
    """Returns those of `names` that a pattern names or a module contains.

    Raises:
        InvalidArgument: `item`, which is part of `argument`, matches no `noun`.
    """
    if isinstance(item, str):
        found = [
            x
            for x, name in names.items()
            if fnmatchcase(name, item) or fnmatchcase(name, f"{item}.*")
        ]
    else:
        found = [
            x
            for x in names
            if isinstance(item, nn.Module) and x in item.modules()
        ]
    if not found:
        label = repr(item) if isinstance(item, str) else type(item).__name__
        raise invalid(
            f"{argument} has {label}, which names no {noun}",
            "use one of " + ", ".join(map(repr, names.values())),
        )
    return found


def choose(
    model: nn.Module,
    optimizer: optim.Optimizer,
    tables: Tables | None,
    dense: str,
    stored_dense: Collection[str] = (),
) -> dict[Any, str | None]:
    """Returns why each embedding stays dense, or None if it becomes a table.

    `stored_dense` names the dense parameters of the model that is resumed.
    A subclass or a shared embedding that is among them stays dense. Of the
    embeddings that share a weight, the result has only the first.

    Raises:
        InvalidArgument: hooks would make the worker allocate an embedding that
            `building` has left unallocated, and `tables` does not ask for that.
    """
    groups = {
        parameter: group
        for group in optimizer.param_groups
        for parameter in group["params"]
    }
    names = embedding_names(model)
    obstacles = _obstacles(model)
    wanted = None if tables is None else set(_named(tables, names, obstacles))
    reasons: dict[Any, str | None] = {}
    large = []
    fixable = []
    for module, others in sharers(model).items():
        weight = module.weight
        obstacle = obstacles.get(module)
        reason = obstacle.reason if obstacle else None
        could_be = False
        if wanted is not None and not weight.is_meta:
            is_named = not wanted.isdisjoint([module, *others])
            reason = None if is_named else "tables= leaves it out"
        elif (others or type(module) not in _PLAIN) and (
            f"{names[module]}.weight".lstrip(".") in stored_dense
        ):
            reason = "the cluster has it as a dense parameter"
        elif reason is None and has_values(weight):
            reason = _default_reason(module, optimizer, groups.get(weight))
            could_be = bool(reason) and not combined.clips(optimizer, weight)
        if reason == _HAS_HOOKS.reason and record_of(weight):
            raise _HAS_HOOKS.refusal(names[module])
        reasons[module] = reason
        size = 4 * weight.numel()
        if (
            reason
            and wanted is None
            and weight in groups
            and weight.requires_grad
            and size >= _WARN_BYTES
        ):
            notes = f"{size / 1e6:.1f} MB", *filter(None, obstacle or [reason])
            large.append(f"{names[module]!r} ({'; '.join(notes)})")
            fixable += [names[module]] * could_be
    if large:
        chosen = [names[x] for x, reason in reasons.items() if reason is None]
        cost = (
            " in the workers' memory"
            if dense == "external"
            else ", so every step sends and receives all their rows"
        )
        warnings.warn(
            f"these embeddings stay dense parameters{cost}: "
            f"{', '.join(large)}. Pass tables="
            f"{chosen + fixable!r} to "
            + (
                "make tables, in which only the rows that a step uses advance"
                if fixable
                else "accept this"
            ),
            DenseEmbeddingWarning,
            stacklevel=3,
        )
    return reasons


def _default_reason(
    module: Any, optimizer: optim.Optimizer, group: translate.Group | None
) -> str | None:
    if own := translate.optimizer_in_backward(module.weight):
        optimizer = own
        group = own.param_groups[0]
    if group is None:
        return "the optimizer does not hold it"
    if combined.clips(optimizer, module.weight):
        return "GradientClippingOptimizer clips its gradient"
    rule = translate.rule_of(optimizer, group)
    if own or module.sparse or not translate.updates_unused_rows(rule, group):
        return None
    return (
        f"{type(translate.member(optimizer, group)).__name__} also changes "
        "unused rows"
    )
