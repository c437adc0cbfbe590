"""What the embedding modules share: lookups, pooling and state_dict."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.autograd.function import once_differentiable

from paramo.cluster import Cluster
from paramo.torch import callers, checkpoint
from paramo.torch.messages import invalid, warn
from paramo.torch.rows import Rows
from paramo.torch.translate import array, key_array


class Lookup:
    """The distinct keys of an input, and a buffer for their rows."""

    def __init__(self, rows: Rows, ids: Tensor) -> None:
        if ids.dtype.is_floating_point or ids.dtype == torch.bool:
            raise invalid(f"the keys for {rows.name} have type {ids.dtype}",
                          "convert them with .long()")
        if torch.jit.is_tracing():  # type: ignore
            raise invalid(f"the lookup in {rows.name} cannot be traced",
                          "load the state_dict into a plain model first")
        rows.checks.check_saved()
        self.rows = rows
        self.keys, self.inverse = ids.long().unique(return_inverse=True)
        self.values = torch.empty(len(self.keys), rows.dim,
                                  dtype=torch.float32, device=ids.device)
        self.part = rows.source()._pull_part(key_array(self.keys),
                                             array(self.values))[0]

    def position(self, key: int | None) -> int | None:
        if key is None:
            return None
        found = (self.keys == key).nonzero()
        return int(found[0]) if len(found) else None

    def pool(self, values: Tensor, offsets: Tensor | None = None,
             weights: Tensor | None = None, *, mode: str,
             padding_idx: int | None, include_last_offset: bool) -> Tensor:
        padding = self.position(padding_idx)
        if offsets is not None:
            offsets = offsets.long()
            # Bags of one key avoid the sort in embedding_bag's backward pass.
            if (weights is None and padding is None and not include_last_offset
                    and offsets.shape == self.inverse.shape and offsets.equal(
                        torch.arange(len(offsets), device=offsets.device))):
                return values.index_select(0, self.inverse)
        return nn.functional.embedding_bag(
            self.inverse, values, offsets, mode=mode, padding_idx=padding,
            per_sample_weights=weights, include_last_offset=include_last_offset)


Gradients = list[tuple[Lookup, Tensor]]


class _Track(torch.autograd.Function):
    """Puts pulled rows into the graph and reports their gradients."""

    @staticmethod
    def forward(ctx: Any, _anchor: Tensor, lookups: Sequence[Lookup],
                receive: Callable[[Gradients], None]) -> tuple[Tensor, ...]:
        ctx.lookups, ctx.receive = lookups, receive
        ctx.trains = [x.rows.gradient.trains() for x in lookups]
        ctx.set_materialize_grads(False)
        return tuple(x.rows.overlay(x.keys, x.values).detach() for x in lookups)

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, *grads: Tensor | None) -> tuple[None, ...]:
        ctx.receive([(ctx.lookups[i], grad) for i, grad in enumerate(grads)
                     if grad is not None and ctx.trains[i]
                     and ctx.lookups[i].rows.gradient.trains()])
        return None, None, None


class TableModule(nn.Module):
    """A module whose weights are tables."""

    def __init__(self, cluster: Cluster, snapshots: str | None) -> None:
        nn.Module.__init__(self)  # nn.Embedding's would allocate the weight
        self.cluster = cluster
        self._snapshots = snapshots
        self._rows: dict[str, Rows] = {}  # by prefix in the state_dict

    def flush(self) -> None:
        """Waits for the pushes that backward passes have started."""

    def named_parameters(self, prefix: str = "", recurse: bool = True,
                         remove_duplicate: bool = True
                         ) -> Iterator[tuple[str, nn.Parameter]]:
        # DDP collects what it reduces with recurse=False, and must not wait
        # for gradients of the placeholders.
        if recurse or not callers.reducer_lists_parameters():
            yield from super().named_parameters(prefix, recurse,
                                                remove_duplicate)

    def __deepcopy__(self, memo: dict[int, Any]) -> TableModule:
        self.flush()
        other = memo[id(self)] = type(self).__new__(type(self))
        memo[id(self.cluster)] = self.cluster
        copy.deepcopy(self._rows, memo)  # maps the placeholders first
        other.__dict__.update(copy.deepcopy(self.__dict__, memo))
        return other

    def _track(self, lookups: Sequence[Lookup],
               receive: Callable[[Gradients], None]) -> Sequence[Tensor]:
        anchor = torch.empty(0, requires_grad=any(
            lookup.rows.gradient.trains() for lookup in lookups))
        values: Sequence[Tensor] = _Track.apply(anchor, lookups, receive)
        return values

    def _save_to_state_dict(self, destination: Any, prefix: str,
                            *_: Any, **__: Any) -> None:
        if self.cluster.closed:
            warn("state_dict omits the embedding rows; call it before the "
                 "connection is closed")
            return
        self.flush()
        for name, rows in self._rows.items():
            rows.checks.check_saved()
            entries = checkpoint.save_rows(rows, self._snapshots)
            rows.checks.watch(entries.get("weight", entries.get("values")))
            for key, value in entries.items():
                destination[prefix + name + key] = value

    def _load_from_state_dict(self, state_dict: Any, prefix: str,
                              *results: Any, **_: Any) -> None:
        missing, unexpected = results[2:4]
        self.flush()
        left = {key[len(prefix):]: value for key, value in state_dict.items()
                if key.startswith(prefix)}
        for name, rows in self._rows.items():
            entries = {key: left.pop(name + key) for key in checkpoint.ENTRIES
                       if name + key in left}
            if entries:
                rows.checks.watch(None)
                checkpoint.load_rows(rows, entries)
            elif rows.pushes_in_backward:  # 0.1.0 saved no rows
                warn(f"the state_dict has no rows for {rows.name}; the table "
                     "is unchanged")
            else:
                missing.append(f"{prefix}{name}weight")
        unexpected.extend(prefix + key for key in left)
