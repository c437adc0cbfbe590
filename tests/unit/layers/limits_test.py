"""Checks that a test names every limit in common/base/limits.h."""

import re
import sys
from pathlib import Path

# These produce no error of their own.
EXEMPT = {
    "kLogBufferBytesMax",  # the range of a flag
    "kLogIdleBytesMax",  # memory that is kept for reuse
    "kShmRequestBytesMin",  # chooses a transport
    "kSpillBytesMax",  # the range of a flag
    "kTailKeptBytesMax",  # memory that is kept for reuse
}
LIMIT = re.compile(r"\bk\w+(?:Max|Min)\b")


def main(root):
    header = (root / "common/base/limits.h").read_text()
    limits = set(re.findall(f"({LIMIT.pattern}) =", header))
    assert limits >= EXEMPT, f"no longer limits: {EXEMPT - limits}"
    tested = {
        name
        for path in (root / "tests").rglob("*")
        if path.suffix in (".cc", ".h", ".py") and path.stem != "limits_test"
        for name in LIMIT.findall(path.read_text())
    }
    untested = sorted(limits - tested - EXEMPT)
    assert not untested, f"no test names {', '.join(untested)}"


if __name__ == "__main__":
    main(Path(sys.argv[1]))
