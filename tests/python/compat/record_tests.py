"""Writes the names of a release's tests to tests/compat/released_tests.txt.

    python3 tests/python/compat/record_tests.py COMMIT

It needs no build. See docs/internals/compatibility.md.
"""

import subprocess
import sys
import tempfile
from pathlib import Path

import suite_names

ROOT = Path(__file__).parents[3]


def main(commit):
    command = ["git", "archive", commit, "tests"]
    archive = subprocess.check_output(command, cwd=ROOT)
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run(["tar", "-xC", directory], input=archive, check=True)
        names = suite_names.read_sources(Path(directory))
    header = [
        f"The tests of the last release ({commit}).",
        "Written by tests/python/compat/record_tests.py.",
    ]
    suite_names.write_record(suite_names.RELEASED, header, names)


if __name__ == "__main__":
    main(*sys.argv[1:])
