"""Combines translation units of different targets for clang-tidy.

clang-tidy spends nearly all of its time in library headers, so a run costs
about the same for one source as for many.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

# Relative paths of the files that are parsed together.
Unit = tuple[str, ...]

# Bounds the work that one edited file causes.
FILES_MAX = 16

# As in paramo_unity.cmake, namespace-scope definitions start in column 1.
DEFINITION = re.compile(
    r"^(?!namespace|template|using \w*::)[A-Za-z][^\n(={;\[]*? (\w+)"
    r"(?:\(|\[| =| ?\{| : | final|;)", re.MULTILINE)


@dataclass
class _Batch:
    units: list[Unit] = field(default_factory=list)
    names: set[str] = field(default_factory=set)


def combine(units: list[Unit],
            flags_of: Callable[[Unit], list[str]]) -> list[list[Unit]]:
    """Returns batches of units, the largest first.

    The units of a batch share the top directory and all flags but include
    paths. They define no name twice, as far as a text search can tell.
    """
    by_kind: dict[tuple[str, ...], list[_Batch]] = {}
    for unit in units:
        flags = (f for f in flags_of(unit) if not f.startswith(("-I", "-i")))
        batches = by_kind.setdefault((Path(unit[0]).parts[0], *flags), [])
        names = {name for file in unit
                 for name in DEFINITION.findall(Path(file).read_text())}
        batch = next((b for b in batches if b.names.isdisjoint(names)
                      and len(joined([*b.units, unit])) <= FILES_MAX), None)
        if batch is None:
            batches.append(batch := _Batch())
        batch.units.append(unit)
        batch.names |= names
    return sorted((batch.units for batches in by_kind.values()
                   for batch in batches), key=lambda b: -len(joined(b)))


def joined(batch: list[Unit]) -> Unit:
    return tuple(name for unit in batch for name in unit)
