"""Decides which embeddings of a model become tables."""

from __future__ import annotations

import warnings
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from fnmatch import fnmatchcase
from typing import Any

from torch import Tensor, nn, optim

from paramo.torch import private
from paramo.torch.messages import DenseEmbeddingWarning, invalid
from paramo.torch.table.initial.built import BuiltTensor, has_values, record_of
from paramo.torch.table.rules import combined, translate

# Patterns of module names as in `named_modules`, or the modules themselves.
Tables = str | nn.Module | Iterable[str | nn.Module]

_WARN_BYTES = 1 << 20
_HIDES_CHILD = "_paramo_hides_child"
_HAS_HOOKS = "it has hooks"
_HOOK_LATER = (
    "add hooks after distribute, also those of gradient_checkpointing_enable "
    "and activation_checkpointing_enable; or, for a dense parameter in memory, "
    "pass tables= without this embedding"
)
_PLAIN = (nn.Embedding, nn.EmbeddingBag)
# A table adds these to its module.
_TABLE_ATTRIBUTES = ("cluster", "flush", "_embed", "_look_up", "_settle")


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


def embeddings(model: nn.Module) -> Iterator[tuple[str, Any]]:
    """Yields the embeddings that are not tables, by their names."""
    for path, module in list(model.named_modules()):
        if isinstance(module, _PLAIN) and not hasattr(module, "_rows"):
            yield path, module


def has_forward(module: nn.Module) -> bool:
    """Whether an embedding's class has its own `forward`."""
    return all(type(module).forward is not x.forward for x in _PLAIN)


def obstacle(module: Any, uses: Counter[Tensor]) -> str | None:
    """Returns the reason why an embedding cannot be a table, if it has one."""
    if has_forward(module):
        return f"{type(module).__name__} has its own forward"
    weight: Any = dict(module.named_parameters(recurse=False)).get("weight")
    if type(weight) not in (nn.Parameter, BuiltTensor):
        return "its weight is not an ordinary parameter"
    if taken := [x for x in _TABLE_ATTRIBUTES if hasattr(module, x)]:
        return f"it has an attribute {taken[0]!r}, which a table needs"
    if uses[weight] > 1:
        return "its weight is tied"
    if module.max_norm is not None or module.scale_grad_by_freq:
        return "it has max_norm or scale_grad_by_freq"
    if private.has_hooks(module) or private.has_hooks(weight):
        return _HAS_HOOKS
    return None


def _named(
    tables: Tables,
    names: Mapping[Any, str],
    obstacles: Mapping[Any, str | None],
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
            if reason := obstacles.get(module):
                raise _not_a_table(names[module], reason)
    return chosen


def _not_a_table(name: str, reason: str) -> Exception:
    return invalid(
        f"{name!r} cannot be a table, because {reason}",
        _HOOK_LATER if reason == _HAS_HOOKS else "leave it out of tables=",
    )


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
    A subclass of an embedding that is among them stays dense.

    Raises:
        InvalidArgument: hooks would make the worker allocate an embedding that
            `building` has left unallocated, and `tables` does not ask for that.
    """
    groups = {
        parameter: group
        for group in optimizer.param_groups
        for parameter in group["params"]
    }
    uses = Counter[Tensor](
        x
        for module in model.modules()
        for x in module.parameters(recurse=False)
    )
    names = embedding_names(model)
    reasons = {x: obstacle(x, uses) for _, x in embeddings(model)}
    wanted = None if tables is None else _named(tables, names, reasons)
    large = []
    fixable = []
    for module, reason in reasons.items():
        weight = module.weight
        could_be = False
        if wanted is not None and not weight.is_meta:
            reason = None if module in wanted else "tables= leaves it out"
        elif type(module) not in _PLAIN and (
            f"{names[module]}.weight".lstrip(".") in stored_dense
        ):
            reason = "the cluster has it as a dense parameter"
        elif reason is None and has_values(weight):
            reason = _default_reason(module, optimizer, groups.get(weight))
            could_be = bool(reason) and not combined.clips(optimizer, weight)
        if reason == _HAS_HOOKS and record_of(weight):
            raise _not_a_table(names[module], reason)
        reasons[module] = reason
        size = 4 * weight.numel()
        if (
            reason
            and wanted is None
            and weight in groups
            and weight.requires_grad
            and size >= _WARN_BYTES
        ):
            large.append(f"{names[module]!r} ({size / 1e6:.1f} MB; {reason})")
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
