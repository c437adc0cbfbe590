"""Moves an existing model and its optimizer to a cluster."""

import functools
from collections.abc import Mapping
from typing import Any, Literal, cast, overload

from torch import nn, optim

from paramo.cluster import Cluster
from paramo.default_cluster import default_cluster
from paramo.rules import Initializer, Sync
from paramo.torch import collection, ddp, foreign, unallocated
from paramo.torch.embedding import set_deferring, to_table
from paramo.torch.external import order, table_types
from paramo.torch.external.ranks import Ranks
from paramo.torch.messages import invalid, say
from paramo.torch.model.bound import BoundModel
from paramo.torch.names import find_table, positional_tensors, table_name
from paramo.torch.optimizers.distributed import (
    DistributedOptimizer,
    of_converted,
)
from paramo.torch.optimizers.external import ExternalOptimizer
from paramo.torch.optimizers.hybrid import HybridOptimizer
from paramo.torch.pretrained import saving
from paramo.torch.registry import default_model_name
from paramo.torch.run import process
from paramo.torch.run.label import label_of
from paramo.torch.step import accelerated
from paramo.torch.step.table_set import check_connection
from paramo.torch.table import selection, torchrec_configs
from paramo.torch.table import table_options as per_table
from paramo.torch.table.initial.built import (
    has_values,
    is_unplaced,
    record_of,
    released,
)
from paramo.torch.table.initial.first_rows import FirstRows
from paramo.torch.table.initial.resizing import HOW_TO_RESIZE
from paramo.torch.table.rows import by_handle
from paramo.torch.table.rules import combined, translate
from paramo.torch.table.selection import Tables
from paramo.torch.team import team_of, uses_ddp

Existing = Literal["resume", "reset", "adapt"] | None


@overload
def distribute(
    model: nn.Module,
    optimizer: optim.Optimizer,
    cluster: Cluster | None = None,
    *,
    name: str | None = None,
    tables: Tables | None = None,
    table_options: Mapping[str, Any] | None = None,
    defer: bool = True,
    dense: Literal["allreduce"],
    sync: Sync | None = None,
    workers: int | None = None,
    run: str | None = None,
    existing: Existing = None,
    timeout: float = 1800.0,
    checkpoint_steps: int | None = 200,
    compress: str | None = None,
    scheduler: Any = None,
    scaler: Any = None,
    state: Any = (),
    **options: Any,
) -> HybridOptimizer: ...


@overload
def distribute(
    model: nn.Module,
    optimizer: optim.Optimizer,
    cluster: Cluster | None = None,
    *,
    name: str | None = None,
    tables: Tables | None = None,
    table_options: Mapping[str, Any] | None = None,
    defer: bool = True,
    dense: Literal["external"],
    sync: Sync | None = None,
    workers: int | None = None,
    run: str | None = None,
    existing: Existing = None,
    timeout: float = 1800.0,
    checkpoint_steps: int | None = 200,
    compress: str | None = None,
    scheduler: Any = None,
    scaler: Any = None,
    state: Any = (),
    **options: Any,
) -> ExternalOptimizer: ...


@overload
def distribute(
    model: nn.Module,
    optimizer: optim.Optimizer,
    cluster: Cluster | None = None,
    *,
    name: str | None = None,
    tables: Tables | None = None,
    table_options: Mapping[str, Any] | None = None,
    defer: bool = True,
    dense: Literal["servers"] = "servers",
    sync: Sync | None = None,
    workers: int | None = None,
    run: str | None = None,
    existing: Existing = None,
    timeout: float = 1800.0,
    checkpoint_steps: int | None = 200,
    compress: str | None = None,
    scheduler: Any = None,
    scaler: Any = None,
    state: Any = (),
    **options: Any,
) -> DistributedOptimizer: ...


