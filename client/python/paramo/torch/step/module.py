"""What the embedding modules share: their tables and state_dict."""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Iterator
from typing import Any

import torch
from torch import distributed, nn

from paramo.cluster import Cluster
from paramo.torch import assumptions, callers, foreign, private
from paramo.torch.messages import warn
from paramo.torch.registry import registry
from paramo.torch.step import ddp_outputs
from paramo.torch.step.reads import reads
from paramo.torch.table import checkpoint, planners
from paramo.torch.table.model_load import ModelLoad
from paramo.torch.table.rows import Rows
from paramo.torch.table.templates import ORDER_HINT
from paramo.torch.table.weight import TableWeight
from paramo.torch.tensor import data_setter, raw_access
from paramo.torch.tensor.resizable import Resizable
from paramo.torch.tensor.virtual import Virtual


class TableModule(nn.Module):
    """A module whose weights are tables."""

    # False for a converted module, which `ddp.guard` keeps from DDP instead.
    _hides_from_ddp = True
    # Takes the lookups of an attached module; see serving/tables.py.
    _served: Any = None

    def __init__(self, cluster: Cluster) -> None:
        nn.Module.__init__(self)  # nn.Embedding's would allocate the weight
        assumptions.check_release()
        data_setter.register()
        ddp_outputs.watch(_tables_in)
        if private.IS_TESTED:
            raw_access.wrap_to_dlpack()
        private.allow_foreach(Virtual)
        self.cluster = cluster
        self._rows: dict[str, Rows] = {}  # by prefix in the state_dict

    def flush(self) -> None:
        """Waits for the pushes that backward passes have started."""

    def named_parameters(
        self,
        prefix: str = "",
        recurse: bool = True,
        remove_duplicate: bool = True,
    ) -> Iterator[tuple[str, nn.Parameter]]:
        # DDP collects what it reduces with recurse=False, and must not wait
        # for gradients of the tables.
        if recurse or not self._hides_from_caller():
            yield from super().named_parameters(
                prefix, recurse, remove_duplicate
            )

    def named_modules(self, *args: Any, **kwargs: Any) -> Iterator[Any]:
        if not self._hides_from_ddp:
            foreign.check_not_sharding()
        if not (
            self._hides_from_ddp
            and distributed.is_available()
            and distributed.is_initialized()  # even with one rank
            and callers.lister() == callers.BROADCASTER
        ):
            yield from super().named_modules(*args, **kwargs)

    def _hides_from_caller(self) -> bool:
        """A late `fully_shard` would fail obscurely on a converted table. If it
        is hidden, the next step reports the right order of calls."""
        if self._hides_from_ddp:
            return (lister := callers.lister()).startswith(
                callers.REDUCERS
            ) and not lister.startswith(callers.CHECKPOINT)
        team = registry(self.cluster).team
        return bool(team and team.is_exclusive) and callers.lister().startswith(
            "torch.distributed.fsdp."
        )

    def _apply(self, fn: Any, recurse: bool = True) -> Any:
        """Lets `to` and `to_empty` change only a weight's dtype and device."""
        for rows in self._rows.values():
            weight = rows.gradient.handle
            like = fn(torch.empty(0, dtype=weight.dtype, device=weight.device))
            weight.move(
                like.dtype, weight.device if like.is_meta else like.device
            )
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

    def _save_to_state_dict(
        self, destination: Any, prefix: str, keep_vars: bool = False
    ) -> None:
        self._save_tables(destination, prefix)
        with self._without_tables():
            nn.Module._save_to_state_dict(self, destination, prefix, keep_vars)

    def _save_tables(self, destination: Any, prefix: str) -> None:
        if self.cluster.closed:
            warn(
                "state_dict omits the embedding rows; call it before the "
                "connection is closed"
            )
            return
        self._settle()
        planners.wrap()
        for index, (name, rows) in enumerate(self._rows.items()):
            rows.checks.check_saved()
            metadata: dict[str, Any] = {}
            entries = checkpoint.save_rows(rows, metadata)
            if metadata and hasattr(destination, "_metadata"):
                own = destination._metadata.setdefault(prefix[:-1], {})
                own[_parameter_name(name, index)] = metadata
            is_plain = "weight" in entries and not name  # as in torch.nn
            if not is_plain and callers.in_distributed_checkpoint():
                destination[prefix + _parameter_name(name, index)] = (
                    checkpoint.in_one_entry(rows, entries)
                )
                rows.checks.saved_rows.note_copy(entries.values())
                continue
            if not entries:
                warn(
                    f"state_dict omits {rows.name}, which exceeds 1 GiB; pass "
                    "snapshots=URL to the module to save a snapshot reference"
                )
            rows.checks.watch(entries.get("weight", entries.get("values")))
            for key, value in entries.items():
                destination[prefix + name + key] = (
                    value
                    if key in ("weight", "seed")
                    else value.as_subclass(Resizable)
                )
            rows.checks.saved_rows.note_copy(
                destination[prefix + name + key] for key in entries
            )
            if "snapshot" in entries and rows.spec.is_bounded:
                destination[prefix + name + ORDER_HINT] = torch.ones(
                    1, dtype=torch.bool, device="cpu"
                )

    def _check_loaded_tables(
        self, state: dict[str, Any], prefix: str, is_final: bool
    ) -> Iterator[str]:
        """Takes the tables' entries out of `state`, and yields missing keys."""
        for index, (name, rows) in enumerate(self._rows.items()):
            packed = prefix + _parameter_name(name, index)
            if entries := checkpoint.take_entries(state, prefix + name, packed):
                if is_final:
                    checkpoint.check_rows(rows, entries, self.training)
                checkpoint.check_source(rows, entries)
            elif not rows.spec.pushes_in_backward:
                yield f"{prefix}{name}weight"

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
            for index, (name, rows) in enumerate(self._rows.items()):
                key = _parameter_name(name, index)
                if entries := checkpoint.take_entries(left, name, key):
                    checkpoint.check_rows(rows, entries, self.training)
                    own = metadata.get(key, {})
                    with rows.loading():
                        checkpoint.load_rows(rows, entries, own)
                elif rows.spec.pushes_in_backward:  # 0.1.0 saved no rows
                    warn(
                        f"the state_dict has no rows for {rows.name}; the "
                        "table is unchanged"
                    )
                else:
                    missing.append(f"{prefix}{name}weight")
        with self._without_tables():
            nn.Module._load_from_state_dict(
                self,
                {prefix + key: x for key, x in left.items()},
                prefix,
                *results,
            )


def _tables_in(model: nn.Module) -> list[Rows]:
    modules = (x for x in model.modules() if isinstance(x, TableModule))
    return [rows for module in modules for rows in module._rows.values()]


def _parameter_name(prefix: str, index: int) -> str:
    return f"rows{index}" if prefix else "weight"
