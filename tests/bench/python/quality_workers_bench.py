"""How the number of workers and the sync policy change a model's quality.

    deploy/python tests/bench/python/quality_workers_bench.py [OPTION ...]

Trains `deepfm` for three epochs on a local cluster. Prints one JSON line for
each combination of the options, with these figures for each seed:

    loss    The test loss; NaN stands for a run that failed.
    cpu_s   The processor time of the workers and the cluster.
    missed  With --trace, the median and the mean of the number of other pushes
            between a step's pull and its push.

`bsp` uses --reference, which computes the same rounds.
"""

import argparse
import functools
import itertools
import json
import math
import os
import subprocess
import tempfile
import time
import uuid
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from quality_data import LOADERS, Split

import paramo
from paramo.local import binary

RATES = {"adam": 0.01, "adagrad": 0.1, "sgd": 0.3, "rmsprop": 0.003}
EPOCHS = 3
# What happens to the training file, and the job's data.partition.
ORDERS = {"shuffled": "blocks", "sorted": "blocks", "file": "contiguous"}
USER_COLUMNS = {"flights": "tailnum", "ratings": "userId", "frappe": "user"}


def start_worker(*flags: str) -> subprocess.Popen[bytes]:
    command = [binary("paramo-worker"), "--threads=1", "--log-level=error"]
    return subprocess.Popen([*command, *flags], stdout=subprocess.DEVNULL)


def run_cli(local: paramo.LocalCluster, *words: str) -> bytes:
    command = [binary("paramo"), *words, f"--address={local.address}"]
    return subprocess.run(command, capture_output=True).stdout


def cpu_seconds(local: paramo.LocalCluster) -> float:
    """The processor time of the cluster, and of the children that ended."""
    ticks = 0
    for process in local.processes:
        fields = Path(f"/proc/{process['pid']}/stat").read_text().split(")")[-1]
        ticks += sum(map(int, fields.split()[11:13]))
    own = os.times()
    children = own.children_user + own.children_system
    return ticks / os.sysconf("SC_CLK_TCK") + children


def count_missed(traces: Path) -> list[float]:
    """A step lasts from the push that carries its pull to its own push."""
    spans = np.array(
        [
            (event["ts"], event["ts"] + event["dur"])
            for file in traces.iterdir()
            for event in json.loads(file.read_text())
            if event["name"] == "step"
        ]
    )
    ends = np.sort(spans[:, 1])
    missed = ends.searchsorted(spans[:, 1]) - ends.searchsorted(
        spans[:, 0], "right"
    )
    return [float(np.median(missed)), round(float(missed.mean()), 1)]


def await_examples(local: paramo.LocalCluster, job: str, count: int) -> None:
    deadline = time.monotonic() + 600
    while time.monotonic() < deadline:
        reports = json.loads(run_cli(local, "job", "list", "--output=json"))
        if any(x["job"] == job and x["examples"] >= count for x in reports):
            return
        time.sleep(0.3)
    raise TimeoutError(f"job {job} has not trained {count} examples")


def write_job(data: Split, name: str, case: dict[str, Any]) -> Path:
    job = data.job(2048, kind="deepfm", l2=1) | {"job": name, "epochs": EPOCHS}
    job["optimizer"] = {"rule": case["rule"], "lr": RATES[case["rule"]]}
    job |= {key: case[key] for key in ("sync", "workers", "seed")}
    if case["staleness"]:
        job["prefetch"] = {"staleness": case["staleness"]}
    job["data"]["partition"] = ORDERS[case["order"]]
    if case["order"] != "shuffled":
        job["data"]["file"] = data.path("sorted")
        rows = pd.read_csv(data.path("train"))
        rows = rows.sort_values(USER_COLUMNS[case["data"]], kind="stable")
        rows.to_csv(data.path("sorted"), index=False)
    file = data.folder / "job.yaml"
    file.write_text(json.dumps(job))
    return file


def measure(
    data: Split, local: paramo.LocalCluster, case: dict[str, Any], trace: bool
) -> dict[str, Any]:
    """Trains a new model, and returns its figures."""
    name = uuid.uuid4().hex
    flags = [f"--job={write_job(data, name, case)}"]
    if case["sync"] == "bsp":
        weights, count = data.folder / "model.npz", 1
        flags += ["--reference", f"--save-weights={weights}"]
        model = [f"--load-weights={weights}"]
    else:
        count = case["workers"]
        flags += [f"--address={local.address}", "--lease=60s"]
        flags += [f"--trace-dir={data.folder / name}"] * trace
        model = [f"--address={local.address}", f"--model={name}"]
    began = cpu_seconds(local)
    workers = [start_worker(*flags) for _ in range(count)]
    if case["restarts"]:
        await_examples(local, name, len(data.labels["train"]) // 2)
        for worker in workers[: case["restarts"]]:
            worker.terminate()
        for index, worker in enumerate(workers[: case["restarts"]]):
            worker.wait()
            workers[index] = start_worker(*flags)
    statuses = [worker.wait() for worker in workers]
    figures = {"loss": math.nan, "cpu_s": round(cpu_seconds(local) - began, 2)}
    if not any(statuses):
        loss = data.loss("test", data.predict("test", *model))
        figures["loss"] = round(loss, 4)
    if (data.folder / name).exists():
        figures["missed"] = count_missed(data.folder / name)
    run_cli(local, "model", "delete", name, "--yes")
    return figures


def parse_options() -> dict[str, Any]:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    add = functools.partial(parser.add_argument, nargs="+")
    add("--data", choices=LOADERS, default=["flights", "ratings"])
    add("--rule", choices=RATES, default=["adam", "adagrad", "sgd"])
    add("--sync", default=["bsp", "ssp:4", "async"])
    add("--workers", type=int, default=[1, 4, 16, 32])
    add("--staleness", type=int, default=[0], help="of the key `prefetch`")
    add(
        "--order",
        choices=ORDERS,
        default=["shuffled"],
        help="`sorted` sorts the file by user; `file` also keeps that order",
    )
    add(
        "--restarts",
        type=int,
        default=[0],
        help="workers that are restarted in the first epoch",
    )
    add("--seeds", type=int, default=[1, 2, 3])
    parser.add_argument("--replicas", type=int, default=2)
    parser.add_argument("--shards", type=int, default=1)
    parser.add_argument("--trace", action="store_true")
    return vars(parser.parse_args())


def main() -> None:
    grid = parse_options()
    names, seeds, trace = (grid.pop(x) for x in ("data", "seeds", "trace"))
    shape = {key: grid.pop(key) for key in ("replicas", "shards")}
    with (
        paramo.LocalCluster(shape["replicas"], **shape) as local,
        tempfile.TemporaryDirectory() as folder,
    ):
        for name in names:
            data = Split(name, Path(folder))
            for values in itertools.product(*grid.values()):
                case = {"data": name, **dict(zip(grid, values, strict=True))}
                runs = [
                    measure(data, local, case | {"seed": seed}, trace)
                    for seed in seeds
                ]
                figures = {key: [run[key] for run in runs] for key in runs[0]}
                print(json.dumps(case | shape | figures), flush=True)


if __name__ == "__main__":
    main()
