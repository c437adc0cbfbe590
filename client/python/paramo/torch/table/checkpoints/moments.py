"""Saves and loads a table's moments as its entry in an optimizer's state."""

from __future__ import annotations

import io
from collections.abc import Mapping
from typing import Any

import numpy as np
import torch
from torch import Tensor

from paramo.table import RowLimits, Table
from paramo.torch.messages import invalid
from paramo.torch.table import row_ages, stored_rows
from paramo.torch.table.checkpoints import (
    checkpoint,
    loaded_rows,
    snapshots,
    templates,
    unsaved,
)
from paramo.torch.table.checkpoints.saved_table import Part, SavedTable
from paramo.torch.table.marks import MOMENTS_SEED
from paramo.torch.table.role import OWN_TABLE
from paramo.torch.table.rows import Rows
from paramo.torch.table.rules import translate
from paramo.torch.team import team_of
from paramo.torch.tensor.resizable import Resizable

# The key of a table's state under `dense="external"`. A distributed checkpoint
# loads only the keys that it finds, so one `Resizable` tensor has all moments.
MOMENTS = "moments"


def save(rows: Rows) -> dict[str, Any]:
    """Returns the table's moments, or a reference to a snapshot of the moments
    if the table has a store. Beyond 1 GiB, the result cannot be saved."""
    if checkpoint.uses_snapshots(rows) and rows.source().slots:
        return reference_to(snapshots.take(rows, Part.MOMENTS))
    if (state := _read(rows)) is None:
        return {"omitted": checkpoint.too_large(rows, "moments"), **with_step()}
    return state


def reference_to(saved: SavedTable) -> dict[str, Tensor]:
    return {"snapshot": saved.encode(), **with_step()}


def with_step() -> dict[str, Tensor]:
    """Returns a step count of zero, because PyTorch's optimizers need one to
    load a state."""
    return {"step": torch.tensor(0.0, device="cpu")}


def save_in_fixed_keys(rows: Rows) -> dict[str, Any]:
    """Returns the result of `save` under the keys that PyTorch's own state
    would have; see `checkpoint.in_one_entry`."""
    table = rows.source()
    shape = torch.Size([1, rows.dim])
    row = table.read([0]).state
    names = list(translate.to_torch(table.rule, table.rule_params, row, shape))
    state: dict[str, Any] = save(rows)
    rows.checks.saved_rows.note_moments()
    if not names or state.keys() == set(names):
        templates.mark_moments(state.values())
        return state
    return {name: pack(state if name == names[0] else {}) for name in names}


def pack(state: dict[str, Any]) -> Tensor:
    """Serializes moments, for PyTorch's functions that accept only tensors."""
    torch.save(state, stream := io.BytesIO())
    data = torch.frombuffer(bytearray(stream.getbuffer()), dtype=torch.uint8)
    return data.as_subclass(Resizable)


def unpack(data: Tensor) -> dict[str, Any]:
    stream = io.BytesIO(data.cpu().numpy().data)
    return dict(torch.load(stream, map_location="cpu", weights_only=True))


def check(rows: Rows, state: dict[str, Any]) -> None:
    """Raises InvalidArgument unless `load` can take this state."""
    if MOMENTS in state:
        raise invalid(
            f'the moments of {rows.name} were saved with dense="external"',
            "load this optimizer's state only in that placement, after "
            "distribute. Otherwise load only the model's state",
        )
    state = _unpacked(state)
    # A checkpoint of release 0.10.0 has a tensor under this key.
    unsaved.check_saved(state.get("omitted"))
    table = rows.source()
    if not table.slots or state.keys() & {"omitted", "snapshot"}:
        return
    count = next((len(x) for x in state.values() if np.ndim(x)), 0)
    size = rows.count if rows.spec.is_bounded and rows.count else count
    shapes = translate.state_shapes(table.rule, torch.Size([size, rows.dim]))
    if translate.STEPS_BEHIND in state:
        shapes[translate.STEPS_BEHIND] = (size,)
    if "keys" in state:
        widths = {"keys": 1, "step": 1, **table.slots}
        shapes = {name: (count, width) for name, width in widths.items()}
    check_shapes(rows.name, state, shapes)


def check_shapes(owner: str, state: Any, shapes: Mapping[str, Any]) -> None:
    """Accepts a state without values, and ignores dimensions of size 1."""
    found = {key: x for key, x in state.items() if x is not None}
    for key, shape in shapes.items() if found else ():
        given = np.shape(found[key]) if key in found else [-1]
        if [n for n in given if n != 1] != [n for n in shape if n != 1]:
            fault = f"has shape {list(given)}" if key in found else "is missing"
            raise invalid(
                f"in the optimizer's state, {key!r} of {owner} {fault}",
                f"give that entry the shape {list(shape)}, or remove the "
                "parameter's whole state to start with new moments",
            )


def load(rows: Rows, state: dict[str, Any]) -> None:
    """Accepts the result of `save` or PyTorch's own state.

    All loading workers call this function after `Team.prepare_assign`.
    """
    state = _unpacked(state)
    rows.checks.moments_loaded()
    if not rows.source().slots or "omitted" in state:
        return
    if "snapshot" in state:
        saved = SavedTable.decode(state["snapshot"])
        assert saved is not None
        return checkpoint.load_from_snapshot(rows, saved, Part.MOMENTS)

    def differs() -> bool:
        return not _is_same(_read(rows), state)

    def write() -> None:
        with rows.write_check.loading(rows.name, MOMENTS_SEED) as mark:
            if differs():
                mark.begin()
                _write(rows, state)

    if rows.role.claim(rows, differs):
        team_of(rows.cluster).write_alike(rows.spec.declared, write)
        rows.write_check.note_team_load(MOMENTS_SEED)
        rows.note_change()


