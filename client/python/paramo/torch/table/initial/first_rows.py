"""Decides what the table of an embedding without values starts from."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from paramo.rules import Initializer
from paramo.table import Table
from paramo.torch.messages import invalid, say, warn
from paramo.torch.table.initial.built_rows import ALLOCATE, BuiltRows
from paramo.torch.table.target import initializer_of

if TYPE_CHECKING:
    from paramo.torch.table.rows import Rows

_OPTION = 'table_options={"init": paramo.Normal(std)} or another initializer'
_SCALE_TOLERANCE = 0.1


class FirstRows:
    """Describes one meta or unallocated embedding that becomes a table.

    Args:
        record: what the program has written; None for a meta embedding.
        options: those of its table.

    Attributes:
        initializer: reproduces the program's writes. It is None if they are
            unknown, or if the option "init" or pretrained rows replace them.
        is_unknown: nothing says what a new table would start from.
    """

    def __init__(
        self, path: str, record: BuiltRows | None, options: Mapping[str, Any]
    ) -> None:
        self._name = repr(path) if path else "the model"
        self._record = record
        self._stored: Initializer | None = None
        self._seed = options.get("seed")
        if self._seed is None and record and not record.files:
            self._seed = record.seed
        self.initializer: Initializer | None = None
        is_given = options.get("init") is not None or (record and record.files)
        if not is_given and record and record.distribution:
            self.initializer = record.distribution.initializer()
        self.is_unknown = not (is_given or self.initializer)

    def check(self, stored: Table | None) -> None:
        """Takes the table that the embedding resumes, if `is_unknown`.

        Raises:
            InvalidArgument: there is none.
        """
        if stored is not None:
            self._stored = initializer_of(stored)
        elif self._record is None:
            raise invalid(
                f"{self._name} is on the meta device, which keeps no record "
                "of its initialization",
                "build the model in `with paramo.torch.building():` and "
                f"without the meta device, or pass {_OPTION}",
            )
        else:
            raise invalid(
                f"the servers cannot initialize {self._name} as the program "
                f"does, because of {self._record.cause}",
                f"pass {_OPTION}; or {ALLOCATE}",
            )

    def options(self) -> dict[str, Any]:
        """Returns those that the table gets in addition to the program's."""
        found = {"init": self.initializer or self._stored, "seed": self._seed}
        return {key: x for key, x in found.items() if x is not None}

    def give_to(self, rows: Rows) -> None:
        """Stages the rows that have values, among them the padding row."""
        rows.target.is_init_inferred = "init" in self.options()
        record = self._record
        if record is None or record.files:
            return
        if padding := rows.local.padding:
            record.draw_row(padding[0])
        if record.values is not None:
            rows.stage_first(record.values.cpu())
        elif len(keys := record.known.keys()):
            rows.write(keys, record.known.get(keys))

    def announce(self, stored: Initializer) -> None:
        """Describes a table that has no rows yet, and has this initializer."""
        if self.initializer is None:
            return
        rows = f"the rows of {self._name} start from {_text(stored)}"
        if _text(stored) != _text(self.initializer):
            rows += ", because its table already had that initializer"
        say(rows)

    def announce_growth(self, table: Table) -> None:
        """Describes the rows that the embedding adds to its stored table."""
        stored = initializer_of(table)
        if self.initializer and _is_near(stored, self.initializer):
            return
        warn(
            f"the new rows of {self._name} start from {_text(stored)}, because "
            "a stored table keeps its initializer. To change it, pass "
            f'{_OPTION}, and existing="adapt" once'
        )

    @staticmethod
    def check_independent(starts: Iterable[FirstRows]) -> None:
        """Each table has its own random rows, so deep copies would differ.

        Raises:
            InvalidArgument: two of the embeddings are such copies.
        """
        names: dict[int, str] = {}
        for start in starts:
            record = start._record
            if not (start.initializer and record and record.is_random):
                continue
            if (first := names.setdefault(record.draw, start._name)) != (
                start._name
            ):
                raise invalid(
                    f"{first} and {start._name} are copies of one embedding, "
                    "but their tables would start from different rows",
                    f"pass {_OPTION} to accept that; or {ALLOCATE}",
                )


def _is_near(stored: Initializer, own: Initializer) -> bool:
    """A table may have the scale that was measured on its first rows."""
    pairs = zip(*map(dataclasses.astuple, (stored, own)), strict=False)
    is_close = all(math.isclose(*x, rel_tol=_SCALE_TOLERANCE) for x in pairs)
    return type(stored) is type(own) and is_close


def _text(initializer: Initializer) -> str:
    numbers = (f"{x:.3g}" for x in dataclasses.astuple(initializer))
    return f"{type(initializer).__name__}({', '.join(numbers)})"
