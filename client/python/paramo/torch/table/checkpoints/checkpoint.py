"""Saves and loads a table's rows as entries of a model's state dict."""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor

from paramo.errors import ParamoError
from paramo.internal import Link
from paramo.rules import Constant, Zeros
from paramo.table import RowLimits
from paramo.torch import callers
from paramo.torch.messages import invalid, warn
from paramo.torch.table import row_ages, stored_rows
from paramo.torch.table.checkpoints import loaded_rows, snapshots, unsaved
from paramo.torch.table.checkpoints.saved_rows import is_stale
from paramo.torch.table.checkpoints.saved_table import Part, SavedTable
from paramo.torch.table.checkpoints.templates import ORDER_HINT, mark_optional
from paramo.torch.table.initial.reset import take_seed
from paramo.torch.table.marks import LOAD_SEED, MOMENTS_SEED, Load
from paramo.torch.table.rows import Rows, all_rows
from paramo.torch.table.rules.translate import array, key_array
from paramo.torch.table.target import check_quota_takes
from paramo.torch.team import team_of

ENTRIES = ("weight", "keys", "values", "seed", "init", "snapshot", ORDER_HINT)
_INLINE_BYTES_MAX = 1 << 30


def inline_rows_max(rows: Rows) -> int:
    """Returns how many rows of the table a state dict can hold."""
    return _INLINE_BYTES_MAX // (4 * rows.dim)


def too_large(rows: Rows, part: str) -> unsaved.Unsaved:
    """Returns the entry for the "rows" or "moments" that do not fit inline."""
    hint = unsaved.SNAPSHOTS_HINT
    if rows.is_served:
        hint = "export the table from one of its snapshots instead"
    return unsaved.Unsaved(
        f"the state lacks the {part} of {rows.name}, which exceeds 1 GiB", hint
    )


def dense_keys(rows: Rows, keys: Tensor) -> Tensor | None:
    """Returns all of PyTorch's indices, if they are few and cover `keys`, [n],
    which ascend."""
    if rows.count and rows.count <= inline_rows_max(rows):
        if not len(keys) or (keys[0] >= 0 and keys[-1] < rows.count):
            return torch.arange(rows.count, device="cpu")
    return None


def uses_snapshots(rows: Rows) -> bool:
    """Whether the table has a store, and the cluster has its rows."""
    return rows.store is not None and rows.source().name == rows.name


def save_rows(rows: Rows, metadata: dict[str, Any]) -> dict[str, Any]:
    """Uses PyTorch's format where possible. Beyond 1 GiB of rows, "weight"
    is an entry that cannot be saved.

    It adds the checkpoint's origin to `metadata` and, under max_rows, the
    stored keys, newest first. A plain module ignores those.
    """
    if origin := rows.role.origin():
        metadata["origin"] = dict(origin)
    pending = rows.local.pending
    if pending and rows.store is not None and rows.local.staged is None:
        return {"snapshot": pending.saved.encode()}
    if uses_snapshots(rows):
        shared = team_of(rows.cluster).snapshots
        if shared and rows in shared.stores:
            return {"snapshot": shared.reference(rows)}
        return {"snapshot": snapshots.take(rows, Part.VALUES).encode()}
    if (keys := rows.stored_keys(inline_rows_max(rows))) is None:
        return {"weight": too_large(rows, "rows").like(rows.gradient.handle)}
    if loaded_rows.limits_of(rows).max_rows:
        metadata["stored_keys"] = row_ages.newest_first(rows.source(), keys)
    if (ids := dense_keys(rows, keys)) is not None:
        return {"weight": _read_weight(rows, ids)}
    stored = rows.stored(keys)
    assert stored is not None
    keys, values = stored
    seed = torch.tensor(rows.seed % 2**63, device="cpu")
    entries = {"keys": keys, "values": values, "seed": seed}
    if rows.spec.is_bounded:  # `attach` gets a module that lacks the option
        numbers = rows.source()._core.info["initializer"]
        init = torch.tensor(numbers, dtype=torch.float64, device="cpu")
        mark_optional([init])  # checkpoints of release 0.10.0 lack it
        entries["init"] = init
    return entries


def is_present(rows: Rows, entries: dict[str, Any]) -> bool:
    """Whether `save_rows` has made these entries since the last step."""
    if "snapshot" not in entries:
        return any(map(rows.checks.saved_rows.is_current, entries.values()))
    if is_stale(entries["snapshot"]):
        return False
    saved = SavedTable.decode(entries["snapshot"])
    stem = snapshots.new_name(rows).rpartition("-")[0]
    return saved is not None and saved.snapshot.rpartition("-")[0] == stem


