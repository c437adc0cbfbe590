"""Takes the lookups and searches of attached table modules."""

from __future__ import annotations

from threading import get_ident
from typing import Any

import torch
from torch import Tensor, nn

from paramo.table import TopK
from paramo.torch import private
from paramo.torch.serving.binding import Binding, Weights
from paramo.torch.serving.calls import in_request
from paramo.torch.serving.follower import Follower
from paramo.torch.serving.source import refusal
from paramo.torch.step.module import TableModule
from paramo.torch.tensor import jagged


class ServedTables:
    """The `_served` of one module, which its `forward` and `topk` call.

    Attributes:
        name: of the module's weight.
    """

    def __init__(self, module: Any, name: str, follower: Follower) -> None:
        self._module = module
        self.name = name
        self._follower = follower

    def __deepcopy__(self, memo: Any) -> None:
        """A copy of the module has its own rows."""

    def embed(self, ids: Tensor) -> Tensor:
        if ids.is_nested:
            return jagged.embed(ids, self.embed)
        return self._look_up(None, ids, None, None)

    def pool(
        self,
        ids: Tensor,
        offsets: Tensor | None = None,
        weights: Tensor | None = None,
    ) -> Tensor:
        if ids.is_nested:
            has_last = self._module.include_last_offset
            ids, offsets, weights = jagged.bags(ids, weights, has_last)
        return self._look_up(self._module.mode, ids, offsets, weights)

    def topk(self, *args: Any, effort: int | None, **options: Any) -> TopK:
        """`effort` is None for an exact search. A cluster has no other."""

        def search() -> Any:
            request = self._follower.current()
            if effort is not None and request.weights.view.number:
                options.update(approximate=True, effort=effort)
            table = request.weights.tables[self.name].table
            return table.topk(*args, deadline=request.seconds_left(), **options)

        found: TopK = in_request(self._follower, search, (), {})
        return found

    def _look_up(
        self,
        mode: str | None,
        ids: Tensor,
        offsets: Tensor | None,
        weights: Tensor | None,
    ) -> Tensor:
        module = self._module
        rows = module._rows
        is_usual = type(ids) is Tensor and ids.dtype is torch.int64
        if not is_usual or private.tracing_state():
            _check_ids(ids, rows.name)
        has_last = mode is not None and module.include_last_offset
        how = mode, module.padding_idx, has_last
        given = self.name, rows, how, ids, offsets, weights
        request = self._follower.context.get()
        if request and request.thread == get_ident():
            return request.look_up(*given)
        output: Tensor = in_request(
            self._follower,
            lambda: self._follower.current().look_up(*given),
            (),
            {},
        )
        return output


def _check_ids(ids: Tensor, table: str) -> None:
    if private.tracing_state() or isinstance(ids, private.FakeTensor):
        raise refusal(
            f"the lookup in {table} cannot be traced",
            "export the result of attached.dense_part",
        )
    if ids.dtype.is_floating_point or ids.dtype == torch.bool:
        raise refusal(
            f"the keys for {table} have type {ids.dtype}",
            "convert them with .long()",
        )


def serve_tables(
    model: nn.Module, binding: Binding, weights: Weights, follower: Follower
) -> None:
    """Redirects the modules whose tables belong to the stored model."""
    names = {binding.rows[name]: name for name in weights.tables}
    for module in model.modules():
        if isinstance(module, TableModule) and module._rows in names:
            module._served = ServedTables(module, names[module._rows], follower)
