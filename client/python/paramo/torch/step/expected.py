"""Describes the lookups that a loop expects of each batch."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from paramo.table import Table
from paramo.torch.step.batch_tensors import Named
from paramo.torch.step.inputs import host_integers
from paramo.torch.step.key_sources import Constant, KeySource, Slice
from paramo.torch.step.lookup import distinct_tables
from paramo.torch.table.rows import Rows

# A table, and the identity of a source or the number of a listed input.
Key = tuple[Rows, int]


class Expected:
    """Is made again only when the calls or their tables change.

    Args:
        sources: of each lookup, or None if the program lists its inputs.

    Attributes:
        lookups: the argument of the native `Lookahead.expect`.
        distinct: as `Lookups.tables`.
    """

    def __init__(
        self, keys: list[Key], sources: Sequence[KeySource] | None
    ) -> None:
        self.keys = keys
        self.items = list(zip(keys, sources or (), strict=False))
        self._rows = [rows for rows, _ in keys]
        self._tables = self._find_tables()
        pairs = list(zip(self._rows, self._tables, strict=True))
        self.distinct = distinct_tables(pairs)
        wholes = {x[:2]: x for x in sources or () if type(x) is Slice}
        self._wholes = list(wholes.values())
        self._constants: list[Any] = []
        self.lookups: list[Any] = []
        place: tuple[int | None, ...]
        for index, (rows, table) in enumerate(pairs):
            source = sources[index] if sources else None
            if isinstance(source, Slice):
                place = list(wholes).index(source[:2]), *source[2:]
            elif isinstance(source, Constant):
                place = len(wholes) + len(self._constants), None
                self._constants.append(source.ids)
            else:
                place = index, None
            self.lookups.append((table._core, rows.number, *place))

    def has_current_tables(self) -> bool:
        return self._tables == self._find_tables()

    def arrays(self, tensors: Named) -> list[Any]:
        """Returns the ids that its sources refer to, after at most one
        download. None stands for a tensor that the batch lacks."""
        paths = [x.path_in(tensors) for x in self._wholes]
        found = [x for x in paths if x is not None]
        arrays = host_integers([tensors[x] for x in found])
        hosts: dict[Any, Any] = dict(zip(found, arrays, strict=True))
        return [*map(hosts.get, paths), *self._constants]

    def _find_tables(self) -> list[Table]:
        return [rows.table or rows.source() for rows in self._rows]
