"""Whether further days improve a built-in model, for several settings.

    deploy/python tests/bench/python/quality_days_bench.py [--data NAME ...]

Each day has random rows of one data set, so the data does not drift. The first
day has three epochs, and the later days have the setting under test. Prints one
JSON line for each data set and setting. It has the loss on the test rows after
each day, averaged over the seeds, and how many runs warned that they had made
the model worse. The validation rows are the jobs' held-out data.
"""

import argparse
import json
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from quality_data import LOADERS, Split

from paramo.local import binary

FIRST_DAY = {"epochs": 3}
LATER_DAYS = {
    "three epochs": {"epochs": 3},
    "one epoch": {"epochs": 1},
    "early stopping": {"epochs": 3, "early_stopping": {"patience": 1}},
}


def write_days(data: Split, days: int, rows: int) -> list[str]:
    """Returns the paths of the days' files."""
    train, paths = pd.read_csv(data.path("train")), []
    if days * rows > len(train):
        raise SystemExit(f"the data has only {len(train)} training rows")
    for day in range(days):
        paths.append(data.path(f"day{day}"))
        train[day * rows : (day + 1) * rows].to_csv(paths[-1], index=False)
    return paths


def train(
    data: Split, job: dict[str, Any], files: list[str], *flags: str
) -> tuple[float, bool]:
    """Saves model.npz. Returns its test loss, and whether the run warned."""
    path, model = data.folder / "job.yaml", data.folder / "model.npz"
    path.write_text(json.dumps(job | {"data": job["data"] | {"file": files}}))
    command = [binary("paramo-worker"), f"--job={path}", "--reference", *flags]
    command += ["--threads=1", f"--save-weights={model}"]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        raise SystemExit(done.stderr)
    loss = data.loss("test", data.predict("test", f"--load-weights={model}"))
    warned = "this run made the model worse" in done.stderr
    return loss**0.5 if data.regression else loss, warned


def compare(
    data: Split, job: dict[str, Any], days: list[str]
) -> dict[str, list[tuple[float, bool]]]:
    """Returns the results of `train` by setting and day."""
    model, first_model = data.folder / "model.npz", data.folder / "first.npz"
    results = {"one run": [train(data, job | FIRST_DAY, days)]}
    first = train(data, job | FIRST_DAY, days[:1])
    model.rename(first_model)
    for setting, keys in LATER_DAYS.items():
        results[setting], start = [first], first_model
        for day in days[1:]:
            result = train(data, job | keys, [day], f"--load-weights={start}")
            results[setting].append(result)
            start = model
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--data", nargs="+", choices=LOADERS, default=["flights", "ratings"])
    add("--days", type=int, default=4)
    add("--rows", type=int, default=16000, help="of each day")
    add("--seeds", type=int, default=3)
    add("--kind", choices=["deepfm", "logistic"], default="deepfm")
    add("--l2", type=float, default=10)
    add("--lr", type=float, default=0.05)
    add("--batch", type=int, default=256)
    args = parser.parse_args()
    sizes = {"dim": 16, "hidden": [32]} if args.kind == "deepfm" else {}
    for name in args.data:
        with tempfile.TemporaryDirectory() as folder:
            data = Split(name, Path(folder))
            days = write_days(data, args.days, args.rows)
            job = data.job(args.batch, kind=args.kind, l2=args.l2, **sizes)
            job["optimizer"] = {"rule": "adagrad", "lr": args.lr}
            seeds = range(1, args.seeds + 1)
            trials = [compare(data, job | {"seed": s}, days) for s in seeds]
        for setting in trials[0]:
            losses, warned = np.array([trial[setting] for trial in trials]).T
            line = {"data": name, "setting": setting}
            line["losses"] = losses.mean(axis=1).round(4).tolist()
            line["warnings"] = int(warned.sum())
            print(json.dumps(line), flush=True)


if __name__ == "__main__":
    main()
