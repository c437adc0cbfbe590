"""The options of the embeddings that `distribute` converts."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from torch import Tensor, nn

from paramo.cluster import Cluster
from paramo.torch.messages import invalid, warn
from paramo.torch.table import selection
from paramo.torch.table.initial.built import has_values, record_of
from paramo.torch.table.target import ModelScale

_SCALE_MAX = 1000  # initial values must fit 16-bit storage
_OPTIONS = {*(Cluster.table.__kwdefaults__ or ()), "existing", "snapshots"}


def by_module(
    model: nn.Module, options: Mapping[str, Any], weights: Collection[Tensor]
) -> dict[nn.Module, dict[str, Any]]:
    """Returns the options of each embedding whose weight is in `weights`.

    Raises:
        InvalidArgument: a pattern names no table, or an option is unknown.
    """
    shared = {k: x for k, x in options.items() if not isinstance(x, Mapping)}
    tables = {
        module: name
        for module, name in selection.embedding_names(model).items()
        if hasattr(module, "_rows") or module.weight in weights
    }
    by_weight = {x.weight: dict(shared) for x in tables}
    chosen = {x: by_weight[x.weight] for x in tables}
    for pattern in (key for key in options if key not in shared):
        for module in selection.matching(
            pattern, tables, "table_options", "table"
        ):
            chosen[module] |= options[pattern]
    for module, name in tables.items():
        if unknown := sorted(chosen[module].keys() - _OPTIONS):
            raise invalid(
                f"table_options has the unknown option {unknown[0]!r}",
                f"use {', '.join(sorted(_OPTIONS))}",
            )
        built = getattr(module, "_rows", None)
        if built and built.store is None and chosen[module].get("snapshots"):
            warn(
                f"table_options does not apply to {name or 'the model'}, which "
                "already is a table; pass snapshots= to its constructor"
            )
    return chosen


def check_rows_stay(module: Any, path: str, options: Mapping[str, Any]) -> None:
    """Called for a new table. Pretrained rows look like initial ones, so the
    program must say what the table starts from.

    Raises:
        InvalidArgument: an option would discard the module's rows.
    """
    weight = module.weight
    lacks_room = 0 < (options.get("max_rows") or 0) < len(weight)
    if lacks_room and (record := record_of(weight)) and record.files:
        raise invalid(
            f"max_rows would discard pretrained rows of {path}",
            "leave out max_rows",
        )
    if not has_values(weight) or options.get("init") is not None:
        return
    if _admits(options) and weight.requires_grad:
        option = "admit_after"
    elif lacks_room:
        option = "max_rows"
    else:
        return
    raise invalid(
        f"{option} would discard rows that {path or 'the model'} has now",
        f'add "init": paramo.Normal({_measure_scale(weight):.3g}) to its '
        f"table_options. To keep pretrained rows, leave out {option}"
        + ", or load them after distribute"
        * (option == "admit_after"),
    )


def choose_init(module: Any, options: dict[str, Any]) -> bool:
    """Gives rows that are dropped or not yet admitted the module's scale.

    A table without limits needs it too, because it can get limits later.
    Returns whether the table must start without the module's rows, which would
    all count as admitted. A frozen module keeps them, because no gradient would
    ever admit them.
    """
    admits = _admits(options) and module.weight.requires_grad
    if not has_values(module.weight):
        return False
    if options.get("init") is None:
        scale = _measure_scale(module.weight)
        drops = options.get("expire_after") or options.get("max_rows")
        if admits or drops or not 0.8 < scale < 1.25:  # the default is 1
            options["init"] = ModelScale(scale)
    return admits


def _admits(options: Mapping[str, Any]) -> bool:
    return options.get("admit_after", 1) not in (0, 1)


def _measure_scale(weight: Tensor) -> float:
    """Returns the root mean square of about a million of the values."""
    sample = weight.detach()[:: weight.numel() // 2**20 + 1]
    scale = float(sample.float().square().mean().sqrt())
    return max(scale, 1e-30) if scale < _SCALE_MAX else 1.0  # also for NaN
