"""Holds the rows of a table that only this process has."""

from __future__ import annotations

import torch
from torch import Tensor

from paramo.table import Table
from paramo.torch.table.checkpoints.saved_table import PendingRows
from paramo.torch.table.gradients.accumulate import Sparse
from paramo.torch.table.initial.resized_files import ResizedFiles
from paramo.torch.table.initial.row_files import RowFiles
from paramo.torch.table.rules.translate import key_array


class LocalRows:
    """Rows that wait for their upload, and the row of `padding_idx`.

    No gradient changes the padding row, so a table with limits drops it. The
    servers would then return an initial value for it.

    Attributes:
        staged: sorted by key.
        pending: the rows of a snapshot, of which `staged` replaces some.
        files: pretrained rows that the upload will stream.
        padding: its key, and the value that this process last gave to it.
        is_whole: all rows of the table have come from a local weight.
    """

    def __init__(self) -> None:
        self.staged: Sparse | None = None
        self.pending: PendingRows | None = None
        self.files: RowFiles | ResizedFiles | None = None
        self.padding: tuple[int, Tensor] | None = None
        self.is_whole = False
        self._table: Table | None = None
        self._expires = False

    def clear(self) -> None:
        self.staged = self.pending = self.files = None

    def start_from(self, files: RowFiles | ResizedFiles) -> None:
        """The files have all rows, also that of `padding_idx`."""
        self.staged = self.padding = None
        self.files = files
        self.is_whole = True

    def take(self) -> Sparse | None:
        staged = self.staged
        self.staged = None
        return staged

    def add(self, keys: Tensor, values: Tensor) -> None:
        if self.staged is not None:
            kept = ~torch.isin(self.staged[0], keys)
            keys = torch.cat([self.staged[0][kept], keys])
            values = torch.cat([self.staged[1][kept], values])
        keys, order = keys.sort()
        self.staged = keys, values[order]

    def keep_only_padding(self) -> None:
        self.staged = None
        self.is_whole = False
        if self.padding is not None:
            key, row = self.padding
            self.staged = torch.tensor([key], device="cpu"), row[None]

    def note_write(self, keys: Tensor, rows: Tensor) -> None:
        """Follows the padding row in all rows that the program writes or
        loads."""
        if self.padding and len(found := rows[keys == self.padding[0]]):
            self.padding = self.padding[0], found[-1]

    def overlay(self, table: Table | None, keys: Tensor, rows: Tensor) -> None:
        """Corrects `rows`, [n, dim], which were read from `table`."""
        if self.pending:
            saved = self.pending.table().pull(key_array(keys), codec="f32")
            rows.copy_(torch.from_numpy(saved))
        elif self.padding and table is not None:
            self._restore_padding(table, keys, rows, *self.padding)
        if self.staged is not None and len(self.staged[0]):
            known, values = self.staged
            at = torch.searchsorted(known, keys.cpu()).clamp(max=len(known) - 1)
            found = known[at] == keys.cpu()
            rows[found] = values[at[found]].to(rows.device)

    def _restore_padding(
        self, table: Table, keys: Tensor, rows: Tensor, key: int, row: Tensor
    ) -> None:
        if table is not self._table:
            self._table = table
            self._expires = False
        if len(places := (keys.cpu().numpy() == key).nonzero()[0]) == 0:
            return
        # The table may be altered at any time; a changed row is the sign.
        if not (self._expires or rows[int(places[0])].cpu().equal(row)):
            limits = table._limits()
            self._expires = bool(limits.expire_after or limits.max_rows)
        if self._expires:
            rows[places] = row
