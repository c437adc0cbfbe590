"""Keeps the record by which a model recognizes its own checkpoints.

`paramo model resume` marks the undone checkpoints in this record; see
docs/formats/model_manifest.md.
"""

from __future__ import annotations

import json
import math
import os
import secrets
from collections.abc import Callable
from typing import Any

from paramo.snapshot import SnapshotStore
from paramo.torch.model.store import CHECKPOINTS, ModelStore
from paramo.torch.names import digest
from paramo.torch.table.checkpoints import snapshots

STARTS_MAX = 1000
STORES_MAX = 16


class Starts:
    """Attributes:
    start: identifies this start of a run in its checkpoints.
    """

    def __init__(self, store: ModelStore, label: str | None) -> None:
        self._store = store
        self._run = f"{digest(label or '') % 16**6:06x}"
        self.start = self._run + secrets.token_hex(5)
        self._identity: int | None = None
        self._is_listed = False
        self._stores: set[str] = set()

    def begin(self) -> None:
        """Notes the identity of the model, which must exist by now."""
        self._identity = self._store.identity()

    def join(self, start: str) -> None:
        """Uses the id of the start that a peer has listed."""
        self.start = start
        self._is_listed = True

    def list_start(self, has_peers: bool = False) -> bool:
        """Lists this start, or returns False if the model has lost its name.

        Args:
            has_peers: if the last listed start is of this run, a peer has
                listed that start, so this worker uses the same id.
        """

        def add(record: dict[str, Any]) -> None:
            starts = list(record.get("starts", {}).items())
            for last, undone_after in starts[-1:] if has_peers else ():
                if last.startswith(self._run) and undone_after is None:
                    self.start = last
            starts.append((self.start, None))
            record["starts"] = dict(starts[-STARTS_MAX:])

        self._is_listed = self._is_listed or self._update(add)
        return self._is_listed

    def last_step(self, start: str | None) -> float | None:
        """Returns the step after which a start's checkpoints are undone. The
        step may be infinite. Returns None for an unknown start."""
        found = self._store.read([CHECKPOINTS]).get(CHECKPOINTS)
        starts = json.loads(found).get("starts", {}) if found else {}
        if start not in starts:
            return None
        return math.inf if starts[start] is None else float(starts[start])

    def note_store(self, url: str) -> None:
        """Lets `paramo model delete` say where snapshots remain."""
        name = self._store.name
        url = SnapshotStore(url).url
        url = url if "://" in url else os.path.abspath(url)

        def add(record: dict[str, Any]) -> None:
            known = record.get("snapshots", {})
            stores = known["stores"] if known.get("model") == name else []
            record["snapshots"] = {
                "model": name,
                "prefix": snapshots.name_prefix(name),
                "stores": list(dict.fromkeys([*stores, url]))[-STORES_MAX:],
            }

        if url not in self._stores and self._update(add):
            self._stores.add(url)

    def _update(self, change: Callable[[dict[str, Any]], None]) -> bool:
        """Changes the record, unless the model is gone. A commit would create
        the records of a deleted model again."""

        def edit(stored: bytes | None) -> bytes | None:
            change(record := json.loads(stored) if stored else {})
            data = json.dumps(record).encode()
            return None if data == stored else data

        identity = self._store.identity()
        if identity is None or self._identity not in (None, identity):
            return False
        self._store.edit(CHECKPOINTS, edit)
        return True
