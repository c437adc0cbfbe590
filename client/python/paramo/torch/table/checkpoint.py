"""Saves and loads a table's rows and moments as entries of a state_dict."""

import io
import json
import uuid
from typing import Any

import numpy as np
import torch
from torch import Tensor

from paramo.rules import Constant, Zeros
from paramo.snapshot import SnapshotStore
from paramo.torch.messages import invalid, warn
from paramo.torch.names import step_count_name
from paramo.torch.table import loaded_rows, row_ages, templates, translate
from paramo.torch.table.rows import Rows
from paramo.torch.team import team_of
from paramo.torch.tensor.resizable import Resizable

ENTRIES = ("weight", "keys", "values", "seed", "snapshot")
_INLINE_BYTES_MAX = 1 << 30


def _dense_keys(rows: Rows, keys: Tensor) -> Tensor | None:
    """Returns all of PyTorch's indices, if they cover `keys` and are few."""
    if (rows.count and rows.count * rows.dim * 4 <= _INLINE_BYTES_MAX
            and ((keys >= 0) & (keys < rows.count)).all()):
        return torch.arange(rows.count, device="cpu")
    return None


def stored_tables(rows: Rows) -> list[str]:
    """Returns those that a snapshot of the rows needs."""
    if rows.source().rule == "uncorrected_adam":
        return [rows.name, rows.pusher.step_count.open().name]
    return [rows.name]


def reference_to(snapshot: str, url: str, rows: Rows) -> Tensor:
    text = json.dumps([snapshot, url, rows.name]).encode()
    return torch.tensor(list(text), dtype=torch.uint8, device="cpu")


def save_rows(rows: Rows, snapshots: str | None,
              metadata: dict[str, Any]) -> dict[str, Tensor]:
    """Uses PyTorch's format where possible; is empty beyond 1 GiB of rows.

    Under max_rows, the stored keys are added to `metadata`, newest first. A
    plain module ignores it.
    """
    if snapshots is not None and rows.source().name == rows.name:
        shared = team_of(rows.cluster).snapshots
        if shared and rows in shared.stores:
            return {"snapshot": shared.reference(rows)}
        name = f"torch-{uuid.uuid4().hex}"
        rows.source()._await_steps(None)
        rows.cluster.snapshot(name, snapshots, tables=stored_tables(rows))
        return {"snapshot": reference_to(name, str(snapshots), rows)}
    stored = rows.stored(_INLINE_BYTES_MAX)
    if stored is None:
        return {}
    keys, values = stored
    if loaded_rows.limits_of(rows).max_rows:
        metadata["stored_keys"] = row_ages.newest_first(rows.source(), keys)
    if (ids := _dense_keys(rows, keys)) is not None:
        return {"weight": rows.pull(ids)}
    return {"keys": keys, "values": values,
            "seed": torch.tensor(rows.seed % 2**63, device="cpu")}


def in_one_entry(rows: Rows, entries: dict[str, Tensor]) -> Any:
    """Returns PyTorch's weight, or else the entries as a tuple of pairs.

    `torch.distributed.checkpoint` loads only the keys and tensor sizes that the
    model already has, but it replaces a tuple as a whole.
    """
    if not entries:
        raise invalid(f"{rows.name} exceeds 1 GiB", "pass snapshots=URL to the "
                      'module, or table_options={"snapshots": URL}')
    return entries.get("weight", tuple(entries.items()))


def _restore(rows: Rows, snapshot: str, url: str, table: str) -> None:
    names = {table: rows.name}
    if step_count_name(table) in SnapshotStore(url).describe(snapshot).tables:
        names[step_count_name(table)] = rows.pusher.step_count.name
    rows.cluster.restore(snapshot, url, tables=names, rename=names,
                         overwrite=True, jobs=False)


