"""The options of the embeddings that `distribute` converts."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from torch import Tensor, nn

from paramo.torch.messages import invalid, warn
from paramo.torch.table import selection
from paramo.torch.table.rows import ModelScale


def by_module(
    model: nn.Module, options: Mapping[str, Any], weights: Collection[Tensor]
) -> dict[nn.Module, dict[str, Any]]:
    """Returns the options of each embedding whose weight is in `weights`.

    Raises:
        InvalidArgument: a pattern names no table.
    """
    shared = {k: x for k, x in options.items() if not isinstance(x, Mapping)}
    plain = selection.plain_names(model)
    tables = {
        module: plain[path]
        for path, module in model.named_modules()
        if isinstance(module, (nn.Embedding, nn.EmbeddingBag))
        and (hasattr(module, "_rows") or module.weight in weights)
    }
    chosen: dict[nn.Module, dict[str, Any]] = {x: dict(shared) for x in tables}
    for pattern in (key for key in options if key not in shared):
        named = [x for x in tables if selection.matches(pattern, tables[x], x)]
        if not named:
            raise invalid(
                f"table_options has {pattern!r}, which names no table",
                "use one of " + ", ".join(map(repr, tables.values())),
            )
        for module in named:
            chosen[module] |= options[pattern]
    return chosen


def choose_init(module: Any, path: str, options: dict[str, Any]) -> bool:
    """Gives rows that are dropped or not yet admitted the module's scale.

    Returns whether the table must start without the module's rows, which would
    all count as admitted.
    """
    admits = options.get("admit_after", 1) not in (0, 1)
    drops = options.get("expire_after") or options.get("max_rows")
    if module.weight.is_meta or not (admits or drops):
        return False
    if options.get("init") is None:
        scale = float(module.weight.detach().float().square().mean().sqrt())
        options["init"] = ModelScale(max(scale, 1e-30))
        if admits:
            warn(
                f"with admit_after, the rows of {path or 'the model'} start "
                f"from Normal({scale:.3g}) instead of the module's values. "
                'Pass "init" in table_options to confirm this; load '
                "pretrained rows after distribute"
            )
    return admits
