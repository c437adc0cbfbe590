"""Seconds for one pass of paramo-worker over clicks, beside two peers.

    deploy/python tests/bench/python/worker_bench.py [--rows N] [SYSTEM ...]

The systems are:

    vw            Vowpal Wabbit's logistic regression, with its parsing;
                  needs `pip install vowpalwabbit`
    fbgemm        DeepFM in PyTorch on FBGEMM and one thread, without parsing
    MODEL+MODE    `logistic` or `deepfm`, with a sync policy and one server over
                  TCP, with `reference`, or with `predict`
    delayed+SYNC  DeepFM on a host whose round trip to the server is as long as
                  a step's computation; needs root
    far+SYNC      DeepFM's mean step with a round trip of 10 ms, and without a
                  delay; needs root

A policy such as `async/2` also sets prefetch.staleness.

Prints one JSON line for each run. The systems take turns in each of --rounds,
and the last line has the ratios of their seconds to the first system's.
"""

import argparse
import collections
import contextlib
import functools
import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import numpy as np
from click_files import Clicks
from delayed_network import DelayedNetwork
from sklearn.metrics import roc_auc_score
from trial_summary import summarize_ratios

import paramo
from paramo.local import binary

BATCH, LR = 2048, 0.05
SHAPES = {"logistic": {}, "deepfm": {"dim": 16, "hidden": [64, 32]}}
MODES = ["bsp", "async", "reference", "predict"]
SYSTEMS = ["vw", "fbgemm", *(f"{x}+{mode}" for x in SHAPES for mode in MODES)]
SERVER_HOST, WORKER_HOST = "192.0.2.1", "192.0.2.2"
ADDRESS = f"{SERVER_HOST}:7700"

Figures = dict[str, float]
draw = functools.cache(Clicks.draw)


def draw_test() -> Clicks:
    return draw(50_000, seed=2)


def time_command(*command: str) -> Figures:
    """Leaves the command's output in the file `log`."""
    with open("log", "w") as log:
        start, before = time.monotonic(), os.times()
        done = subprocess.run(command, stdout=log, stderr=log)
    if done.returncode != 0:
        sys.exit(Path("log").read_text())
    cpu = sum(os.times()[2:4]) - sum(before[2:4])
    return {"seconds": time.monotonic() - start, "cpu_seconds": cpu}


def run_vowpal_wabbit(rows: int) -> Figures:
    if not Path("test.vw").exists():
        draw(rows, seed=1).write_vowpal_wabbit(Path("train.vw"))
        draw_test().write_vowpal_wabbit(Path("test.vw"))
    program = sys.executable, "-m", "vowpalwabbit", "--quiet", "-d"
    settings = "--bit_precision=24", "--loss_function=logistic"
    figures = time_command(*program, "train.vw", *settings, "-f", "vw.model")
    time_command(*program, "test.vw", "-t", "-i", "vw.model", "-p", "vw.out")
    scores = np.loadtxt("vw.out")
    return figures | {"auc": roc_auc_score(draw_test().labels, scores)}


def run_fbgemm(rows: int) -> Figures:
    from worker_peers import train_deepfm

    train, test = draw(rows, seed=1), draw_test()
    seconds, scores = train_deepfm(train, test, BATCH, LR, **SHAPES["deepfm"])
    return {"seconds": seconds, "auc": roc_auc_score(test.labels, scores)}


def write_job(
    model: str,
    sync: str,
    files=("train.tsv", "test.tsv"),
    batch=BATCH,
) -> str:
    """Returns the worker's flag for the job file."""
    train, test = map(os.path.abspath, files)
    sync, _, staleness = sync.partition("/")
    head = "version: 3"  # which a build of the last release requires
    if staleness:
        head += f"\nprefetch: {{staleness: {staleness}}}"
    Path("job.yaml").write_text(
        f"{head}\njob: clicks\nworkers: 1\nepochs: 1\nsync: {sync}\n"
        f"data: {{format: criteo, file: {train}, "
        f"test_file: {test}, global_batch: {batch}}}\n"
        f"model: {json.dumps({'kind': model} | SHAPES[model])}\n"
        f"optimizer: {{rule: adagrad, lr: {LR}}}\n"
    )
    return f"--job={Path('job.yaml').absolute()}"


def run_worker(worker: str, model: str, mode: str) -> Figures:
    if mode == "predict":
        if not Path(saved := f"{model}.npz").exists():
            job = write_job(model, "bsp")
            time_command(worker, job, "--reference", f"--save-weights={saved}")
        return time_command(
            worker, "--predict=train.tsv", f"--load-weights={saved}"
        )
    if mode == "reference":
        figures = time_command(worker, write_job(model, "bsp"), "--reference")
    else:
        with paramo.LocalCluster(servers=1, shards=64) as cluster:
            job = write_job(model, mode)
            figures = time_command(worker, job, f"--address={cluster.address}")
    found = re.findall(r"held_out_auc ([\d.]+)", Path("log").read_text())
    return figures | {"auc": float(found[-1])}


