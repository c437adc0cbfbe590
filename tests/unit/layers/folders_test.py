"""Checks that no source folder of the product has too many files."""

import sys
from collections import Counter
from pathlib import Path

FILES_MAX = 45
SOURCE_TREES = ("client", "common", "deploy", "proto", "server", "worker")


def main(root):
    counts = Counter(
        path.parent.relative_to(root)
        for tree in SOURCE_TREES
        for path in (root / tree).rglob("*")
        if path.is_file()
    )
    assert counts, f"no sources in {root}"
    crowded = [
        f"{folder} has {count} files"
        for folder, count in sorted(counts.items())
        if count > FILES_MAX and not is_cache(folder)
    ]
    assert not crowded, (
        f"{', '.join(crowded)}; the limit is {FILES_MAX}: group them by concept"
    )


def is_cache(folder):
    return any(part.startswith((".", "__pycache__")) for part in folder.parts)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
