"""The list of a model's named runs; see docs/formats/model_manifest.md."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable
from typing import Any

from paramo.errors import FailedPrecondition, NotFound
from paramo.torch.model.store import RUNS, ModelStore
from paramo.torch.names import table_name

RUNS_MAX = 1000

Entry = dict[str, Any]


def read(store: ModelStore) -> list[Entry]:
    """Returns the runs, the oldest first."""
    found = store.read([RUNS])
    return json.loads(found[RUNS])["runs"] if found else []


def update(store: ModelStore, change: Callable[[list[Entry]], object]) -> None:
    """Calls `change` again if another process changes the list meanwhile."""

    def edit(stored: bytes | None) -> bytes | None:
        runs = json.loads(stored)["runs"] if stored else []
        before = json.dumps(runs)
        change(runs)
        if json.dumps(runs) == before:
            return None
        return json.dumps({"runs": runs[-RUNS_MAX:]}).encode()

    store.edit(RUNS, edit)


def delete_job(store: ModelStore) -> None:
    """Lets the next workers start at step 0, with any `workers` and `sync`."""
    try:
        with contextlib.suppress(NotFound):
            store.cluster.delete_job(table_name(f"{store.name}-job"))
    except FailedPrecondition as error:
        error.message = f"run {store.name!r} has live workers"
        error.hint = "stop them, and wait until their leases have expired"
        raise