def clear(rows: Rows) -> None:
    """Gives the table the moments of a new optimizer, on this worker."""
    rows.checks.moments_loaded()
    if rows.source().slots:
        rows.role.sharing.check(rows.name, "a new optimizer", OWN_TABLE)
        with rows.write_check.loading(rows.name, MOMENTS_SEED) as mark:
            mark.begin()
            _write(rows, {})
        rows.note_change()


def _unpacked(state: dict[str, Any]) -> dict[str, Any]:
    if "snapshot" in state:
        return state
    if any(getattr(x, "dtype", None) is torch.uint8 for x in state.values()):
        return dict(pair for x in state.values() for pair in unpack(x).items())
    if any(isinstance(x, tuple) for x in state.values()):  # a stored format
        return dict(pair for pairs in state.values() for pair in pairs)
    return {key: x for key, x in state.items() if x is not None}


def _is_same(own: Mapping[str, Any] | None, state: Mapping[str, Any]) -> bool:
    if own is None or own.keys() != state.keys():
        return False
    if "keys" in state:  # release 0.10.0 saves them shard by shard
        state = _sorted_by_key(state)
    pairs = ([torch.as_tensor(x[k]).cpu() for x in (own, state)] for k in own)
    return all(
        (a.dtype, a.layout) == (b.dtype, b.layout) and a.equal(b)
        for a, b in pairs
    )


def _sorted_by_key(state: Mapping[str, Any]) -> Mapping[str, Any]:
    keys = torch.as_tensor(state["keys"]).cpu().flatten()
    if (keys[:-1] < keys[1:]).all():
        return state
    order = keys.argsort()
    return {name: torch.as_tensor(x).cpu()[order] for name, x in state.items()}


def _read(rows: Rows) -> dict[str, Tensor] | None:
    """Returns the moments in PyTorch's format if a plain optimizer could have
    them, or else the slots and steps by key. Returns None beyond 1 GiB."""
    table = rows.source()
    state: dict[str, Tensor] = {}
    if table.slots:
        keys = stored_rows.list_keys(table, checkpoint.inline_rows_max(rows))
        if keys is None:
            return None
        state = _as_state(rows, stored_rows.read_moments(table, keys))
    pusher = rows.pusher
    return pusher.step_count.saved(state) if pusher.has_sparse_adam else state


def _as_state(rows: Rows, moments: dict[str, Any]) -> dict[str, Tensor]:
    """Converts the result of `stored_rows.read_moments`."""
    table = rows.source()
    if not len(keys := moments["keys"]):
        return {}
    ids = checkpoint.dense_keys(rows, torch.from_numpy(keys))
    is_counting = table.rule in translate.COUNTING
    pusher = rows.pusher
    has_other_steps = pusher.has_sparse_adam or not is_counting
    if (
        ids is None
        or pusher.has_own_rule
        or (has_other_steps and moments["step"].any())
    ):
        return {name: torch.from_numpy(x) for name, x in moments.items()}
    for name in ("step", *table.slots) if len(keys) < len(ids) else ():
        stored = moments[name]
        moments[name] = np.zeros((len(ids), *stored.shape[1:]), stored.dtype)
        moments[name][keys] = stored
    shape = torch.Size([len(ids), rows.dim])
    state = translate.to_torch(table.rule, table.rule_params, moments, shape)
    if (steps := moments["step"]).any():
        lag = int(state["step"]) - torch.from_numpy(steps)
        state[translate.STEPS_BEHIND] = lag.float()
    return state


def _write(rows: Rows, state: dict[str, Any]) -> None:
    table = rows.source()
    if rows.pusher.has_sparse_adam:
        state = rows.pusher.step_count.load(state)
    if not state:
        return _zero(table, torch.arange(0, device="cpu"))
    if "keys" in state:
        ids = state["keys"]
        slots = {
            name: translate.array(state[name].cpu())
            for name in ("step", *table.slots)
        }
    else:
        shape = next(v.shape for name, v in state.items() if name != "step")
        ids = torch.arange(shape[0], device="cpu")
        slots = {"step": 0} | translate.from_torch(table.rule, state, shape)
    # Only a table without limits is sure to take all of the saved moments.
    takes_all = table._limits() == RowLimits()
    _zero(table, (ids if takes_all else ids[:0]).cpu().flatten().sort().values)
    if "keys" not in state:
        ids, slots = loaded_rows.choose_moments(rows, ids, slots)
    if table._limits().max_rows:
        slots = row_ages.kept_counters(table, ids) | slots
    values = rows.overlay(ids, stored_rows.read_values(table, ids)[0])
    table.assign(translate.key_array(ids), values.numpy(), slots)


def _zero(table: Table, skipped: Tensor) -> None:
    """Clears the moments of all rows but the `skipped`, [n], ascending."""
    keeps_ages = table._limits().max_rows > 0
    for others in stored_rows.list_others(table, skipped):
        keys, values, old = table._read(others, with_slots=keeps_ages)
        chosen = old["count"] > 0
        state: dict[str, Any] = {}
        if keeps_ages:  # an assign makes a row the newest of its second
            chosen &= loaded_rows.has_moments(table, old) | (old["step"] > 0)
            counters = row_ages.counters_of(table, old)
            state = {name: x[chosen] for name, x in counters.items()}
        if count := int(chosen.sum()):
            for name, width in table.slots.items():
                state[name] = np.zeros((count, width), np.float32)
            table.assign(keys[chosen], values[chosen], state | {"step": 0})
