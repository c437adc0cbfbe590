"""Examples per second that paramo-worker reads from CSV and from Parquet.

    deploy/python tests/bench/python/reading_bench.py [--rows N]

The table has a label, 5 numeric and 10 categorical columns with Zipf values.
Each run lasts until the worker has parsed and cached all of it.
"""

import argparse
import json
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

import numpy as np
import pandas as pd

from paramo.local import binary


def read_seconds(folder: Path, kind: str) -> float:
    data = {
        "format": kind,
        "file": str(folder / kind),
        "label": "label",
        "numeric": ["n*"],
        "categorical": ["c*"],
        "global_batch": 1024,
    }
    job = {
        "job": "reading",
        "epochs": 1,
        "workers": 1,
        "data": data,
        "model": {"kind": "logistic"},
        "optimizer": {"rule": "sgd", "lr": 0.01},
    }
    (folder / "job.yaml").write_text(json.dumps(job))
    command = [binary("paramo-worker"), f"--job={folder}/job.yaml"]
    start = time.monotonic()
    with subprocess.Popen(
        [*command, "--reference"], stderr=subprocess.PIPE, text=True
    ) as worker:
        assert any("training data:" in line for line in worker.stderr)
        worker.kill()
        return time.monotonic() - start


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    rows = parser.parse_args().rows
    random = np.random.default_rng(1)
    words = np.array([f"{x:08x}" for x in random.integers(2**32, size=10**5)])
    table = pd.DataFrame({"label": random.integers(2, size=rows)})
    for i in range(5):
        table[f"n{i}"] = random.normal(size=rows).round(4)
    for i in range(10):
        table[f"c{i}"] = words[random.zipf(1.2, rows) % len(words)]
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        table.to_csv(folder / "csv", index=False)
        table.to_parquet(folder / "parquet")
        runs = [
            [rows / read_seconds(folder, kind) for kind in ("csv", "parquet")]
            for _ in range(5)
        ]
    csv, parquet = map(statistics.median, zip(*runs, strict=True))
    print(json.dumps({"csv": round(csv), "parquet": round(parquet)}))


if __name__ == "__main__":
    main()
