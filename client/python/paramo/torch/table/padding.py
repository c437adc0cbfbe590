"""Keeps the row of `padding_idx` in a table that drops idle rows."""

from __future__ import annotations

from torch import Tensor

from paramo.table import Table


class Padding:
    """The value that this process last gave to the padding row.

    No gradient changes that row. Once it is dropped, the servers would return
    an initial value for it.
    """

    def __init__(self, key: int, row: Tensor) -> None:
        self._key, self._row = key, row.clone()
        self._table: Table | None = None
        self._expires = False

    @property
    def key(self) -> int:
        return self._key

    def note(self, keys: Tensor, rows: Tensor) -> None:
        """Call this with all rows that the program writes or loads."""
        found = rows[keys == self._key]
        if len(found):
            self._row = found[-1]

    def overlay(self, table: Table | None, keys: Tensor, rows: Tensor) -> None:
        """Corrects `rows`, [n, dim], which were read from `table`."""
        if table is not self._table:
            self._table, self._expires = table, False
        places = (keys.cpu().numpy() == self._key).nonzero()[0]
        if table is None or len(places) == 0:
            return
        # The table may be altered at any time; a changed row is the sign.
        if not (self._expires or rows[int(places[0])].cpu().equal(self._row)):
            limits = table._limits()
            self._expires = bool(limits.expire_after or limits.max_rows)
        if self._expires:
            rows[places] = self._row

    def __deepcopy__(self, memo: object) -> Padding:
        return Padding(self._key, self._row)
