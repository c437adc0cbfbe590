"""Gives all rows of a table new initial values, by replacing the table.

The servers derive a row's initial value from the table's initializer and seed,
which cannot change. One worker therefore fills a staging table with the
moments, and gives it the old table's name in one cluster state. A kill leaves
the old table or the new one.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from typing import TYPE_CHECKING

import numpy as np
import torch

from paramo import _core
from paramo.errors import FailedPrecondition, ParamoError
from paramo.internal import Link
from paramo.rules import FTRL, Initializer
from paramo.table import Table
from paramo.torch.messages import table_replaced
from paramo.torch.names import digest
from paramo.torch.table import row_ages
from paramo.torch.table.checkpoints import loaded_rows
from paramo.torch.table.role import OWN_TABLE
from paramo.torch.table.rules.translate import key_array
from paramo.torch.table.target import initializer_of
from paramo.torch.team import team_of

if TYPE_CHECKING:
    from paramo.torch.table.rows import Rows


def admit_reset(rows: Rows) -> bool:
    """Returns False if a restart must leave out this reset.

    Raises:
        InvalidArgument: the module is attached.
        FailedPrecondition: another model uses the table.
    """
    rows.check_writable()
    if not rows.loads_in_place:
        return True
    if not rows.role.admit_reset(rows.name):
        return False
    rows.role.sharing.forget()
    rows.role.sharing.check(rows.name, "the reset", OWN_TABLE)
    return True


def take_seed(rows: Rows, seed: int, tables: Iterable[Rows]) -> bool:
    """Precedes the load of a checkpoint with another seed, and returns whether
    the rows that it lacks will be those of the saved table.

    The seed of a converted embedding comes from PyTorch's generator, so a
    script that resumes from its checkpoint in a new cluster may have another.
    """
    # A reset may also have changed the initializer.
    if not rows.spec.is_bounded or rows.target.is_reset_seed(seed):
        return False
    if not rows.loads_in_place:
        rows.target.options["seed"] = seed
        return True
    if not rows.role.is_untrained() or rows.role.sharing.user_of(rows.name):
        return False
    team = team_of(rows.cluster)
    if not (team.prepare_assign() and team.load_together()):
        return False
    init = initializer_of(rows.source())
    TableReset(rows, init, zeroes_padding=False, seed=seed).run(tables)
    return rows.seed == seed


class TableReset:
    """One replacement of a bound table. All workers run it together.

    Args:
        zeroes_padding: otherwise the row of `padding_idx` is like any other.
        seed: by default, one that is derived from the old table's seed.
    """

    def __init__(
        self,
        rows: Rows,
        init: Initializer,
        zeroes_padding: bool,
        seed: int | None = None,
    ) -> None:
        self._rows = rows
        self._init = init
        self._zeroes_padding = zeroes_padding
        self._link = Link(rows.cluster)
        self._old = rows.source()
        self._seed = seed or rows.target.seed_after_reset(self._old)
        self._error: Exception | None = None  # of the worker that writes

    def run(self, tables: Iterable[Rows]) -> None:
        """Also moves those of `tables` that use the same table."""
        rows = self._rows
        self._check()
        self._link.settle()
        rows.role.await_versions()  # a drop would make them start again
        team = team_of(rows.cluster)
        if not team.prepare_assign():
            return
        if not team.write_together(rows.spec.declared, self._try_replace):
            raise self._refusal(
                "not all workers reset the table",
                "make the call on every worker, at the same point of the loop",
            )
        if self._error:
            raise self._error
        new = self._open_new()
        for user in filter(self._uses_old_table, tables):
            _follow(user, new)

    def _check(self) -> None:
        if self._rows.is_replaced():
            raise table_replaced(self._old.name)
        # The record of a loss would not name the new table.
        if self._link.native.describe_losses([self._old.name]):
            raise self._refusal(
                "the table has a data loss that is not acknowledged",
                "check the model, and then run `paramo cluster losses "
                "--acknowledge`",
            )

    def _try_replace(self) -> None:
        """Keeps an error until the peers have stopped waiting."""
        try:
            self._replace()
        except Exception as error:
            self._error = error

    def _replace(self) -> None:
        rows = self._rows
        name = self._old.name
        prefix = f"{name[:70]}.reset-{digest(name):x}."
        listed = (table["name"] for table in rows.cluster.tables())
        self._link.drop_tables(x for x in listed if x.startswith(prefix))
        staging = _core.make_staging_name(prefix, rows.role.model)
        _, dim, options = rows.target.request(rows.pusher, rows.target.find())
        options["init"] = self._init
        options["seed"] = self._seed
        new = self._link.create_table(staging, dim, **options)
        try:
            _copy_moments(self._old, new)
            if self._zeroes_padding and rows.local.padding:
                key = key_array(torch.tensor([rows.local.padding[0]]))
                new.assign(key, np.zeros((1, dim), np.float32))
            _core.give_table_name(self._link.native, _id_of(new), name)
        except BaseException:
            with contextlib.suppress(ParamoError):
                self._link.drop_tables([staging])
            raise

    def _open_new(self) -> Table:
        """Asks the coordinator, because this client may know an older state."""
        cluster = self._rows.cluster
        name = self._old.name
        ids = {table["name"]: table["id"] for table in cluster.tables()}
        if name not in ids:
            raise table_replaced(name)
        if ids[name] == _id_of(self._old):
            raise self._refusal(
                "the worker that was to replace the table has failed",
                "see that worker's error, and repeat the call",
            )
        _core.give_table_name(self._link.native, ids[name], name)
        return cluster.table(name)

    def _uses_old_table(self, rows: Rows) -> bool:
        if rows.cluster is not self._rows.cluster or rows.is_served:
            return False
        return rows.table is not None and _id_of(rows.table) == _id_of(
            self._old
        )

    def _refusal(self, problem: str, hint: str) -> FailedPrecondition:
        return FailedPrecondition(
            problem,
            action=f"reset table {self._old.name}",
            table=self._old.name,
            applied="no",
            hint=hint,
        )


def _copy_moments(old: Table, new: Table) -> None:
    """FTRL derives a row's value from its moments, so they must not stay."""
    if not old.slots or old.rule == FTRL.name:
        return
    for keys, _, state in row_ages.scan_for_copy(old, new):
        state |= row_ages.counters_of(new, state)
        kept = loaded_rows.has_moments(old, state) | (state["step"] > 0)
        if kept.any():
            values = new.pull(keys[kept], codec="f32")
            new.assign(
                keys[kept], values, {k: x[kept] for k, x in state.items()}
            )


def _follow(rows: Rows, new: Table) -> None:
    rows.open(new)
    rows.target.options["seed"] = rows.seed
    rows.note_change()
    if rows.local.padding:
        key = torch.tensor([rows.local.padding[0]], device="cpu")
        row = new.pull(key_array(key), codec="f32")
        rows.local.note_write(key, torch.from_numpy(row))


def _id_of(table: Table) -> int:
    return int(table._core.info["id"])
