"""Checks that no two files of one program define a type with the same name.

The linker keeps one copy of each inline function, including a destructor. Two
types with one name therefore link without an error, and corrupt memory later.

Usage: duplicate_types_test.py SOURCE_DIR
"""

import collections
import itertools
import re
import sys
from pathlib import Path

FOLDERS = ("client", "common", "server", "worker", "tests/unit", "tests/kit",
           "tests/integration", "tests/fuzz")
# Pairs of folders that no program links together.
APART = (("server/coordinator/", "worker/step/"),
         ("tests/unit/server/coordinator/", "tests/unit/server/store/"))
# Relies on the code style: definitions at namespace scope start in column 1.
TOKEN = re.compile(
    r"^(?:inline )?namespace ?(?P<opened>[\w:]*) \{$"
    r"|^(?P<closed>\} +// namespace)"
    r"|^(?:class|struct|union|enum(?: class)?) (?:\S+[)\]] )?(?P<type>[\w:]+)"
    r"(?: final)?\s+[:{]",
    re.MULTILINE)


def list_types(text):
    """Yields the qualified names of the types outside anonymous namespaces."""
    namespaces = []
    for token in TOKEN.finditer(text):
        if token["opened"] is not None:
            namespaces.append(token["opened"])
        elif token["closed"]:
            del namespaces[-1:]
        elif all(namespaces):
            yield "::".join([*namespaces, token["type"]])


def main(root):
    files = collections.defaultdict(set)
    for folder in FOLDERS:
        for path in (root / folder).rglob("*"):
            if path.suffix in (".h", ".cc", ".cu", ".cuh"):
                for name in list_types(path.read_text()):
                    files[name].add(str(path.relative_to(root)))
    assert files["paramo::sdk::Cluster"] == {"client/include/paramo/cluster.h"}
    problems = [f"{name} is defined in {first} and in {second}; rename one"
                for name, paths in sorted(files.items())
                for first, second in itertools.combinations(sorted(paths), 2)
                if not any(first.startswith(a) and second.startswith(b)
                           for a, b in APART)]
    print(*problems, f"checked {len(files)} types", sep="\n")
    return bool(problems)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