def in_one_entry(entries: dict[str, Tensor]) -> Any:
    """Returns the entries as a tuple of pairs.

    `torch.distributed.checkpoint` loads only the keys and tensor sizes that the
    model already has, but it replaces a tuple as a whole.
    """
    return tuple(entries.items())


def take_entries(state: dict[str, Any], prefix: str) -> dict[str, Any]:
    """Removes a table's entries from `state`, and returns them. They may be the
    result of `save_rows` or of `in_one_entry`.

    Raises:
        InvalidArgument: the state lacks the rows.
    """
    if isinstance(state.get(f"{prefix}weight"), tuple):
        return dict(state.pop(f"{prefix}weight"))
    found = {x: state.pop(prefix + x) for x in ENTRIES if prefix + x in state}
    found.pop(ORDER_HINT, None)
    unsaved.check_saved(found.get("weight"))
    return found


def load_rows(
    rows: Rows, entries: dict[str, Any], metadata: dict[str, Any]
) -> None:
    """Makes the saved rows the only ones. Existing rows keep their moments."""
    rows.checks.copies.clear(entries.values())
    rows.checks.saved_rows.note_load(entries.values())
    if team_of(rows.cluster).keeps_rows:
        return
    rows.loaded_origin = metadata.get("origin")
    rows.role.admit(rows.loaded_origin)
    rows.checks.watch_data(None)
    if "snapshot" not in entries:
        _load_inline(rows, entries, metadata.get("stored_keys"))
    elif saved := SavedTable.decode(entries["snapshot"]):
        _load_reference(rows, saved)
    else:
        warn(
            f"the checkpoint has no rows for {rows.name}; the table is "
            "unchanged"
        )
        return
    rows.role.after_rows(rows, rows.was_loaded or not rows.loads_in_place)


def check_rows(rows: Rows, entries: dict[str, Any], is_training: bool) -> None:
    """Raises InvalidArgument unless `load_rows` can take these entries."""
    is_open = rows.table is not None and not rows.is_closed
    is_at_risk = is_open and rows.was_resumed and not is_training
    if is_at_risk and not callers.framework_trains():
        raise invalid(
            f"loading would overwrite the trained rows of {rows.name}",
            "evaluate with paramo.torch.attach(model, checkpoint=...); to roll "
            "training back or to resume it, call model.train() first",
        )
    rows.check_writable()
    if team_of(rows.cluster).keeps_rows:
        return
    if "snapshot" not in entries:
        keys, values = inline_rows(entries)
        count = len(keys)
        shape = values.shape
        fits = "weight" not in entries or count == rows.count
    elif saved := SavedTable.decode(entries["snapshot"]):
        found = saved.describe()
        count = found.rows
        shape = torch.Size([found.rows, found.dim])
        fits = count <= (rows.count or 0)
    else:
        return
    if shape != (count, rows.dim):
        raise invalid(
            f"the rows for {rows.name} have shape {shape}",
            f"load rows of shape [{count}, {rows.dim}]",
        )
    if rows.spec.is_bounded and not fits:
        raise invalid(
            f"the checkpoint has {count} rows for {rows.name}, which has "
            f"{rows.count}",
            "build the model with the checkpoint's size",
        )


def check_source(rows: Rows, entries: dict[str, Any]) -> None:
    """Raises if the snapshot is gone, or a full quota would refuse the rows."""
    if saved := SavedTable.decode(entries.get("snapshot", ())):
        saved.describe()
    writes = rows.loads_in_place and not team_of(rows.cluster).keeps_rows
    if not (writes and Link(rows.cluster).native.has_full_quota()):
        return
    if saved:
        saved.load(rows.source(), Part.VALUES, dry_run=True)
    elif len(keys := inline_rows(entries)[0]):
        check_quota_takes(rows.cluster, rows.source(), keys.cpu())


def load_from_snapshot(rows: Rows, saved: SavedTable, part: Part) -> None:
    """All loading workers call it, after `Team.prepare_assign`."""
    team = team_of(rows.cluster)
    seed = MOMENTS_SEED if part is Part.MOMENTS else LOAD_SEED

    def load(**options: Any) -> bool:
        probe = "" if team.pauses_for_snapshots else snapshots.new_name(rows)
        return saved.load(rows.source(), part, probe, **options)

    def write() -> None:
        if part is not Part.MOMENTS:
            rows.role.before_load()
        with rows.write_check.loading(rows.name, seed) as mark:
            load(before_write=mark.begin)

    if rows.role.claim(rows, lambda: load(dry_run=True)):
        team.write_once(rows.spec.declared, write)
        rows.write_check.note_team_load(seed)
        rows.note_change()


