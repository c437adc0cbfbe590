"""Runs paramo-worker on job.yaml in the working directory."""

import contextlib
import json
import subprocess
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from support import processes
from support.processes import finish

from paramo.local import binary

JOB = "--job=job.yaml"

needs_parquet = pytest.mark.skipif(
    not Path(binary("paramo")).with_name("libparamo_parquet.so").exists(),
    reason="needs the Parquet module",
)


def write_job(data: dict[str, Any], **keys: Any) -> None:
    columns = {"format": "parquet", "label": "y", "categorical": "user"}
    job = {
        "version": 3,
        "job": "daily",
        "epochs": 2,
        "workers": 1,
        "data": columns | {"global_batch": 250} | data,
        "model": {"kind": "logistic"},
        "optimizer": {"rule": "adagrad", "lr": 0.3},
    }
    Path("job.yaml").write_text(json.dumps(job | keys))


def write_part(path: str, columns: Any, **options: Any) -> None:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    pq.write_table(pa.table(columns), path, **options)


def started(
    *flags: str,
) -> contextlib.AbstractContextManager[subprocess.Popen[str]]:
    command = [binary("paramo-worker"), *flags]
    return processes.started(command, **processes.PIPED)


def run(*flags: str, status: int = 0) -> tuple[str, str]:
    with started(*flags) as process:
        return finish(process, status)


def train(*flags: str, status: int = 0) -> str:
    """Trains m.npz without a cluster, and returns all that was printed."""
    flags = (JOB, "--reference", "--save-weights=m.npz", *flags)
    return "".join(run(*flags, status=status))


def predict(file: str, *model: str) -> np.ndarray:
    model = model or ("--load-weights=m.npz",)
    out, _ = run("--predict", file, "--id=none", *model)
    return np.array(out.split(), float)
