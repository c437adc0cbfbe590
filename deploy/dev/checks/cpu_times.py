"""Prints the processor time of each area of tests, and its costliest tests.

Usage: cpu_times.py DIRECTORY

tests/kit/timed writes one file for each test, as DIRECTORY/AREA/TEST.
"""

import re
import sys
from pathlib import Path

DURATION = re.compile(r"(\d+)m([\d.]+)s")  # as the shell's `times` prints


def read_seconds(file: Path) -> float:
    return sum(60 * int(minutes) + float(seconds)
               for minutes, seconds in DURATION.findall(file.read_text()))


def main(directory: Path) -> None:
    rows = []
    for area in directory.glob("*"):
        tests = sorted(((read_seconds(file), file.name)
                        for file in area.iterdir()), reverse=True)
        if tests:
            costliest = ", ".join(f"{name} {seconds:.0f}"
                                  for seconds, name in tests[:2])
            total = sum(seconds for seconds, _ in tests)
            rows.append((total, area.name, costliest))
    print(f"\n{'area':<12} {'CPU s':>8}  costliest tests")
    for total, name, costliest in sorted(rows, reverse=True):
        print(f"{name:<12} {total:>8.0f}  {costliest}")
    print(f"{'all':<12} {sum(row[0] for row in rows):>8.0f}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
