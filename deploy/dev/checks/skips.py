"""Lists the skipped tests in CTest's LastTest.log, each with its reason.

CTest reports neither reasons nor skips inside a test that passed. If CI is set,
the exit status is 1 unless all skips are in tests named after a GPU or CUDA.
"""

import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path

TEST_START = re.compile(r"^\d+/\d+ Testing: (.*)$", re.MULTILINE)
SKIP = re.compile(
    r"^SKIPPED \[\d+\] (.*)$"  # pytest -rs
    r"|^(no tests ran) in "  # pytest, for a file without tests
    r"|^(?:.*/)?([^/\n]+:\d+:) Skipped\n((?!\[).*)?",  # GoogleTest
    re.MULTILINE)
GPU_TEST = re.compile("gpu|cuda|Gpu|Cuda")


def find_skips(log: str) -> Iterator[tuple[str, str]]:
    """Yields the CTest name, and the location and reason, of every skip."""
    parts = TEST_START.split(log)
    for test, output in zip(parts[1::2], parts[2::2], strict=True):
        for groups in dict.fromkeys(SKIP.findall(output)):
            yield test, " ".join(filter(None, groups))


def main(log: Path) -> int:
    forbidden = set()
    for test, reason in find_skips(log.read_text(errors="replace")):
        print(f"skipped in {test}: {reason}")
        if os.environ.get("CI") and not GPU_TEST.search(test):
            forbidden.add(test)
    if forbidden:
        print("only GPU tests may skip under CI, not", *sorted(forbidden))
    return 1 if forbidden else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
