"""Equal days with a job file's defaults, beside Vowpal Wabbit's defaults.

    deploy/python tests/bench/python/calibration_bench.py [--items N]

Trains on eight generated days. After each, it scores further rows of the same
distribution. Prints one JSON line for each system, with the range of the mean
score over the true rate, and the mean log loss. Vowpal Wabbit needs `pip
install vowpalwabbit`.
"""

import argparse
import json
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import numpy as np

from paramo.local import binary

SIZES = {"a": 3, "b": 5, "c": 24, "d": 300, "e": 2000}
ITEMS = 1000


def write_day(path: Path, day: int, flags: argparse.Namespace) -> np.ndarray:
    """Writes the rows as CSV and for Vowpal Wabbit. Returns their chances."""
    effects = np.random.default_rng(flags.seed)
    random, rows = np.random.default_rng([flags.seed, day]), flags.rows
    ids = [(n ** random.random(rows)).astype(int) for n in SIZES.values()]
    price = random.normal(size=rows).round(3)
    items = random.integers(ITEMS, size=(rows, flags.items))
    logits = price / 2 - 3
    for column, size in zip(ids, SIZES.values(), strict=True):
        logits += effects.normal(0, 0.4, size)[column]
    logits += effects.normal(0, flags.item_effect, ITEMS)[items].sum(axis=1)
    chances = 1 / (1 + np.exp(-logits))
    labels = 1 * (random.random(rows) < chances)
    with path.open("w") as csv, path.with_suffix(".vw").open("w") as vw:
        print("y", "price", *SIZES, "items", sep=",", file=csv)
        for y, x, own, *rest in zip(
            labels, price, items.tolist(), *ids, strict=True
        ):
            print(y, x, *rest, "|".join(map(str, own)), sep=",", file=csv)
            names = [f"{k}{v}" for k, v in zip(SIZES, rest, strict=True)]
            print(2 * y - 1, f"|n x:{x} |c", *names, "|i", *set(own), file=vw)
    return chances


def score_with_worker(days: list[Path], kind: str) -> Iterator[np.ndarray]:
    """Yields the scores of the last day after each earlier one."""
    job, model = days[0].with_name("job.yaml"), days[0].with_name("m.npz")
    worker = [binary("paramo-worker"), "--threads=1", "--log-level=error"]
    data = {"format": "csv", "label": "y", "numeric": "price"}
    data |= {"categorical": "*", "multi_valued": "items"}
    load: list[str] = []
    for day in days[:-1]:
        keys = {"job": "days", "data": data | {"file": str(day)}}
        job.write_text(json.dumps(keys | {"model": {"kind": kind}}))
        train = [f"--job={job}", "--reference", f"--save-weights={model}"]
        subprocess.check_output([*worker, *train, *load])
        load = [f"--load-weights={model}"]
        out = subprocess.check_output([*worker, f"--predict={days[-1]}", *load])
        yield np.array(out.split(), float)


def score_with_vw(days: list[Path]) -> Iterator[np.ndarray]:
    """As score_with_worker."""
    import vowpalwabbit

    *files, test = (day.with_suffix(".vw") for day in days)
    model, scores = test.with_name("model"), test.with_name("scores")
    start = "--link logistic"
    for file in files:
        for arguments in (
            f"--loss_function logistic {start} -d {file} -f {model}",
            f"-t -i {model} -d {test} -p {scores}",
        ):
            vowpalwabbit.Workspace(f"--quiet {arguments}").finish()
        start = f"-i {model}"
        yield np.loadtxt(scores)


def measure(scores: np.ndarray, chances: np.ndarray) -> dict[str, float]:
    """Shapes: scores [days, rows]; chances [rows]."""
    levels = scores.mean(axis=1) / chances.mean()
    losses = chances * np.log(scores) + (1 - chances) * np.log1p(-scores)
    figures = {"low": levels.min(), "high": levels.max()}
    figures["log_loss"] = -losses.mean()
    return {name: round(float(x), 4) for name, x in figures.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=20_000, help="of a day")
    parser.add_argument("--items", type=int, default=20, help="of a list")
    parser.add_argument("--item-effect", type=float, default=0.0)
    parser.add_argument("--seed", type=int, default=0)
    systems = ["vw", "logistic", "deepfm"]
    parser.add_argument("--systems", nargs="+", default=systems)
    flags = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        days = [Path(folder, f"{day}.csv") for day in range(9)]
        *_, chances = (write_day(x, i, flags) for i, x in enumerate(days))
        for system in flags.systems:
            scores = (
                score_with_vw(days)
                if system == "vw"
                else score_with_worker(days, system)
            )
            figures = measure(np.array(list(scores)), chances)
            print(json.dumps({"system": system, **figures}), flush=True)


if __name__ == "__main__":
    main()
