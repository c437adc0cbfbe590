"""Writes tests/compat/surface/VERSION.txt for a release.

    PARAMO_BIN=RELEASE/bin PYTHONPATH=RELEASE/python:tests/python \\
        deploy/python tests/python/compat/record_surface.py COMMIT

RELEASE is a build of that commit. See docs/internals/compatibility.md.
"""

import argparse
import re
import subprocess
import tempfile
from pathlib import Path

from surface import flags, headers, literals, python_source, records, schemas

import paramo

ROOT = Path(__file__).parents[3]
WITH_PROGRAMS = (
    "Flags, and JSON keys and metrics without *, are from its build."
)
WITHOUT_PROGRAMS = "All entries are from its sources; no program was run."


def read_sources(source):
    return (
        python_source.read(source / "client/python")
        | schemas.read_protos(source)
        | schemas.read_chart(source)
        | headers.read(source)
        | literals.read_job_keys(source)
        | literals.read_metrics(source)
        | literals.read_json_keys(source)
    )


def read_programs(version):
    from surface import outputs  # the sources alone need no working build

    if paramo.__version__ != version:
        raise SystemExit(f"the build is {paramo.__version__}, not {version}")
    with tempfile.TemporaryDirectory() as root:
        return flags.read() | outputs.read(Path(root))


def extract(commit, directory):
    """Returns the version of the commit."""
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    subprocess.run(["tar", "-xC", directory], input=archive, check=True)
    text = (directory / "common/base/build.h").read_text()
    return re.search(r'"paramo ([0-9.]+)"', text)[1]


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("commit")
    parser.add_argument(
        "--sources-only", action="store_true", help="run none of its programs"
    )
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        source = Path(directory)
        version = extract(args.commit, source)
        surface = read_sources(source)
        if args.sources_only:
            surface |= literals.read_flags(source)
        else:
            surface |= read_programs(version)
    header = [
        f"What release {version} ({args.commit}) added or changed.",
        "Written by tests/python/compat/record_surface.py.",
        WITHOUT_PROGRAMS if args.sources_only else WITH_PROGRAMS,
    ]
    records.write(version, header, surface)


if __name__ == "__main__":
    main()