def load_rows(rows: Rows, entries: dict[str, Tensor],
              metadata: dict[str, Any]) -> None:
    rows.check_writable()
    if (team := team_of(rows.cluster)).keeps_rows:
        return
    if "snapshot" in entries:
        if not (reference := bytes(map(int, entries["snapshot"]))):
            warn(f"the checkpoint has no rows for {rows.name}; the table is "
                 "unchanged")
            return
        name, url, table = json.loads(reference)
        team.once_for(rows.spec.declared,
                      lambda: _restore(rows, name, url, table))
        rows.note_restore()
        return
    values = entries.get("weight", entries.get("values", torch.empty(0)))
    keys = entries.get("keys", torch.arange(len(values), device="cpu"))
    if values.shape != (len(keys), rows.dim):
        raise invalid(f"the rows for {rows.name} have shape {values.shape}",
                      f"load rows of shape [{len(keys)}, {rows.dim}]")
    if rows.spec.is_bounded and "weight" in entries and len(keys) != rows.count:
        raise invalid(f"the checkpoint has {len(keys)} rows for {rows.name}, "
                      f"which has {rows.count}",
                      "build the model with the checkpoint's size")
    init = rows.target.options["init"] or Zeros()
    if ("seed" in entries and int(entries["seed"]) != rows.seed % 2**63
            and not isinstance(init, (Zeros, Constant))):
        warn(f"{rows.name} has another seed than the saved table, so untrained "
             "keys differ; give both the same name, and the same nonzero seed= "
             "if they are EmbeddingBags")
    saved_keys = metadata.get("stored_keys")
    if "weight" in entries:
        chosen = loaded_rows.choose_values(rows, values, saved_keys)
        if rows.local.padding is not None:
            rows.local.note_write(keys, values.detach().cpu().float())
        keys, values = chosen
    if loaded_rows.exceeds_limit(rows, len(keys)):
        warn(f"the checkpoint has {len(keys)} rows for {rows.name}, so its "
             "max_rows drops some of them")
    rows.checks.watch_data(None)
    rows.replace(keys, values, saved_keys)


def save_moments(rows: Rows) -> dict[str, Tensor]:
    """Returns PyTorch's format where it is exact, or slots and steps by key."""
    state, pusher = _stored_moments(rows), rows.pusher
    return pusher.step_count.saved(state) if pusher.has_sparse_adam else state


def _stored_moments(rows: Rows) -> dict[str, Tensor]:
    table = rows.source()
    batches, size = [], 0
    for batch in table.scan(state=True) if table.slots else ():
        batches.append({"keys": batch.keys.view("int64"), **batch.state,
                        "step": batch.state["step"].astype("int64")})
        size += batch.values.nbytes
        if size > _INLINE_BYTES_MAX:
            warn(f"the optimizer's state_dict omits {rows.name}, which exceeds "
                 "1 GiB; a module with snapshots=URL saves its moments")
            return {"omitted": torch.tensor(True, device="cpu")}
    state = {name: torch.from_numpy(np.concatenate([b[name] for b in batches]))
             for name in ("keys", "step", *table.slots) if batches}
    # Adam counts steps per row, which PyTorch's format cannot hold.
    if (state and not rows.pusher.has_own_rule and not state["step"].any()
            and (ids := _dense_keys(rows, state["keys"])) is not None):
        return translate.to_torch(table.rule, table.rule_params,
                                  table.read(ids).state,
                                  torch.Size([len(ids), rows.dim]))
    return state


def save_moments_in_fixed_keys(rows: Rows) -> dict[str, Any]:
    """Always has PyTorch's keys; see `in_one_entry`."""
    table = rows.source()
    names = list(translate.to_torch(table.rule, table.rule_params,
                                    table.read([0]).state,
                                    torch.Size([1, rows.dim])))
    state: dict[str, Any] = save_moments(rows)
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


def load_moments(rows: Rows, state: dict[str, Any]) -> None:
    """Accepts the result of a `save_moments` or PyTorch's own state."""
    if any(getattr(x, "dtype", None) is torch.uint8 for x in state.values()):
        state = dict(pair for x in state.values() for pair in unpack(x).items())
    elif any(isinstance(x, tuple) for x in state.values()):  # up to 0.4.0
        state = dict(pair for pairs in state.values() for pair in pairs)
    rows.checks.moments_loaded()
    table = rows.source()
    if rows.pusher.has_sparse_adam:
        state = rows.pusher.step_count.load(state)
    if not table.slots or "omitted" in state:
        return
    keeps_ages = table._limits().max_rows > 0
    for keys, values, old in table.scan(state=True):
        zeros = {x: np.zeros_like(old[x]) for x in ("step", *table.slots)}
        if keeps_ages:  # an assign makes a row the newest of its second
            chosen = loaded_rows.has_moments(table, old) | (old["step"] > 0)
            zeros = row_ages.counters_of(table, old) | zeros
            zeros = {name: x[chosen] for name, x in zeros.items()}
            keys, values = keys[chosen], values[chosen]
        table.assign(keys, values, zeros)
    if "keys" in state:
        ids = state["keys"]
        slots = {name: translate.array(state[name].cpu())
                 for name in ("step", *table.slots)}
    elif state:
        shape = next(v.shape for name, v in state.items() if name != "step")
        ids = torch.arange(shape[0], device="cpu")
        ids, slots = loaded_rows.choose_moments(
            rows, ids, translate.from_torch(table.rule, state, shape))
    else:
        return
    if keeps_ages:
        slots = row_ages.kept_counters(table, ids) | slots
    table.assign(translate.key_array(ids), rows.pull(ids).numpy(), slots)
