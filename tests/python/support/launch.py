"""A small job and its programs, for the tests of mistakes at launch."""

import json
import subprocess
from pathlib import Path
from typing import Any

from support.waiting import TIMEOUT

from paramo.local import binary

COLUMNS = {"format": "csv", "file": "in.csv", "label": "y", "categorical": "ad"}


def write_job(data: dict[str, Any] | None = None, **keys: Any) -> None:
    """Writes job.yaml and its in.csv. A key that is None is left out."""
    rows = "".join(f"a{row % 10},{row},{row % 2}\n" for row in range(400))
    Path("in.csv").write_text(f"ad,price,y\n{rows}")
    job = {
        "job": "ads",
        "epochs": 1,
        "workers": 1,
        "data": _without_none(COLUMNS | {"global_batch": 100} | (data or {})),
        "model": {"kind": "logistic"},
        "optimizer": {"rule": "adagrad", "lr": 0.1},
    }
    Path("job.yaml").write_text(json.dumps(_without_none(job | keys)))


def _without_none(keys: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in keys.items() if value is not None}


def command(line: str) -> list[str]:
    program, *words = line.split()
    return [binary(program), *words]


def run(line: str, status: int = 0) -> str:
    """Returns the output and then the errors of a program of this build."""
    done = subprocess.run(
        command(line),
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
    )
    assert done.returncode == status, done.stderr
    return done.stdout + done.stderr
