"""Erasing keys for good, as when users ask to be forgotten."""

from __future__ import annotations

import codecs
import dataclasses
import io
import os
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from paramo import _core as core
from paramo.arrays import Context, keys_of
from paramo.features import _cell
from paramo.snapshot import Location, SnapshotStore, _text

Stores = Location | SnapshotStore | Iterable[Location | SnapshotStore]


@dataclasses.dataclass(frozen=True)
class Erasure:
    """What `Cluster.erase` has done.

    Attributes:
        tables: those whose files were rewritten.
        keys: the number of distinct keys.
        found: how many of them had a row.
        stores: the URLs of the stores that have the record now.
        warnings: each names a place that may still hold the keys.
        is_repeat: no key had a row, and all were erased before.
    """

    tables: list[str]
    keys: int
    found: int
    stores: list[str]
    warnings: list[str]
    is_repeat: bool = False


class ErasureMethods:
    """The erasures of a Cluster."""

    _core: core.Cluster
    _before_write: Callable[[], None]

    def erase(
        self,
        table: str,
        keys: Any,
        *,
        column: str | None = None,
        dropped: bool = False,
        stores: Stores = (),
        forget_stores: Stores = (),
        no_other_stores: bool = False,
        wait: float = 3600,
    ) -> Erasure:
        """Deletes rows for good, as `paramo table erase` does.

        The rows leave the servers' files, and no later restore, copy or
        serving process returns them. Each call rewrites the table, so pass
        many keys together. It is safe to interrupt or to repeat.

        Args:
            table: a table's name, or with `column` that of a built-in model.
            keys: integers, or with `column` values as `feature_key` takes them.
            dropped: the table no longer exists, but snapshots have it.
            stores: further stores, such as those with copies. The cluster
                remembers them.
            forget_stores: stores that get no more erasures, with the missing
                stores below these URLs.
            no_other_stores: for all tables, the cluster lacks only `stores`.
            wait: the seconds that the servers, and then the stores, may take.

        Raises:
            ResourceExhausted: the table's record is full; nothing was erased.
            Aborted: a server or a store has not finished, a store is missing,
                or a key was written again. Do what the message says, and
                repeat the call.
        """
        context = Context("erase", table)
        numbers = b"" if column else keys_of(keys, context).tobytes()
        values = _values(keys, column, context) if column else []
        self._before_write()
        return Erasure(
            **core.erase(
                self._core,
                table,
                numbers,
                column or "",
                values,
                dropped,
                _urls(stores),
                _urls(forget_stores),
                no_other_stores,
                round(wait * 1000),
            )
        )


def _values(keys: Any, column: str, context: Context) -> list[bytes]:
    """Refuses what could be misread, because its rows would stay unnoticed."""
    if isinstance(keys, (str, bytes)):
        raise context.invalid("keys is one value", "pass a list of values")
    if isinstance(keys, (io.IOBase, Mapping)) or getattr(keys, "ndim", 1) != 1:
        raise context.invalid(
            f"keys is a {type(keys).__name__}",
            "pass a list of values, or one column; `paramo table erase "
            "--keys-from` reads a file",
        )
    if str(getattr(keys, "dtype", "")).lower() in ("float16", "float32"):
        raise context.invalid(
            f"keys has type {keys.dtype}, which rounds long ids",
            "take the ids from their source as text or as integers",
        )
    values = [_cell(value).removeprefix(codecs.BOM_UTF8) for value in keys]
    if values and values[0].strip().lower() == column.encode().lower():
        raise context.invalid(
            "the first value is the name of the column", "remove the header"
        )
    return values


def _urls(stores: Stores) -> list[str]:
    if isinstance(stores, (str, os.PathLike, SnapshotStore)):
        return [_text(stores)]
    return [_text(store) for store in stores]
