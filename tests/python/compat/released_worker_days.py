"""The data directories and the store in RELEASE-days.tar.xz.

A job file with `release` has run on five days, and day N has version N. The
last day was stopped before it had a version. `scores.txt` has the scores that
the release got by continuing that day.
Committed archives depend on everything defined here.
"""

import contextlib
import json
import random
import shutil
from pathlib import Path

import numpy as np
import released_worker as worker
from archives import remove_scratch_files
from support import worker_runs
from support.storage_cluster import StorageCluster

import paramo

MODEL, STORE = "clicks", "versions"
PROMOTED, ROLLED_BACK, REFUSED, STOPPED = (1, 2), 3, 4, 5
NOT_PROMOTED = 4  # the worker's exit status


def run_day(nodes: StorageCluster, day: int, status: int = 0) -> str:
    """Returns the worker's log."""
    shutil.copy(f"{day}.csv", "today.csv")
    flags = f"--job={MODEL}.yaml", f"--address={nodes.address}"
    return worker_runs.run(*flags, status=status)[1]


def score_production() -> np.ndarray:
    return worker_runs.predict("0.csv", f"--model={MODEL}", f"--store={STORE}")


def write(directory: Path) -> None:
    with contextlib.chdir(directory), worker.cluster_in(directory) as nodes:
        nodes.start()
        _write_files()
        for day in *PROMOTED, ROLLED_BACK:
            run_day(nodes, day)
        paramo.Versions(MODEL, STORE).rollback()
        run_day(nodes, REFUSED, NOT_PROMOTED)
        shutil.copy(f"{STOPPED}.csv", "today.csv")
        worker.train_half(nodes, MODEL)
        nodes.stop()
    remove_scratch_files(directory)
    with worker.continuing_a_copy(directory) as nodes:
        run_day(nodes, STOPPED)
        np.savetxt(directory / "scores.txt", score_production(), "%.7f")


def _write_files() -> None:
    """Day 0 is the test file. The refused day has lost most of its clicks."""
    for day in range(STOPPED + 1):
        draw = random.Random(day)
        share = 0.1 if day == REFUSED else 1
        users = draw.choices(range(20), k=worker.ROWS)
        rows = (f"{draw.random() < share * x / 20:d},u{x}\n" for x in users)
        Path(f"{day}.csv").write_text("y,user\n" + "".join(rows))
    data = {"format": "csv", "file": "today.csv", "test_file": "0.csv"}
    columns = {"label": "y", "categorical": ["user"]}
    job = {
        "job": MODEL,
        "epochs": 1,
        "data": data | columns | {"global_batch": worker.BATCH},
        "model": {"kind": "logistic"},
        "optimizer": {"rule": "adagrad", "lr": 0.3},
        "release": {"store": STORE},
    }
    Path(f"{MODEL}.yaml").write_text(json.dumps(job))