def distribute(
    model: nn.Module,
    optimizer: optim.Optimizer,
    cluster: Cluster | None = None,
    *,
    name: str | None = None,
    tables: Tables | None = None,
    table_options: Mapping[str, Any] | None = None,
    defer: bool = True,
    dense: str = "servers",
    sync: Sync | None = None,
    workers: int | None = None,
    run: str | None = None,
    existing: Existing = None,
    timeout: float = 1800.0,
    checkpoint_steps: int | None = 200,
    compress: str | None = None,
    scheduler: Any = None,
    scaler: Any = None,
    state: Any = (),
    **options: Any,
) -> DistributedOptimizer | HybridOptimizer | ExternalOptimizer:
    """Converts `model` in place and returns the optimizer to use from now on.

    By default an `nn.Embedding` or `nn.EmbeddingBag` becomes a table if it is
    sparse, or if the optimizer leaves unused rows alone. One that `building`
    has left unallocated, or that is on the meta device, does under any
    optimizer. Other embeddings stay dense parameters, and so do all that are
    tied to another kind of layer, or have hooks or options that tables lack.
    Embeddings that share a weight share one table, under the first one's name.

    The meta device keeps no record of an initialization. A new table from it
    therefore needs the option "init" or TorchRec's `init_fn`. A dense layer on
    it is refused, unless the cluster has its values or FSDP2 has sharded it.

    An optimizer that Accelerate has prepared is returned itself. It then drives
    Paramo's optimizer, and has all its attributes.

    Move a model with meta tables to its device afterwards, with `to`.
    `to_empty` would discard the dense values, and before this call it would
    allocate the embeddings.

    A subclass converts too, and keeps its class, methods and other parameters.
    In its own `forward`, `super().forward`, `F.embedding` and an index of ids
    are lookups of the table. If the cluster has a subclass or a shared
    embedding as a dense parameter, it stays one.

    A table rejects a checkpoint of another size. Its ids may be jagged nested
    tensors wherever `torch.nn` accepts them. 16-bit storage does not change the
    dtype of its outputs and gradients.

    For several optimizers, call it once for each. They share a job, and those
    of one module share one model, which has the first one's name. If that
    has a label, they also share it and, by default, its `existing`. To train
    the same parameters as another model, first close their optimizer. With
    dense="external", call it once, for the optimizer that holds the tables.

    Args:
        tables: the embeddings to convert instead, under any optimizer: modules,
            or their names with wildcards. A module stands for all embeddings
            in it. Only the rows that a step uses advance.
        table_options: further arguments of each `Embedding`, such as the `init`
            of those on the meta device. A mapping among them applies only to
            the embeddings that its key names, as in `tables`.
        defer: a table pulls when an output is first used, so that all tables
            called until then share one request. With False, each call pulls.
            Pass False if a C++ extension reads a table's output without being
            a registered operator, or if a backward pass selects only some
            tables. On an untested release of PyTorch, each call pulls.
        dense: with "allreduce", the workers keep the dense layers and run
            their optimizer, and the result is a `HybridOptimizer`. With
            "external", they stay with DDP, FSDP2 or another wrapper of PyTorch,
            and the result is an `ExternalOptimizer`.
        options: further arguments of the result's class. That class also
            describes the remaining arguments and the errors.
    """
    if dense not in ("servers", "allreduce", "external"):
        raise invalid(
            f"dense is {dense!r}", 'use "servers", "allreduce" or "external"'
        )
    if not isinstance(defer, bool):
        raise invalid(f"defer is {defer!r}", "use True or False")
    options.update(
        sync=sync,
        workers=workers,
        existing=existing,
        state=state,
        timeout=timeout,
        checkpoint_steps=checkpoint_steps,
        compress=compress,
        scheduler=scheduler,
        scaler=scaler,
        run=label_of(run),
    )
    if accelerated.is_prepared(optimizer):
        wrap: Any = functools.partial(
            distribute,
            model,
            cluster=cluster,
            name=name,
            tables=tables,
            table_options=table_options,
            defer=defer,
            dense=dense,
        )
        return cast(
            DistributedOptimizer, accelerated.insert(optimizer, wrap, options)
        )
    if hasattr(optimizer, "_paramo_run"):
        raise invalid(
            "this optimizer is the result of an earlier call of distribute",
            "pass a new optimizer of torch.optim",
        )
    foreign.check_model(model, dense)
    unallocated.allocate_shared(model)
    cluster = cluster or default_cluster()
    label = options["run"]
    abandon = options.get("abandon", False)
    process.prepare(cluster, name, label, optimizer, timeout, existing, abandon)
    name = name or default_model_name(cluster)
    optimizer = combined.unwrap(optimizer, dense)
    order.check_not_loaded(optimizer)
    for group in optimizer.param_groups:
        for parameter in group["params"]:
            if built := by_handle.get(id(parameter)):
                check_connection(built, cluster)
    for group in optimizer.param_groups if dense == "servers" else ():
        translate.rule_of(optimizer, group)
    if dense == "external":
        tables, table_options = order.own_choices(
            model, Ranks(cluster, timeout), tables, table_options or {}
        )
        order.check_before(model, optimizer, tables)
    bound = BoundModel.of(cluster, name, model, dense, existing)
    resets = existing == "reset"
    reasons = selection.choose(
        model, optimizer, tables, dense, () if resets else _stored_dense(bound)
    )
    weights = {x.weight for x, reason in reasons.items() if reason is None}
    combined.check_unclipped(optimizer, weights)
    extras = per_table.by_module(model, table_options or {}, weights)
    for group in optimizer.param_groups:
        if not weights.isdisjoint(group["params"]):
            translate.rule_of(optimizer, group)
    plain = selection.plain_names(model)
    for path, module in selection.embeddings(model):
        is_stored = f"{plain[path]}.weight".lstrip(".") in bound.entries
        if reasons[module] is None and (resets or not is_stored):
            per_table.check_rows_stay(module, plain[path], extras[module])
    configs = torchrec_configs.by_embedding(model)
    names: dict[nn.Module, str] = {}
    starts: dict[nn.Module, FirstRows] = {}
    for path, module in selection.embeddings(model):
        if reasons[module] is not None:
            continue
        names[module] = _table_name(bound, name, path, plain[path])
        if not has_values(module.weight):
            extra = extras[module]
            config = None if extra.get("init") else configs.get(module)
            record = unallocated.record_for(module, config)
            starts[module] = start = FirstRows(plain[path], record, extra)
            resumed = None if resets else names[module]
            _check_start(bound, plain[path], module, start, resumed)
    FirstRows.check_independent(starts.values())
    unallocated.allocate_dense(bound, optimizer, weights, resets)
    if dense == "external":
        order.keep_from_ddp(model, weights)
    else:
        ddp.guard(model, weights, lambda: uses_ddp(cluster))
    unplaced = list(filter(is_unplaced, weights))
    held = {p for group in optimizer.param_groups for p in group["params"]}
    set_deferring(model, held, defer)
    sharers = selection.sharers(model)
    for path, module in selection.embeddings(model):
        if reasons[module] is not None:
            continue
        own = translate.optimizer_in_backward(module.weight)
        if own is None and module.weight not in held:
            raise invalid(
                f"the optimizer does not hold {plain[path]!r}",
                "give it model.parameters(), frozen ones included; or first "
                "call distribute for the optimizer that holds it",
            )
        extra = extras[module]
        record = record_of(module.weight)
        if first := starts.get(module):
            (own or optimizer).state.pop(module.weight, None)
            extra |= first.options()
        starts_empty = per_table.choose_init(module, extra)
        with released(module.weight):
            rows = to_table(
                module,
                defer,
                sharers[module],
                cluster=cluster,
                name=names[module],
                **extra,
            )
        notice = None
        if module in configs and "storage" not in extra:
            notice = torchrec_configs.storage_notice(configs[module], path)
        rows.target.on_first_rows = functools.partial(
            _announce, cluster, first, notice
        )
        if first:
            first.give_to(rows)
        if record and record.files:
            rows.local.start_from(record.files)
            rows.target.is_init_inferred = extra.get("init") is None
        if starts_empty:
            rows.local.keep_only_padding()
        if own is not None:
            rows.pusher.follow(own)
        if tables is not None or record:
            rows.checks.accept_rule()
    table_types.follow_dense_layers(model, unplaced)
    torchrec_configs.leave_meta_device(model)
    collection.join_calls(model)
    saving.wrap(model)
    why = {x.weight: reason for x, reason in reasons.items() if reason}
    options["name"] = name
    with bound.offered():
        if dense == "external":
            return ExternalOptimizer(model, optimizer, cluster, **options)
        if dense == "allreduce":
            return HybridOptimizer(model, optimizer, cluster, **options)
        return of_converted(model, why, optimizer, cluster, **options)