@contextlib.contextmanager
def distant_cluster() -> Iterator[DelayedNetwork]:
    """Runs a coordinator and a server on SERVER_HOST."""
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        network = DelayedNetwork(folder, stack, [SERVER_HOST, WORKER_HOST])
        for role, *flags in (
            ("coordinator", f"--listen={ADDRESS}", "--servers=1"),
            ("server", f"--listen={SERVER_HOST}:0", f"--coordinator={ADDRESS}"),
        ):
            network.hosts[SERVER_HOST].serve(
                role, *flags, "--log-level=error", stdout=subprocess.DEVNULL
            )
        yield network


def trace_worker(
    network: DelayedNetwork, *command: str
) -> dict[str, list[float]]:
    """Returns the milliseconds of the trace's events by name."""
    with tempfile.TemporaryDirectory() as traces:
        flags = f"--address={ADDRESS}", f"--trace-dir={traces}"
        network.hosts[WORKER_HOST].run(*command, *flags).check_returncode()
        events = json.loads(next(Path(traces).iterdir()).read_text())
    return {
        name: [x["dur"] / 1000 for x in events if x["name"] == name]
        for name in ("compute", "step")
    }


def write_short_job(sync: str, steps: int, batch: int) -> str:
    files = "few.tsv", "few_test.tsv"
    draw(steps * batch, seed=1).write_criteo(Path(files[0]))
    draw(128, seed=2).write_criteo(Path(files[1]))
    return write_job("deepfm", sync, files, batch)


def run_delayed(worker: str, sync: str) -> Figures:
    """The worker sleeps for most of its computation, as it would with a GPU.
    The batches are small, so that a request takes little more than the delay.
    """
    job = write_short_job(sync, steps=48, batch=128)
    with distant_cluster() as network:
        figures = {"compute_ms": 0.0}
        # Without a delay, the server's work slows the computation. The last
        # run therefore takes its round trip from a run with a delay.
        for _ in range(3):
            network.rtt = figures["compute_ms"] / 1000
            events = trace_worker(network, worker, job, "--slow-factor=30")
            for name, times in events.items():
                figures[f"{name}_ms"] = statistics.median(times)
        return figures | {"round_trip_ms": network.rtt * 1000}


def run_far(worker: str, sync: str) -> Figures:
    """The first run creates the rows, and the first steps of each run open the
    connections' windows, so neither counts."""
    job = write_short_job(sync, steps=100, batch=BATCH)
    means = collections.defaultdict(list)
    with distant_cluster() as network:
        for rtt_ms in 0, 0, 10, 10, 0:
            network.rtt = rtt_ms / 1000
            steps = trace_worker(network, worker, job)["step"]
            means[rtt_ms].append(statistics.mean(steps[20:]))
    near, far = statistics.mean(means[0][1:]), statistics.mean(means[10])
    return {"near_step_ms": near, "far_step_ms": far, "ratio": far / near}


class Report:
    def __init__(self) -> None:
        self._seconds: dict[str, list[float]] = collections.defaultdict(list)

    def add(self, figures: Figures, **names: str) -> None:
        rounded = {name: round(value, 4) for name, value in figures.items()}
        print(json.dumps(names | rounded), flush=True)
        if "seconds" in figures:
            self._seconds[" ".join(names.values())].append(figures["seconds"])

    def print_ratios(self) -> None:
        if len(self._seconds) > 1:
            print(json.dumps({"ratio": summarize_ratios(self._seconds)}))


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("systems", nargs="*", default=SYSTEMS)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--folder", help="keeps the files for the next run")
    parser.add_argument("--compare", help="another build of paramo-worker")
    args = parser.parse_args()
    workers = {"this": binary("paramo-worker")}
    if args.compare:
        workers["other"] = os.path.abspath(args.compare)
    peers = {"vw": run_vowpal_wabbit, "fbgemm": run_fbgemm}
    os.environ["PARAMO_SHM"] = "off"
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(args.folder or scratch) / str(args.rows)
        folder.mkdir(parents=True, exist_ok=True)
        os.chdir(folder)
        if not Path("test.tsv").exists():
            draw(args.rows, seed=1).write_criteo(Path("train.tsv"))
            draw_test().write_criteo(Path("test.tsv"))
        report = Report()
        for system in [*dict.fromkeys(args.systems)] * args.rounds:
            if system in peers:
                report.add(peers[system](args.rows), system=system)
                continue
            model, mode = system.split("+", 1)
            for build, worker in workers.items():
                if model == "delayed":
                    figures = run_delayed(worker, mode)
                elif model == "far":
                    figures = run_far(worker, mode)
                else:
                    figures = run_worker(worker, model, mode)
                report.add(figures, system=system, build=build)
        report.print_ratios()


if __name__ == "__main__":
    main()
