"""Trains and publishes the built-in models that the tests of scoring use."""

import csv
import json
import random
from pathlib import Path
from typing import Any

from support.worker_runs import run

SEED = 5
# Has unseen values, missing values and other spellings of trained values.
EXAMPLES = {
    "price": ["1.5", "", "7", " 2e1", "NA"],
    "user": ["3", "4.0", "999", "", "17"],
    "city": ["Zürich", "NA", "Oslo ", "Lima", 'a,"b"'],
    "tags": ["a|b", "", "c|c|new", "b", "NA"],
}
DEEPFM = {"kind": "deepfm", "dim": 8, "hidden": [40, 8]}
COLUMNS = {
    "numeric": ["price"],
    "categorical": ["user", "city"],
    "multi_valued": ["tags"],
    "scaling": "standard",
}


def write_csv(path: Path, columns: dict[str, list[Any]]) -> Path:
    with path.open("w", encoding="utf-8") as file:
        rows = zip(*columns.values(), strict=True)
        csv.writer(file).writerows([columns, *rows])
    return path


def draw_columns(rows: int = 1200) -> dict[str, list[Any]]:
    print("seed", SEED)
    draw = random.Random(SEED)
    users = draw.choices(range(40), k=rows)
    return {
        "y": [int(draw.random() < user / 40) for user in users],
        "price": [draw.randrange(80) / 4 for _ in users],
        "user": users,
        "city": draw.choices(["Zürich", "Oslo", "NA", 'a,"b"'], k=rows),
        "tags": draw.choices(["a|b", "b|c", "a", ""], k=rows),
    }


def write_job(folder: Path, name: str, data: Any = COLUMNS, **keys: Any) -> str:
    """Returns the flag that names the job file."""
    if "file" not in data:
        file = write_csv(folder / "train.csv", draw_columns())
        data = {"format": "csv", "file": str(file), "label": "y"} | data
    job = {
        "version": 3,
        "job": name,
        "workers": 1,
        "epochs": 1,
        "data": data | {"global_batch": 100},
        "model": DEEPFM,
        "optimizer": {"rule": "adagrad", "lr": 0.1},
    }
    (folder / "job.yaml").write_text(json.dumps(job | keys))
    return f"--job={folder / 'job.yaml'}"


def predict(file: Path, name: str, *source: str) -> list[str]:
    return run(f"--predict={file}", f"--model={name}", *source)[0].split()
