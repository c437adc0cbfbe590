"""What the embedding modules share: their tables and state_dict."""

from __future__ import annotations

import copy
from collections.abc import Iterator
from typing import Any

import torch
from torch import nn

from paramo.cluster import Cluster
from paramo.torch import callers, checkpoint
from paramo.torch.messages import invalid, warn
from paramo.torch.reads import reads
from paramo.torch.rows import Rows
from paramo.torch.weight import TableWeight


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
        # for gradients of the tables.
        if recurse or not callers.reducer_lists_parameters():
            yield from super().named_parameters(prefix, recurse,
                                                remove_duplicate)

    def named_modules(self, *args: Any, **kwargs: Any) -> Iterator[Any]:
        if not callers.ddp_broadcasts_parameters():
            yield from super().named_modules(*args, **kwargs)

    def _apply(self, fn: Any, recurse: bool = True) -> Any:
        """Lets `to` and `to_empty` change only a weight's dtype and device."""
        for rows in self._rows.values():
            weight = rows.gradient.handle
            like = fn(torch.empty(0, dtype=weight.dtype, device=weight.device))
            weight.move(like.dtype, weight.device if like.is_meta
                        else like.device)
        listed = self._parameters
        self._parameters = {name: p for name, p in listed.items()
                            if not isinstance(p, TableWeight)}
        try:
            return super()._apply(fn, recurse)  # type: ignore[no-untyped-call]
        finally:
            listed.update(self._parameters)
            self._parameters = listed

    def __deepcopy__(self, memo: dict[int, Any]) -> TableModule:
        self._settle()
        other = memo[id(self)] = type(self).__new__(type(self))
        memo[id(self.cluster)] = self.cluster
        copy.deepcopy(self._rows, memo)  # maps the weights first
        other.__dict__.update(copy.deepcopy(self.__dict__, memo))
        return other

    def _settle(self) -> None:
        self.flush()
        reads(self.cluster).settle()

    def _save_to_state_dict(self, destination: Any, prefix: str,
                            *_: Any, **__: Any) -> None:
        if self.cluster.closed:
            warn("state_dict omits the embedding rows; call it before the "
                 "connection is closed")
            return
        self._settle()
        packs = callers.in_distributed_checkpoint()
        for index, (name, rows) in enumerate(self._rows.items()):
            rows.checks.check_saved()
            if packs:
                destination[prefix + _parameter_name(name, index)] = (
                    checkpoint.save_rows_in_one_entry(rows, self._snapshots))
                continue
            entries = checkpoint.save_rows(rows, self._snapshots)
            rows.checks.watch(entries.get("weight", entries.get("values")))
            for key, value in entries.items():
                destination[prefix + name + key] = value

    def _load_from_state_dict(self, state_dict: Any, prefix: str,
                              *results: Any, **_: Any) -> None:
        missing, unexpected = results[2:4]
        self._settle()
        left = {key[len(prefix):]: value for key, value in state_dict.items()
                if key.startswith(prefix)}
        for index, (name, rows) in enumerate(self._rows.items()):
            packed = _parameter_name(name, index)
            entries = dict(left.pop(packed)) if isinstance(
                left.get(packed), tuple) else {
                    key: left.pop(name + key) for key in checkpoint.ENTRIES
                    if name + key in left}
            if entries and (rows.was_resumed and not self.training
                            and not rows.is_closed
                            and rows.table is not None):
                raise invalid(
                    f"loading would overwrite the trained rows of {rows.name}",
                    "evaluate a checkpoint in a plain model, or the cluster's "
                    "weights with paramo.torch.attach; to roll training back, "
                    "call model.train() first")
            if entries:
                rows.checks.watch(None)
                checkpoint.load_rows(rows, entries)
            elif rows.pushes_in_backward:  # 0.1.0 saved no rows
                warn(f"the state_dict has no rows for {rows.name}; the table "
                     "is unchanged")
            else:
                missing.append(f"{prefix}{name}weight")
        unexpected.extend(prefix + key for key in left)


def _parameter_name(prefix: str, index: int) -> str:
    return f"rows{index}" if prefix else "weight"
