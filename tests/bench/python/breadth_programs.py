"""The groups of breadth_bench.py that start Paramo's programs."""

import contextlib
import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path

from breadth_costs import Comparison, new_cluster, time_call, time_command
from click_files import Clicks

from paramo.local import binary

EXAMPLES, TABLES = 20_000, 13  # at scale 1
JOB = {
    "version": 3,
    "job": "clicks",
    "workers": 1,
    "epochs": 1,
    "data": {"format": "criteo", "file": "day.tsv", "global_batch": 700},
    "model": {"kind": "deepfm", "dim": 12},
    "optimizer": {"rule": "adagrad", "lr": 0.05},
}


def time_predictions(scale: int) -> Iterator[Comparison]:
    """Compares a worker that uses a cluster or a store with one that has the
    whole model in its own memory."""
    Clicks.draw(EXAMPLES * scale, seed=1).write_criteo(Path("day.tsv"))
    Path("job.yaml").write_text(json.dumps(JOB))
    train = binary("paramo-worker"), "--job=job.yaml"
    predict = binary("paramo-worker"), "--predict=day.tsv"
    weights = "weights.safetensors"
    training = time_command(*train, "--reference", f"--save-weights={weights}")
    predicting = time_command(*predict, f"--load-weights={weights}")
    with new_cluster() as cluster:
        address = f"--address={cluster.address}"
        seconds = time_command(*train, address)
        yield Comparison("`deepfm` job", seconds, "`--reference`", training)
        live = time_command(*predict, "--model=clicks", address)
        cluster.models.publish("clicks", os.path.abspath("store"))
    version = "--model=clicks", "--store=store", "--model-version=1"
    published = time_command(*predict, *version)
    for source, seconds in ("the cluster", live), ("a version", published):
        feature = f"`--predict` from {source}"
        yield Comparison(feature, seconds, "From a file", predicting)


def time_commands(scale: int) -> Iterator[Comparison]:
    def time_python(program: str, repeats: int = 1) -> float:
        return time_command(sys.executable, "-c", program, repeats=repeats)

    for ours, theirs in ("paramo", "numpy"), ("paramo.torch", "torch"):
        yield Comparison(
            f"`import {ours}`",
            time_python(f"import {ours}"),
            f"`import {theirs}`",
            time_python(f"import {theirs}"),
        )
    baseline = "Starting Python", time_python("pass", repeats=5)
    with contextlib.ExitStack() as stack:
        clusters = []
        seconds = time_call(
            lambda: clusters.append(stack.enter_context(new_cluster()))
        )
        yield Comparison("`LocalCluster`", seconds, *baseline)
        names = (f"t{i}" for i in range(TABLES * scale))
        seconds = time_call(
            lambda: clusters[0].table(next(names), dim=8), TABLES * scale - 1
        )
        yield Comparison("Creating a table", seconds, *baseline)
        address = f"--address={clusters[0].address}"
        for words in "status", "table list", "table describe t0":
            command = binary("paramo"), *words.split(), address
            seconds = time_command(*command, repeats=3)
            yield Comparison(f"`paramo {words}`", seconds, *baseline)
