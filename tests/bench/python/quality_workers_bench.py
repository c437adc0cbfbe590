"""How the number of workers and the sync policy change a model's quality.

    deploy/python tests/bench/python/quality_workers_bench.py [OPTION ...]

Trains `deepfm` for three epochs on a local cluster. Prints one JSON line for
each combination of the options, with the test loss of each seed; NaN stands for
a run that failed. `bsp` uses --reference, which computes the same rounds.
"""

import argparse
import functools
import itertools
import json
import math
import subprocess
import tempfile
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from quality_data import LOADERS, Split, run_worker

import paramo
from paramo.local import binary

RATES = {"adam": 0.01, "adagrad": 0.1, "sgd": 0.3}


def measure(data: Split, address: str, rule: str, **keys: Any) -> float:
    """Returns the test loss of a new model."""
    name, file = uuid.uuid4().hex, data.folder / "job.yaml"
    job = data.job(2048, kind="deepfm", l2=1) | {"job": name, "epochs": 3}
    job["optimizer"] = {"rule": rule, "lr": RATES[rule]}
    file.write_text(json.dumps(job | keys))
    if keys["sync"] == "bsp":
        weights = data.folder / "model.npz"
        train = [["--reference", f"--save-weights={weights}"]]
        model = [f"--load-weights={weights}"]
    else:
        train = [[f"--address={address}", "--lease=60s"]] * keys["workers"]
        model = [f"--address={address}", f"--model={name}"]
    try:
        with ThreadPoolExecutor(len(train)) as pool:
            list(pool.map(lambda own: run_worker(f"--job={file}", *own), train))
    except subprocess.CalledProcessError:
        return math.nan
    loss = data.loss("test", data.predict("test", *model))
    if keys["sync"] != "bsp":
        delete = ["model", "delete", name, "--yes", f"--address={address}"]
        subprocess.check_output([binary("paramo"), *delete])
    return round(loss, 4)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = functools.partial(parser.add_argument, nargs="+")
    add("--data", choices=LOADERS, default=["flights", "ratings"])
    add("--rule", choices=RATES, default=list(RATES))
    add("--version", type=int, default=[2])
    add("--sync", default=["bsp", "ssp:4", "async"])
    add("--workers", type=int, default=[1, 4, 16, 32])
    add("--seeds", type=int, default=[1, 2, 3])
    grid = vars(parser.parse_args())
    names, seeds = grid.pop("data"), grid.pop("seeds")
    with (
        paramo.LocalCluster(shards=1) as local,
        tempfile.TemporaryDirectory() as folder,
    ):
        for name in names:
            data = Split(name, Path(folder))
            for values in itertools.product(*grid.values()):
                keys = dict(zip(grid, values, strict=True))
                losses = [
                    measure(data, local.address, seed=seed, **keys)
                    for seed in seeds
                ]
                line = {"data": name, **keys, "losses": losses}
                print(json.dumps(line), flush=True)


if __name__ == "__main__":
    main()
