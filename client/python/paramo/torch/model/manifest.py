"""The list of a model's parameters and buffers, and where each is stored."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Entry:
    """One parameter or buffer.

    Attributes:
        placement: "table", "servers", "workers" or "stored".
        table: holds the values, for the first two placements.
        declared: the table's name in the program, if the program named it.
        feature: unused; stored manifests may have it.
        optimizer: trains it, if that is not the model's first optimizer.
        unused: the program no longer has it.
    """

    kind: str
    shape: list[int | None]
    dtype: str
    placement: str
    table: str | None = None
    declared: str | None = None
    feature: bool = False
    optimizer: str | None = None
    unused: bool = False


@dataclass(frozen=True)
class Manifest:
    """Its tables have the names that they have under `name`.

    Attributes:
        origin: the name under which it was written; that differs in a copy.
        dense: "servers", "allreduce" or "external".
        version: of its record, or 0.
        released: release 0.3.0 or earlier has last trained the model, so the
            entries lack the buffers and some shapes.
    """

    name: str
    origin: str
    dense: str
    entries: dict[str, Entry]
    version: int = 0
    released: bool = False

    @staticmethod
    def parse(shown: Mapping[str, Any]) -> Manifest:
        """Takes the result of `Models.show`."""
        known = {field.name for field in dataclasses.fields(Entry)}
        entries = {
            name: Entry(**{key: entry[key] for key in entry.keys() & known})
            for name, entry in shown["entries"].items()
        }
        return Manifest(
            shown["name"],
            shown["origin"],
            shown["dense"],
            entries,
            shown["version"],
            shown["released"],
        )

    @staticmethod
    def decode(name: str, data: bytes, version: int) -> Manifest | None:
        """Returns None unless `encode` wrote `data` under this name. Any other
        record needs `Models.show`, which resolves names and reports errors."""
        try:
            own = {"name": name, "version": version, "released": False}
            found = Manifest.parse(json.loads(data) | own)
        except (ValueError, TypeError, KeyError, AttributeError):
            return None
        return found if found.encode() == data else None

    def encode(self) -> bytes:
        entries = {
            name: {k: v for k, v in vars(entry).items() if v or k == "shape"}
            for name, entry in self.entries.items()
        }
        fields = {"origin": self.name, "dense": self.dense, "entries": entries}
        return json.dumps({"format": 1, **fields}).encode()

    def used(self) -> dict[str, Entry]:
        return {
            k: entry for k, entry in self.entries.items() if not entry.unused
        }


def retire(entries: dict[str, Entry], name: str) -> None:
    """Frees a name. Its table stays in the model until it is dropped."""
    entry = entries.pop(name)
    if entry.table:
        entries[f"~{entry.table}"] = dataclasses.replace(entry, unused=True)
