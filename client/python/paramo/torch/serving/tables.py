"""Takes the lookups and searches of attached table modules."""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor, nn

from paramo.table import TopK
from paramo.torch.private import FakeTensor
from paramo.torch.registry import registry
from paramo.torch.serving.binding import Binding, Weights
from paramo.torch.serving.calls import in_request
from paramo.torch.serving.follower import Follower
from paramo.torch.serving.request import Lookup
from paramo.torch.serving.source import refusal
from paramo.torch.step.module import TableModule
from paramo.torch.tensor import jagged


class ServedTables:
    """The `_served` of one module, which its `forward` and `topk` call.

    Attributes:
        names: of the weights, by the keys of the module's `_rows`.
    """

    def __init__(
        self, module: Any, names: dict[str, str], follower: Follower
    ) -> None:
        self._module, self.names, self._follower = module, names, follower

    def __deepcopy__(self, memo: Any) -> None:
        """A copy of the module has its own rows."""

    def embed(self, ids: Tensor) -> Tensor:
        if ids.is_nested:
            return jagged.embed(ids, self.embed)
        return self._look_up("", None, input=ids)

    def pool(
        self,
        key: str,
        ids: Tensor,
        offsets: Tensor | None = None,
        weights: Tensor | None = None,
    ) -> Tensor:
        if ids.is_nested:
            has_last = self._module.include_last_offset
            ids, offsets, weights = jagged.bags(ids, weights, has_last)
        elif key and offsets is not None:
            ids = ids.reshape(-1)
        return self._look_up(
            key,
            self._module.mode,
            input=ids,
            offsets=offsets,
            per_sample_weights=weights,
        )

    def pool_features(self, bags: Any) -> dict[str, Tensor]:
        """Takes the input of `EmbeddingBags`."""
        if hasattr(bags, "length_per_key"):
            end = None if self._module.include_last_offset else -1
            bags = {
                name: (x.values(), x.offsets()[:end], x.weights_or_none())
                for name, x in bags.to_dict().items()
            }
        return {
            name: self.pool(f"{name}.", *([x] if torch.is_tensor(x) else x))
            for name, x in bags.items()
        }

    def topk(self, *args: Any, effort: int | None, **options: Any) -> TopK:
        """`effort` is None for an exact search. A cluster has no other."""

        def search() -> Any:
            request = self._follower.current()
            if effort is not None and request.weights.view.number:
                options.update(approximate=True, effort=effort)
            table = request.weights.tables[self.names[""]].table
            return table.topk(*args, deadline=request.seconds_left(), **options)

        found: TopK = in_request(self._follower, search, (), {})
        return found

    def _look_up(self, key: str, mode: str | None, **inputs: Any) -> Tensor:
        module, dtype = self._module, inputs["input"].dtype
        rows = module._feature(key[:-1]) if key else module._rows[key]
        if torch.jit.is_tracing() or isinstance(inputs["input"], FakeTensor):  # type: ignore
            raise refusal(
                f"the lookup in {rows.name} cannot be traced",
                "export the result of attached.dense_part",
            )
        if dtype.is_floating_point or dtype == torch.bool:
            raise refusal(
                f"the keys for {rows.name} have type {dtype}",
                "convert them with .long()",
            )
        # The model may change its inputs before it uses the output.
        copies = {
            name: x.clone()
            if x.dtype is torch.int64 or x.is_floating_point()
            else x.long()
            for name, x in inputs.items()
            if x is not None
        }
        lookup = Lookup(
            self.names[key],
            rows,
            copies,
            mode,
            module.padding_idx,
            bool(mode and module.include_last_offset),
            torch.float32 if key else rows.gradient.handle.dtype,
        )
        if (request := self._follower.context.get()) and request.is_open:
            return request.look_up(lookup)
        output: Tensor = in_request(
            self._follower,
            lambda: self._follower.current().look_up(lookup),
            (),
            {},
        )
        return output


def serve_tables(
    model: nn.Module, binding: Binding, weights: Weights, follower: Follower
) -> None:
    """Redirects the modules whose tables all belong to the stored model."""
    names = {binding.rows[name]: name for name in weights.tables}
    for module in model.modules():
        if isinstance(module, TableModule):
            own = {k: names[x] for k, x in module._rows.items() if x in names}
            if own:  # a later optimizer of the connection must not adopt them
                registry(module.cluster).bags.discard(module)
            if len(own) == len(module._rows):
                module._served = ServedTables(module, own, follower)