def _table_name(model: BoundModel, name: str, path: str, plain: str) -> str:
    """A stored table may be named after a wrapper or a further optimizer."""
    own = f"{model.name}.rows.{plain}"
    for earlier in () if model.is_copy else (path, plain):
        other = f"{name}.rows.{earlier}"
        if other != own and find_table(model.cluster, table_name(other)):
            return other
    return own


def _check_start(
    model: BoundModel,
    path: str,
    module: Any,
    start: FirstRows,
    resumed: str | None,
) -> None:
    """Compares an embedding without values with the table named `resumed`.

    Raises:
        InvalidArgument: the table is new, and its initializer is unknown or its
            files have changed.
    """
    entry = model.entries.get(f"{path}.weight".lstrip("."))
    if resumed and entry and entry.placement == "table" and entry.table:
        resumed = entry.table
        grows = 0 < (entry.shape[0] or 0) < len(module.weight)
    else:
        grows = False
    files = record.files if (record := record_of(module.weight)) else None
    if files and not (resumed and entry):  # before a reset drops anything
        files.check_unchanged()
    if grows and files:
        raise invalid(
            f"the stored table of {path!r} lacks some of the pretrained rows",
            f"{HOW_TO_RESIZE}. Without that save, the reset discards them",
        )
    if not (start.is_unknown or (grows and start.initializer)):
        return
    table = find_table(model.cluster, table_name(resumed)) if resumed else None
    if table and table.dim != module.weight.shape[1]:
        table = None
    if start.is_unknown:
        start.check(table)
    if table and grows:
        start.announce_growth(table)


def _announce(
    cluster: Cluster,
    start: FirstRows | None,
    notice: str | None,
    stored: Initializer,
) -> None:
    """Describes a table that has no rows yet, on one of its workers."""
    if team_of(cluster).own_rank:
        return
    if notice:
        say(notice)
    if start:
        start.announce(stored)


def _stored_dense(model: BoundModel) -> list[str]:
    """If the stored tensors have no names, any parameter may be dense."""
    if model.stored is None and positional_tensors(model.cluster, model.name):
        return list(model.parts.names.values())
    return [
        name
        for name, entry in model.entries.items()
        if entry.placement in ("servers", "workers")
    ]
