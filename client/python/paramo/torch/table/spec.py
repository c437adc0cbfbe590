"""The properties of a table that are fixed when its module is built."""

from __future__ import annotations

import enum
from dataclasses import dataclass


class Winner(enum.Enum):
    """Which rows a table starts from, if the cluster already has some."""

    CLUSTER = "resume"
    LOCAL = "reset"


@dataclass(frozen=True)
class TableSpec:
    """Attributes:
    declared: the name that the program has given to the table.
    count: `num_embeddings`.
    is_bounded: its module was converted, so keys must be below `count`.
    is_numbered: `declared` is a default, which a model replaces.
    is_copy: `copy.deepcopy` has made it.
    is_derived: `declared` is a default, so the table's name starts with the
        certificate's prefix as well.
    """

    declared: str
    dim: int
    count: int | None = None
    is_bounded: bool = False
    is_numbered: bool = False
    is_copy: bool = False
    is_derived: bool = False
