"""Compares a build with the last release's record and its intended breaks."""

import fnmatch
import re
from pathlib import Path

from surface import program_names, python_names, source_names

DIRECTORY = Path(__file__).parents[3] / "compat"
RECORD = DIRECTORY / "surface.txt"
BREAKS = DIRECTORY / "intended_breaks.txt"


def read_build(source, scratch):
    """Returns the entries of `source`, and of the programs in $PARAMO_BIN."""
    return (
        python_names.read(source)
        | source_names.read_headers(source)
        | source_names.read_serving_protocol(source)
        | source_names.read_chart(source)
        | source_names.read_job_keys(source)
        | source_names.read_metrics(source)
        | program_names.read_flags()
        | program_names.read_json_keys(scratch)
    )


def read_lines(path):
    lines = path.read_text().splitlines()
    return [line for line in lines if line.strip() and line[0] != "#"]


def list_problems(gone, breaks, changelog):
    """Checks that `breaks` covers exactly the entries that are `gone`.

    A break is `PATTERN | PHRASE`. In the first section of `changelog`, one list
    item must have the phrase and an upgrade step.
    """
    section = changelog.split("\n## ")[1]
    items = [" ".join(x.split()) for x in re.split(r"\n(?:- |#)", section)]
    steps = [item for item in items if "upgrade step" in item.lower()]
    problems, covered = [], set()
    for line in breaks:
        pattern, _, phrase = (part.strip() for part in line.partition("|"))
        matches = fnmatch.filter(gone, pattern)
        covered.update(matches)
        if not matches:
            problems.append(f"{pattern} is not broken; delete its line")
        if not (phrase and any(phrase in item for item in steps)):
            problems.append(
                f"{pattern} needs an item in CHANGELOG.md with the words "
                f'"{phrase}" and "Upgrade step"'
            )
    return problems + [
        f"{entry} is gone; restore it, or list it in {BREAKS.name}"
        for entry in sorted(gone - covered)
    ]
