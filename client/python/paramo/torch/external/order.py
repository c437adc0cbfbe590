"""Checks that the program wraps its model and calls `distribute` in order."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from torch import Tensor, nn
from torch.optim import Optimizer

from paramo.errors import InvalidArgument
from paramo.torch import ddp, private
from paramo.torch.data.position import PLACEMENT
from paramo.torch.external.ranks import Ranks
from paramo.torch.messages import invalid
from paramo.torch.run.process import parameters_of
from paramo.torch.step.module import TableModule
from paramo.torch.table import selection
from paramo.torch.table.selection import Tables
from paramo.torch.tensor import sharded

ORDER = """make the calls in this order:
    1. parallelize_module and fully_shard, without the tables, for example
       fully_shard(model, ignored_params={model.items.weight})
    2. plain = torch.optim.Adagrad(model.parameters())
    3. optimizer = paramo.torch.distribute(model, plain, dense="external")
    4. DistributedDataParallel, PipelineStage, accelerator.prepare or a
       Trainer. Under Lightning, do 2 and 3 in setup()
    5. load the checkpoint"""


def own_choices(
    model: nn.Module,
    ranks: Ranks,
    tables: Tables | None,
    options: Mapping[str, Any],
) -> tuple[Tables | None, dict[str, Any]]:
    """Removes the patterns that only other pipeline stages match from the
    arguments `tables` and `table_options`."""
    names = selection.embedding_names(model)
    items = [tables] if isinstance(tables, str | nn.Module) else tables
    items = None if items is None else list(items)
    patterns = [x for x in items or () if isinstance(x, str)]
    patterns += [key for key, x in options.items() if isinstance(x, Mapping)]
    own = {x for x in patterns if _matches(x, names)}
    foreign = set().union(*ranks.gather(own)) - own
    kept = items and [x for x in items if x not in foreign]
    return kept, {key: x for key, x in options.items() if key not in foreign}


def check_not_loaded(optimizer: Optimizer) -> None:
    """The plain optimizer cannot use the tables' moments or the position."""
    if isinstance(optimizer.param_groups[0].get(PLACEMENT), str):
        raise invalid(
            'the optimizer has loaded a checkpoint of dense="external" before '
            "distribute",
            ORDER,
        )


def check_before(
    model: nn.Module, optimizer: Optimizer, tables: Tables | None
) -> None:
    """Called before the embeddings become tables."""
    selection.hide_recomputation(model)
    names = selection.embedding_names(model)
    if tables and not names:
        raise invalid(
            "tables= names embeddings, but no rank's module has one",
            "pass the module with the nn.Embedding. In a traced pipeline "
            "stage, first assign the original embedding to its attribute",
        )
    split = {
        x: name for x, name in names.items() if sharded.is_sharded(x.weight)
    }
    is_needed = tables is None and len(split) == len(names)
    items: Any = tables or ()
    for module, name in split.items():
        is_named = any(_matches(x, {module: name}) for x in items)
        if is_named or is_needed or module.sparse:
            raise invalid(f"PyTorch has already sharded {name!r}", ORDER)
    if lost := parameters_of(optimizer) - set(model.parameters()):
        if any(
            x.requires_grad and sharded.is_sharded(x)
            for x in set(model.parameters()) - parameters_of(optimizer)
        ):
            raise invalid(
                f"the optimizer has {len(lost)} parameter(s) that sharding "
                "has since replaced",
                ORDER,
            )


def keep_from_ddp(model: nn.Module, tables: Collection[Tensor]) -> None:
    """A later DDP may wrap the model or any module in it."""
    ddp.guard(model, tables, _refuse_join, ORDER)
    for module in model.modules():
        if module is not model and not isinstance(module, TableModule):
            ddp.ignore(module, tables)


def check_first_step(
    model: nn.Module, optimizer: Optimizer, names: Mapping[Tensor, str]
) -> None:
    """`names` are the dense parameters that `distribute` has found."""
    for parameter in parameters_of(optimizer) - set(model.parameters()):
        if parameter in names and parameter.grad is None:
            if parameter.requires_grad and not sharded.is_sharded(parameter):
                raise invalid(
                    f"{names[parameter]} was replaced after distribute, so "
                    "the optimizer no longer trains it",
                    ORDER,
                )


def _refuse_join() -> bool:
    """Called in the first forward pass. Any other use of DDP is accepted."""
    if private.is_joining(private.active_ddp()):
        raise invalid(
            "a rank that has joined under DDP's join() would leave out step()",
            "remove join(), and loop over optimizer.batches(loader), which "
            "evens out the ranks' batches",
        )
    return False


def _matches(item: Any, names: Mapping[Any, str]) -> bool:
    try:
        return bool(selection.matching(item, names, "", ""))
    except InvalidArgument:
        return False