def replace_rows(
    rows: Rows, keys: Tensor, values: Tensor, newest_first: Tensor | None = None
) -> None:
    """Makes these the only stored rows; see `row_ages` for the order."""
    keys = keys.cpu().contiguous()
    values = values.detach().cpu().float()
    # Staged rows must be a copy, and so must those of a table's own weight.
    can_borrow = rows.loads_in_place and type(values) is Tensor
    if not (can_borrow and (keys[:-1] < keys[1:]).all()):
        keys, order = keys.sort()
        values = values[order]
    rows.local.note_write(keys, values)
    if not rows.loads_in_place:
        return rows.stage((keys, values))

    def differs() -> bool:
        return not stored_rows.has_exactly(rows.source(), keys, values)

    def write() -> None:
        with rows.write_check.loading(rows.name) as mark:
            if differs():
                check_quota_takes(rows.cluster, rows.source(), keys)
                rows.role.before_load()
                _assign_all(rows, keys, values, newest_first, mark)

    team = team_of(rows.cluster)
    if team.prepare_assign():
        rows.note_load()
        if rows.role.claim(rows, differs):
            team.write_alike(rows.spec.declared, write)
            rows.write_check.note_team_load()
            rows.note_change()


def inline_rows(entries: dict[str, Any]) -> tuple[Tensor, Tensor]:
    values = entries.get("weight", entries.get("values", torch.empty(0)))
    return entries.get("keys", torch.arange(len(values), device="cpu")), values


def _read_weight(rows: Rows, ids: Tensor) -> Tensor:
    """Reads in batches, unless these could mix two served versions."""
    if rows.is_served:
        return rows.pull(ids)
    return rows.overlay(ids, stored_rows.read_values(rows.source(), ids)[0])


def _load_inline(
    rows: Rows, entries: dict[str, Any], saved_keys: Tensor | None
) -> None:
    keys, values = inline_rows(entries)
    if "seed" in entries:
        _check_seed(rows, int(entries["seed"]))
    if "weight" in entries:
        chosen = loaded_rows.choose_values(rows, values, saved_keys)
        if rows.local.padding is not None:
            rows.local.note_write(keys, values.detach().cpu().float())
        keys, values = chosen
    _check_limit(rows, len(keys))
    replace_rows(rows, keys, values, saved_keys)


def _load_reference(rows: Rows, saved: SavedTable) -> None:
    shape = saved.describe()
    if shape.rows != rows.count:
        _check_seed(rows, shape.seed % 2**63)
    _check_limit(rows, shape.rows)
    if not rows.loads_in_place:
        rows.stage(saved)
    elif team_of(rows.cluster).prepare_assign():
        rows.note_load()
        part = saved.weights_part(rows.source())
        if part is Part.VALUES and _keeps_later_moments(rows):
            part = Part.VALUES_KEEPING_MOMENTS
        load_from_snapshot(rows, saved, part)


def _keeps_later_moments(rows: Rows) -> bool:
    """Returns whether rows that a checkpoint lacks keep their moments, as in
    PyTorch. A table with hashed keys or without room deletes such rows."""
    is_unlimited = loaded_rows.limits_of(rows) == RowLimits()
    has_room = is_unlimited and not Link(rows.cluster).native.has_full_quota()
    return bool(rows.count and rows.source().slots and has_room)


def _check_seed(rows: Rows, seed: int) -> None:
    init = rows.target.options["init"] or Zeros()
    if isinstance(init, Zeros | Constant) or seed == rows.seed % 2**63:
        return
    if not take_seed(rows, seed, all_rows()):
        warn(
            f"{rows.name} has another seed than the saved table, so untrained "
            "keys differ. A reset changes the seed; otherwise give both the "
            "same name and seed="
        )


def _check_limit(rows: Rows, count: int) -> None:
    if loaded_rows.exceeds_limit(rows, count):
        warn(
            f"the checkpoint has {count} rows for {rows.name}, so its "
            "max_rows drops some of them"
        )


def _assign_all(
    rows: Rows,
    keys: Tensor,
    values: Tensor,
    newest_first: Tensor | None,
    mark: Load,
) -> None:
    """Deletes the other rows last, so that a refusal loses none. Only under
    max_rows must they first make room for the new rows."""
    table = rows.source()
    keeps_moments = _keeps_later_moments(rows)

    def delete_others() -> None:
        for others in stored_rows.list_others(table, keys):
            if keeps_moments:
                loaded_rows.reset_values(table, others)
            else:
                table.delete(others)

    mark.begin()
    if deletes_first := table._limits().max_rows > 0:
        delete_others()
    state = None
    if newest_first is not None:
        state = row_ages.loaded_counters(table, keys, newest_first.cpu())
    try:
        table.assign(key_array(keys), array(values), state)
    except ParamoError as error:
        if error.applied == "no" and not deletes_first:
            mark.cancel()
        raise
    if not deletes_first:
        delete_others()
