"""Named byte strings in a cluster, with atomic compare-and-set."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple

from paramo import _core
from paramo.errors import InvalidArgument

if TYPE_CHECKING:
    from paramo.cluster import Cluster


class Record(NamedTuple):
    """A value, and the random number of the commit that wrote it."""

    value: bytes
    version: int


class RecordInfo(NamedTuple):
    """The version of a record, and the size of its value in bytes."""

    version: int
    size: int


class Records:
    """A store of named byte strings in one table; use it from any thread.

    A missing table is an empty store, and only `commit` creates it. The store
    follows the table's name through drops, renames and restores. Its calls
    belong to no job. They raise FailedPrecondition if the table is not a record
    store.

    >>> import paramo
    >>> with paramo.connect(getfixture("address")) as cluster:
    ...     notes = paramo.Records(cluster, "notes")
    ...     version = notes.commit({"step": b"7"}, expect={"step": 0})
    ...     notes.commit({"step": b"8"}, expect={"step": 0}) is None
    ...     notes.get(["step"])["step"] == (b"7", version)
    True
    True
    """

    def __init__(self, cluster: Cluster, table: str) -> None:
        self.table = table
        self._cluster = cluster  # keeps the connection open
        self._core = _core.Records(cluster._core, table)

    def __repr__(self) -> str:
        return f"paramo.Records({self.table!r})"

    def exists(self) -> bool:
        """Returns whether the store's table exists."""
        return self._core.exists()

    def get(self, names: Iterable[str]) -> dict[str, Record]:
        """Returns the records as of one commit, omitting absent ones."""
        if isinstance(names, str):
            raise InvalidArgument(f"names must be a list, such as [{names!r}]")
        found = self._core.get([_name(name) for name in names])
        return {name: Record(*fields) for name, fields in found.items()}

    def list(self, prefix: str = "") -> dict[str, RecordInfo]:
        """Describes the records whose names start with `prefix`."""
        found = self._core.list(_name(prefix))
        return {name: RecordInfo(*fields) for name, fields in found.items()}

    def commit(
        self,
        values: Mapping[str, bytes | None],
        expect: Mapping[str, int] | None = None,
    ) -> int | None:
        """Writes all values at once, and syncs them to disk.

        Args:
            values: by name; None deletes the record. A name has 1 to 1,024
                bytes, a value at most 4 GiB, and a store 65,536 records.
            expect: the versions that records must have; 0 stands for absent.

        Returns:
            The version of the written records, or None if an expectation failed
            and nothing changed.
        """
        return self._core.commit(
            {
                _name(name): None if value is None else _bytes(value)
                for name, value in values.items()
            },
            {
                _name(name): _unsigned(version, "a version")
                for name, version in (expect or {}).items()
            },
        )


class Mailbox:
    """Numbered slots for messages between workers that share a barrier.

    A slot is a number below 2**43 and holds at most 1 GiB. It has one writer at
    a time. Only `write` creates the table.
    """

    def __init__(self, cluster: Cluster, table: str) -> None:
        self.table = table
        self._cluster = cluster  # keeps the connection open
        self._core = _core.Mailbox(cluster._core, table)

    def _create_as_synced(self) -> None:
        """Applies if a later `write` creates the table."""
        self._core = _core.Mailbox.synced(self._cluster._core, self.table)

    def write(self, slot: int, data: bytes) -> None:
        """Replaces the message in a slot."""
        self._core.write(_unsigned(slot, "a slot"), _bytes(data))

    def read(self, slots: Iterable[int]) -> dict[int, bytes]:
        """Returns the messages, omitting empty and partly written slots."""
        return self._core.read([_unsigned(slot, "a slot") for slot in slots])

    def delete(self, slot: int) -> None:
        """Empties a slot."""
        self._core.delete(_unsigned(slot, "a slot"))


def _name(name: object) -> bytes:
    if not isinstance(name, str):
        raise InvalidArgument(f"a record name must be a str, not {name!r}")
    try:
        return name.encode()
    except UnicodeEncodeError:
        raise InvalidArgument(f"{name!r} is not valid Unicode") from None


def _bytes(value: object) -> bytes:
    if not isinstance(value, (bytes, bytearray, memoryview)):
        raise InvalidArgument(f"expected bytes, not {type(value).__name__}")
    return bytes(value)


def _unsigned(number: object, what: str) -> int:
    if not isinstance(number, int) or not 0 <= number < 2**64:
        raise InvalidArgument(f"{what} must be 0 to 2**64 - 1, not {number!r}")
    return number
