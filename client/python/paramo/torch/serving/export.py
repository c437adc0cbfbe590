"""Splits an attached model into its lookups and an exportable dense part."""

from __future__ import annotations

import contextlib
import contextvars
import copy
from collections.abc import Callable, Iterator
from typing import Any

import torch
from torch import Tensor, nn

from paramo.errors import FailedPrecondition
from paramo.torch.embedding import Embedding, EmbeddingBag
from paramo.torch.serving.calls import GuardedMethod
from paramo.torch.serving.request import Recorded, Request
from paramo.torch.serving.source import refusal
from paramo.torch.serving.tables import ServedTables
from paramo.torch.step.module import TableModule
from paramo.torch.table.weight import TableWeight

_PLAIN_FORWARDS = Embedding.forward, EmbeddingBag.forward
# The rows that the running `DensePart` has not used yet, with their tables.
_given: contextvars.ContextVar[Iterator[tuple[str, Tensor]]] = (
    contextvars.ContextVar("paramo.rows")
)


class DensePart(nn.Module):
    """A copy of an attached model that takes the results of its lookups.

    `Attached.dense_part` makes it. A later refresh does not change it.

    Attributes:
        tables: the weight that each lookup reads, in the order of the calls.
        version: that of the dense values; None for the live model.
    """

    def __init__(
        self,
        model: nn.Module,
        open_request: Callable[[], contextlib.AbstractContextManager[Request]],
        copies: Callable[[], dict[int, Any]],
        args: Any,
    ) -> None:
        super().__init__()

        # Being a closure keeps the attached model out of copies of this module.
        @contextlib.contextmanager
        def record(args: Any, count: int | None) -> Iterator[Any]:
            with open_request() as request:
                request.outputs = []
                request.outputs_max = count
                with contextlib.suppress(Recorded):
                    model(*args)
                yield request.weights.view, request.outputs

        self._record = record
        with record(args, None) as (view, outputs):
            self.version: int | None = view.number
            self._snapshot_id = view.snapshot_id
            self.tables: list[str] = [name for name, _ in outputs]
            self.model = _copy_without_tables(model, copies())
        self.training = False

    def look_up(self, *inputs: Any) -> list[Tensor]:
        """Runs the attached model up to its last lookup.

        Returns:
            The output of each lookup: [bags, dim], or [..., dim] if unpooled.

        Raises:
            FailedPrecondition: the attached model now has another version.
            InvalidArgument: these inputs lead to other lookups.
        """
        with self._record(inputs, len(self.tables)) as (view, outputs):
            if view.snapshot_id != self._snapshot_id:
                raise FailedPrecondition(
                    f"the dense part has version {self.version}, but the "
                    f"attached model has another, numbered {view.number}",
                    action="look up rows",
                    hint="export it again, or attach a fixed version",
                )
            if [name for name, _ in outputs] != self.tables:
                raise _other_lookups()
            return [output.clone() for _, output in outputs]

    def forward(self, rows: list[Tensor], inputs: tuple[Any, ...]) -> Any:
        """Returns `model(*inputs)`, given the result of `look_up(*inputs)`."""
        if len(rows) != len(self.tables):
            raise _other_lookups()
        token = _given.set(zip(self.tables, rows, strict=True))
        try:
            return self.model(*inputs)
        finally:
            _given.reset(token)


class _GivenRows(ServedTables):
    def __init__(self, module: nn.Module, name: str) -> None:
        self._module = module
        self.name = name

    def topk(self, *args: Any, **options: Any) -> Any:
        raise refusal("topk cannot be exported", "call it outside `forward`")

    def _look_up(self, mode: str | None, *inputs: Any) -> Tensor:
        name, rows = next(_given.get(), ("", None))
        if rows is None or name != self.name:
            raise _other_lookups()
        return rows


def _copy_without_tables(model: nn.Module, memo: dict[int, Any]) -> nn.Module:
    """Table modules keep their classes, whose code may do more than look up."""
    tables = [x for x in model.modules() if isinstance(x, TableModule)]
    memo |= {id(x): object.__new__(type(x)) for x in tables}
    for module in tables:
        if module._served is None:
            raise refusal(
                f"{module} has a table outside the stored model",
                "build the model as the trainer does",
            )
        memo[id(module.cluster)] = module.cluster
        state = _dense_items(vars(module))
        state.update(_rows=None, _parameters=_dense_items(module._parameters))
        other = memo[id(module)]
        vars(other).update(copy.deepcopy(state, memo))
        # A subclass's `forward` may index the weight, or read its dtype.
        if type(module).forward not in _PLAIN_FORWARDS:
            weight: Any = module.weight
            vars(other)["weight"] = torch.empty(
                weight.shape, dtype=weight.dtype, device="meta"
            )
        other._served = _GivenRows(other, module._served.name)
    return copy.deepcopy(model, memo)


def _dense_items(items: dict[str, Any]) -> dict[str, Any]:
    omitted = TableWeight, GuardedMethod
    return {k: x for k, x in items.items() if not isinstance(x, omitted)}


def _other_lookups() -> Exception:
    return refusal(
        "the lookups differ from those of the example inputs",
        "make a dense part for each path through the model",
    )
