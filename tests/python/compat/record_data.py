"""Writes the archives of tests/compat for a release.

    export PARAMO_SOURCE=$PWD
    PARAMO_BIN=RELEASE/bin PYTHONPATH=RELEASE/python:tests/python \\
        deploy/python tests/python/compat/record_data.py COMMIT

RELEASE is a build of that commit. See docs/internals/compatibility.md.
"""

import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import released_curves
import released_days
import released_erasures
import released_external
import released_key_rows
import released_limits
import released_marks
import released_members
import released_positions
import released_recovery
import released_run_ids
import released_runs
import released_scores
import released_tags
import released_versions
import released_worker
import released_worker_days
from data import shares_test
from pytorch.life import released_models

TESTS = Path(__file__).parents[2]


def main(commit):
    prefix = TESTS / "compat" / commit
    writers = {
        "torch": lambda directory: released_models.write(commit, directory),
        "positions": released_positions.write,
        "versions": released_versions.write,
        "runs": released_runs.write,
        "scores": released_scores.write,
        "external": released_external.write,
        "history": released_days.write,
        "limits": released_limits.write,
        "marks": released_marks.write,
        "members": released_members.write,
        "tags": released_tags.write,
        "curves": released_curves.write,
        "recovery": released_recovery.write,
        "conflict": released_recovery.write_conflict,
        "key_rows": released_key_rows.write,
        "worker": released_worker.write,
        "days": released_worker_days.write,
        "erased": released_erasures.write,
        "run_ids": released_run_ids.write,
        "job": shares_test.write_unfinished_job,
    }
    for name, write in writers.items():
        with tempfile.TemporaryDirectory() as directory:
            write(Path(directory))
            with tarfile.open(f"{prefix}-{name}.tar.xz", "x:xz") as archive:
                for path in sorted(Path(directory).iterdir()):
                    archive.add(path, path.name)
    sample = TESTS / "python/storage/storage_sample.py"
    subprocess.run([sys.executable, sample, prefix], check=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
