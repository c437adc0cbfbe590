"""What the embedding modules share: their table and state_dict."""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor, nn

from paramo.cluster import Cluster
from paramo.torch import assumptions, callers, foreign, private
from paramo.torch.registry import registry
from paramo.torch.step import ddp_outputs
from paramo.torch.step.reads import reads
from paramo.torch.table.checkpoints import (
    checkpoint,
    planners,
    torch_save,
    unsaved,
)
from paramo.torch.table.checkpoints.model_load import ModelLoad
from paramo.torch.table.checkpoints.templates import ORDER_HINT
from paramo.torch.table.rows import Rows
from paramo.torch.table.weight import TableWeight
from paramo.torch.tensor import data_setter, raw_access
from paramo.torch.tensor.resizable import Resizable
from paramo.torch.tensor.virtual import Virtual


class TableModule(nn.Module):
    """A module whose weight is a table."""

    _rows: Rows
    # Takes the lookups of an attached module; see serving/tables.py.
    _served: Any = None
    _saves_rows = True  # in a state dict
    _is_sharer = False  # an earlier module of its model has the same `_rows`

    def __init__(self, cluster: Cluster) -> None:
        nn.Module.__init__(self)  # nn.Embedding's would allocate the weight
        assumptions.check_release()
        data_setter.register()
        torch_save.wrap()
        ddp_outputs.watch(_tables_in)
        if private.IS_TESTED:
            raw_access.wrap_to_dlpack()
        private.allow_foreach(Virtual)
        self.cluster = cluster

    def named_parameters(
        self,
        prefix: str = "",
        recurse: bool = True,
        remove_duplicate: bool = True,
    ) -> Iterator[tuple[str, nn.Parameter]]:
        # `fully_shard` collects what it shards with recurse=False.
        is_hidden = not recurse and callers.fsdp_shards()
        for name, parameter in super().named_parameters(
            prefix, recurse, remove_duplicate
        ):
            if not (is_hidden and isinstance(parameter, TableWeight)):
                yield name, parameter

    def named_modules(self, *args: Any, **kwargs: Any) -> Iterator[Any]:
        foreign.check_not_sharding()
        yield from super().named_modules(*args, **kwargs)

    def _apply(self, fn: Any, recurse: bool = True) -> Any:
        """Lets `to` and `to_empty` change only a weight's dtype and device."""
        weight = self._rows.gradient.handle
        like = fn(torch.empty(0, dtype=weight.dtype, device=weight.device))
        weight.move(like.dtype, weight.device if like.is_meta else like.device)
        with self._without_tables():
            return super()._apply(fn, recurse)  # type: ignore[no-untyped-call]

    @contextlib.contextmanager
    def _without_tables(self) -> Iterator[None]:
        """Lets `nn.Module` handle the parameters that a subclass adds."""
        listed = self._parameters
        self._parameters = {
            name: p
            for name, p in listed.items()
            if not isinstance(p, TableWeight)
        }
        try:
            yield
        finally:
            listed.update(self._parameters)
            self._parameters = listed

    @contextlib.contextmanager
    def _leaving_rows_out(self) -> Iterator[None]:
        """Serves a caller of `state_dict` that saves the rows itself."""
        self._saves_rows = False
        try:
            with self._rows.exporting():
                yield
        finally:
            del self._saves_rows

    def __deepcopy__(self, memo: dict[int, Any]) -> TableModule:
        self._settle()
        if (match := self._rows.role.match()) and match.is_refused:
            raise match.error()
        other = memo[id(self)] = type(self).__new__(type(self))
        memo[id(self.cluster)] = self.cluster
        copy.deepcopy(self._rows, memo)  # maps the weights first
        other.__dict__.update(copy.deepcopy(self.__dict__, memo))
        return other

    def _settle(self) -> None:
        reads(self.cluster).settle()

    def _save_to_state_dict(
        self, destination: Any, prefix: str, keep_vars: bool = False
    ) -> None:
        if self._saves_rows and not self._repeat_weight(destination, prefix):
            self._save_tables(destination, prefix)
        with self._without_tables():
            nn.Module._save_to_state_dict(self, destination, prefix, keep_vars)

    def _repeat_weight(self, destination: Any, prefix: str) -> bool:
        """As in PyTorch, the entries of a shared weight have one memory.
        Returns False unless `destination` already has all rows."""
        is_own = self._rows.checks.saved_rows.is_current
        for key, entry in destination.items() if self._is_sharer else ():
            path, _, name = key.rpartition(".")
            if name == "weight" and type(entry) is Tensor and is_own(entry):
                destination[prefix + name] = entry
                metadata = getattr(destination, "_metadata", {})
                if name in metadata.get(path, ()):
                    own = metadata.setdefault(prefix[:-1], {})
                    own[name] = metadata[path][name]
                return True
        return False

    def _save_tables(self, destination: Any, prefix: str) -> None:
        rows = self._rows
        if self.cluster.closed:
            destination[prefix + "weight"] = unsaved.Unsaved(
                f"the state lacks the rows of {rows.name}, whose connection "
                "is closed",
                "call state_dict before the connection is closed",
            ).like(rows.gradient.handle)
            return
        self._settle()
        planners.wrap()
        metadata: dict[str, Any] = {}
        with rows.exporting():
            entries = checkpoint.save_rows(rows, metadata)
        if metadata and hasattr(destination, "_metadata"):
            own = destination._metadata.setdefault(prefix[:-1], {})
            own["weight"] = metadata
        is_plain = "weight" in entries  # as in torch.nn
        needs_caller = rows.role.awaits_load or not is_plain
        is_template = needs_caller and callers.in_distributed_checkpoint()
        if is_template and not is_plain:
            destination[prefix + "weight"] = checkpoint.in_one_entry(entries)
            rows.checks.saved_rows.note_copy(entries.values(), rows.role.match)
            return
        match = rows.role.match()
        if match and match.is_refused and not is_template:
            placeholder = unsaved.AwaitingLoad(match.error())
            for key in entries.keys() & {"weight", "values"}:
                entries[key] = placeholder.like(entries[key])
        copied = entries.get("weight", entries.get("values"))
        if type(copied) is Tensor:
            rows.checks.copies.add(copied)
        for key, value in entries.items():
            is_fixed = key in ("weight", "seed", "init") or value.is_meta
            destination[prefix + key] = (
                value if is_fixed else value.as_subclass(Resizable)
            )
        rows.checks.saved_rows.note_copy(
            (destination[prefix + key] for key in entries), rows.role.match
        )
        if "snapshot" in entries and rows.spec.is_bounded:
            destination[prefix + ORDER_HINT] = torch.ones(
                1, dtype=torch.bool, device="cpu"
            )

    def _check_loaded_tables(
        self, state: dict[str, Any], prefix: str, is_final: bool
    ) -> Iterator[str]:
        """Takes the table's entries out of `state`, or yields a missing key."""
        if entries := checkpoint.take_entries(state, prefix):
            if is_final:
                checkpoint.check_rows(self._rows, entries, self.training)
            checkpoint.check_source(self._rows, entries)
        else:
            yield f"{prefix}weight"

    def _load_from_state_dict(
        self, state_dict: Any, prefix: str, *results: Any, **_: Any
    ) -> None:
        metadata = results[0]
        missing = results[2]
        errors = results[4]
        self._settle()
        left = {
            key[len(prefix) :]: value
            for key, value in state_dict.items()
            if key.startswith(prefix)
        }
        with ModelLoad.join(errors) as load:
            if load.has_dense and (team := registry(self.cluster).team):
                team.allow_loads()  # or the model would mix two states
            rows = self._rows
            if entries := checkpoint.take_entries(left, ""):
                checkpoint.check_rows(rows, entries, self.training)
                own = metadata.get("weight", {})
                with rows.loading():
                    checkpoint.load_rows(rows, entries, own)
            else:
                missing.append(f"{prefix}weight")
        with self._without_tables():
            nn.Module._load_from_state_dict(
                self,
                {prefix + key: x for key, x in left.items()},
                prefix,
                *results,
            )


def _tables_in(model: nn.Module) -> list[Rows]:
    return [x._rows for x in model.modules() if isinstance(x, TableModule)]
