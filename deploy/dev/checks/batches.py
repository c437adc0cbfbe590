"""Combines translation units of different targets for clang-tidy.

clang-tidy spends most of its time in library headers, so a few runs over many
sources cost much less than many runs.
"""

import functools
import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

# Relative paths of the files that are parsed together.
Unit = tuple[str, ...]

# Bounds the work that one edited file causes.
FILES_MAX = 64

# As in paramo_unity.cmake, namespace-scope definitions start in column 1.
DEFINITION = re.compile(
    r"^(?!(?:inline )?namespace|template|using \w*::|(?:class|struct) \w+;)"
    r"[A-Za-z][^\n(={;\[]*? (\w+)(?:\(|\[| =| ?\{| : | final|;)", re.MULTILINE)
NAMESPACE = re.compile(r"^namespace (paramo[\w:]*) \{", re.MULTILINE)
INCLUDE = re.compile(r'^#include "(.*)"', re.MULTILINE)

# Flags that do not affect a source that is built without them.
NEUTRAL_FLAG = re.compile(
    r"-[Ii]|-D(\w+_EXPORTS|HWY_SHARED_DEFINE|PARAMO_\w+_DIR)")


@dataclass
class _Batch:
    units: list[Unit]
    files: set[str]  # the sources and the project's headers that they include

    def fits(self, other: "_Batch") -> bool:
        return (len(joined(self.units + other.units)) <= FILES_MAX
                and _names(self.files - other.files).isdisjoint(
                    _names(other.files - self.files)))

    def add(self, other: "_Batch") -> None:
        self.units += other.units
        self.files |= other.files


def combine(units: list[Unit],
            flags_of: Callable[[Unit], list[str]]) -> list[list[Unit]]:
    """Returns batches of units, the largest first.

    The units of a batch share the top directory and all but neutral flags. They
    define no name twice, as far as a text search can tell.
    """
    by_kind: dict[tuple[str, ...], list[_Batch]] = {}
    for unit in units:
        flags = (f for f in flags_of(unit) if not NEUTRAL_FLAG.match(f))
        batches = by_kind.setdefault((Path(unit[0]).parts[0], *flags), [])
        new = _batch_of(unit)
        if batch := next((b for b in batches if b.fits(new)), None):
            batch.add(new)
        else:
            batches.append(new)
    return sorted((batch.units for batches in by_kind.values()
                   for batch in batches), key=lambda b: -len(joined(b)))


def split(batch: list[Unit], output: str) -> tuple[list[Unit], list[Unit]]:
    """Separates the units in which `output` reports errors from the others.

    Returns two halves if that is all units or none.
    """
    files = set(re.findall(r"^(?:\./)?(.+?):\d+:\d+: error: ", output,
                           re.MULTILINE))
    failed = [unit for unit in batch if not files.isdisjoint(unit)]
    if len(failed) in (0, len(batch)):
        failed = batch[len(batch) // 2:]
    return [unit for unit in batch if unit not in failed], failed


def joined(batch: list[Unit]) -> Unit:
    return tuple(name for unit in batch for name in unit)


def _batch_of(unit: Unit) -> _Batch:
    files = list(unit)
    for file in files:  # grows
        files.extend(_scan(file)[1].difference(files))
    return _Batch([unit], set(files))


def _names(files: set[str]) -> set[str]:
    return {name for file in files for name in _scan(file)[0]}


@functools.cache
def _scan(file: str) -> tuple[set[str], set[str]]:
    """Returns the qualified names that a file defines, and its includes."""
    text = Path(file).read_text()
    names = {name if name == "main" else f"{scope}::{name}"
             for scope in NAMESPACE.findall(text) or [""]
             for name in DEFINITION.findall(text)}
    paths = (Path(folder, name) for name in INCLUDE.findall(text)
             for folder in (".", "client/include"))
    return names, {str(path) for path in paths if path.is_file()}
