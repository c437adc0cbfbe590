"""The names of the tests in a source tree, and in the last release.

A name omits its file, so a test may move. Several tests may share a name, so
the names are counted.
"""

import collections
import re
from pathlib import Path

DIRECTORY = Path(__file__).parents[2] / "compat"
RELEASED = DIRECTORY / "released_tests.txt"
REMOVED = DIRECTORY / "removed_tests.txt"

_PYTEST = re.compile(r"^ *(?:async )?def ((?:test|soak)_\w+)\(", re.MULTILINE)
_GOOGLETEST = re.compile(
    r"^(?:TYPED_)?TEST(?:_[FP])?\(\s*(\w+),\s*(\w+)\s*\)", re.MULTILINE
)


def read_sources(source):
    """Returns the names in each file under `source`/tests that has tests."""
    names = {
        str(path.relative_to(source)): _read_file(path)
        for path in sorted((source / "tests").rglob("*"))
    }
    return {path: found for path, found in names.items() if found}


def write_record(path, header, names_by_file):
    lines = [f"# {line}" for line in header]
    for file, names in names_by_file.items():
        lines += [file, *(f"  {name}" for name in names)]
    path.write_text("".join(f"{line}\n" for line in lines))


def read_record(path):
    """Returns the names in each file, as `read_sources` did for the release."""
    names_by_file, names = {}, None
    for line in _read_lines(path):
        if line.startswith(" "):
            names.append(line.strip())
        else:
            names = names_by_file[line] = []
    return names_by_file


def read_removals(path):
    """Returns the name and the reason of each line."""
    parts = (line.partition(":") for line in _read_lines(path))
    return [(name, reason.strip()) for name, _, reason in parts]


def list_problems(released, present, removals):
    """Compares the names in each file of the release with the present ones."""
    gone = _count(released) - _count(present)
    listed = collections.Counter(name for name, _ in removals)
    problems = [f"{name} has no reason" for name, why in removals if not why]
    for name in gone - listed:
        files = [file for file, names in released.items() if name in names]
        problems.append(
            f"{name} of {' or '.join(files)} has disappeared; restore the "
            f"test, or give the reason in {REMOVED.name}"
        )
    return problems + [
        f"{name} has not disappeared; delete its line in {REMOVED.name}"
        for name in listed - gone
    ]


def _read_file(path):
    if path.name.endswith(("_test.py", "_soak.py")):
        return _PYTEST.findall(path.read_text())
    if path.name.endswith("_fuzz.cc"):
        return [path.stem]
    if path.suffix in (".cc", ".cu", ".h"):
        return [".".join(x) for x in _GOOGLETEST.findall(path.read_text())]
    return []


def _read_lines(path):
    lines = path.read_text().splitlines()
    return [line for line in lines if line.strip() and line[0] != "#"]


def _count(names_by_file):
    return collections.Counter(
        name for names in names_by_file.values() for name in names
    )
