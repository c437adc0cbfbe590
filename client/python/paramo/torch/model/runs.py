"""The list of a model's named runs; see docs/formats/model_manifest.md.

The record that every start reads and writes has only the last few runs. The
earlier ones are in buckets by the hash of their labels.
"""

from __future__ import annotations

import contextlib
import json
import zlib
from collections.abc import Callable, Collection
from typing import Any

from paramo.errors import FailedPrecondition, NotFound
from paramo.torch.model.store import RUNS, ModelStore
from paramo.torch.names import table_name

RUNS_MAX = 1000
RECENT = 16  # runs that stay when earlier ones move to the buckets
MOVED_AT_ONCE = 8
_BUCKETS = 32

Entry = dict[str, Any]


def read(store: ModelStore, since: str | None = None) -> list[Entry]:
    """Returns the last runs, the oldest first. They include the one with the
    label `since`, if the model remembers it."""
    recent = _decode(store.read([RUNS]).get(RUNS))
    first = recent[0].get("number", 1) if recent else 1
    if since is None or first == 1 or _has(recent, since):
        return recent

    def earlier(names: list[str]) -> list[Entry]:
        remembered = range(first + len(recent) - RUNS_MAX, first)
        found = [
            x for data in store.read(names).values() for x in _decode(data)
        ]
        return [x for x in found if x["number"] in remembered]

    if not _has(earlier([_bucket_of(since)]), since):
        return recent
    return sorted(earlier(_all_buckets()), key=lambda x: x["number"]) + recent


def archive(store: ModelStore) -> None:
    """Moves the earlier runs to their buckets, if there are enough of them."""
    while found := store.records.get([RUNS]).get(RUNS):
        listed = _decode(found.value)
        if len(listed) < RECENT + MOVED_AT_ONCE:
            return
        first = listed[0].get("number", 1)
        for number, entry in enumerate(listed, first):
            entry["number"] = number
        moved = listed[:-RECENT]
        recent = listed[-RECENT:]
        names = {_bucket_of(x["name"]) for x in moved}
        if first == 1:  # any buckets are of a list that was deleted
            changes: dict[str, bytes | None] = dict.fromkeys(_all_buckets())
            stored = {}
        else:
            changes = {}
            stored = store.read(names)
        oldest = first + len(listed) - RUNS_MAX
        for name in names:
            kept = [
                x for x in _decode(stored.get(name)) if x["number"] >= oldest
            ]
            added = [x for x in moved if _bucket_of(x["name"]) == name]
            changes[name] = _encode(kept + added)
        changes[RUNS] = _encode(recent)
        if store.records.commit(changes, {RUNS: found.version}):
            return


def update(store: ModelStore, change: Callable[[list[Entry]], object]) -> None:
    """Changes the last runs. It calls `change` again if another process changes
    them meanwhile."""

    def edit(stored: bytes | None) -> bytes | None:
        runs = _decode(stored)
        before = json.dumps(runs)
        change(runs)
        if json.dumps(runs) == before:
            return None
        return _encode(runs[-RUNS_MAX:])

    store.edit(RUNS, edit)


def finished_after(store: ModelStore, label: str | None) -> tuple[str, ...]:
    """Lists the finished runs whose training came after that of this run."""
    listed = read(store, since=label)
    labels = [x["name"] for x in listed]
    kept: list[Entry] = []
    for entry in listed[labels.index(label) + 1 :] if label in labels else ():
        # A reset has gone back to an earlier step.
        kept = [x for x in kept if x["first_step"] < entry["first_step"]]
        kept.append(entry)
    return tuple(x["name"] for x in kept if x["finished"])


def forget(store: ModelStore, labels: Collection[str]) -> None:
    """Makes these labels new again.

    Raises:
        FailedPrecondition: some of them are not among the last runs.
    """

    def remove(listed: list[Entry]) -> None:
        if listed[0]["name"] in labels:  # its number locates the earlier runs
            raise FailedPrecondition(
                f"model {store.name!r} cannot forget {len(labels)} runs",
                action=f"load a checkpoint into model {store.name}",
                hint='go back with `paramo model resume`, or existing="reset"',
            )
        listed[:] = [x for x in listed if x["name"] not in labels]

    update(store, remove)


def delete_job(store: ModelStore) -> None:
    """Lets the next workers start at step 0, with any `workers` and `sync`."""
    try:
        with contextlib.suppress(NotFound):
            store.cluster.delete_job(table_name(f"{store.name}-job"))
    except FailedPrecondition as error:
        error.message = f"run {store.name!r} has live workers"
        error.hint = "stop them, and wait until their leases have expired"
        raise


def _has(listed: list[Entry], label: str) -> bool:
    return any(x["name"] == label for x in listed)


def _bucket_of(label: str) -> str:
    return f"{RUNS}/{zlib.crc32(label.encode()) % _BUCKETS}"


def _all_buckets() -> list[str]:
    return [f"{RUNS}/{number}" for number in range(_BUCKETS)]


def _decode(stored: bytes | None) -> list[Entry]:
    return json.loads(stored)["runs"] if stored else []


def _encode(listed: list[Entry]) -> bytes:
    return json.dumps({"runs": listed}).encode()
