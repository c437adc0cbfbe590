"""Checks that the reference lists exactly the fault points of the sources."""

import re
import sys
from pathlib import Path

REFERENCE = "docs/internals/fault_points.md"
SOURCE_TREES = ("client", "common", "server", "worker")
CALL = re.compile(r'\b(?:FaultPoint|IsFaultPointHeld|fault_point)\(\s*"(.*?)"')
ROW = re.compile(r"^\| `(.*?)` \|", re.M)
NAME = re.compile(r"[a-z_]+(\.[a-z_]+)+")


def main(root):
    used = {
        name
        for tree in SOURCE_TREES
        for path in (root / tree).rglob("*")
        if path.suffix in (".cc", ".h", ".py")
        for name in CALL.findall(path.read_text())
    }
    rows = ROW.findall((root / REFERENCE).read_text())
    listed = set(rows)
    assert used, f"no fault points in {root}"
    assert len(rows) == len(listed), f"{REFERENCE} lists a point twice"
    assert not used - listed, f"add to {REFERENCE}: {sorted(used - listed)}"
    assert not listed - used, f"no source has {sorted(listed - used)}"
    malformed = [name for name in rows if not NAME.fullmatch(name)]
    assert not malformed, f"not process.activity.place: {malformed}"


if __name__ == "__main__":
    main(Path(sys.argv[1]))
