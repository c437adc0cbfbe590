"""Trains one DeepFM on Paramo and on two other parameter servers.

    deploy/dev/install_peers
    deploy/python tests/bench/python/servers_bench.py [SYSTEM ...]

Needs root, because it runs in a network namespace that has only loopback.
Each system has one worker, which trains asynchronously over TCP:

    tensorflow       TensorFlow's ParameterServerStrategy, with one server
    paddle           PaddlePaddle's asynchronous mode, with one server
    worker           `paramo-worker --threads 1`, with one server
    torch            Paramo from PyTorch, with one table and one server
    worker+replicas  `worker` with two servers and two replicas
    torch+replicas   `torch` with two servers and two replicas
    model            the dense layers of `torch` in one process, without rows

In a trial, `prepare` reads the data, and `train` makes one pass over it. With
--save, `save` then writes the model with its optimizer state, and `load` reads
that into new servers. Each phase has seconds of wall time, of the worker's CPU
time and of the servers' CPU time. Compare `prepare` only between builds of
Paramo. The AUC is from 50,000 other rows, and loading must preserve it.

The systems take turns in each of --rounds, and each trial prints a JSON line.
The summary has medians with their ranges, and ratios within the rounds.

These differences favour the peers:

- Paramo logs each push, and flushes rows to disk. The peers keep rows only in
  memory, and have no replicas.
- Paramo's servers' time includes the coordinator's. For `train`, it also
  includes the 15 seconds after the loop, in which the last rows are flushed.
  `flush_servers_cpu` shows that part alone.
- TensorFlow indexes a preallocated array, so it never finds or creates a key.
- PaddlePaddle merges the gradients of up to 12 batches into one push.
- paramo-worker unpacks its examples in the loop, and ends it by evaluating 100
  rows. The others get batches or examples that need no further conversion.

These differences favour Paramo:

- paramo-worker has C++ code for this model. The peers and `torch` build it from
  general operators, with constant matrices in place of slices and sums.
- Paramo pulls for the next step while it computes, so its weights can be stale.
  TensorFlow's single worker does not.
- Paramo's client has malloc keep freed memory, which also speeds up PyTorch.
  `model` gets the same setting, and the peers keep their defaults.
- Paramo flushes before `save`, so only `train` pays for that work.
- TensorFlow saves and loads its whole array, including the unused rows.
  PaddlePaddle writes compressed text, which is its default.
- TensorFlow's worker's time includes the process that schedules the steps.
- PaddlePaddle's server also keeps statistics for each key.

The AUCs are not exactly comparable either. PaddlePaddle has its own variant of
Adagrad, and uses Adam for the dense layers. It and paramo-worker choose their
own initial rows, and paramo-worker scales the counts itself. Every worker has
one thread for the model's operators, but any number for communication.
"""

import argparse
import functools
import json
import os
import signal
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

import loopback_network
from servers_data import Dataset
from servers_systems import (
    Build,
    ModelAlone,
    Paddle,
    ParamoTorch,
    ParamoWorker,
    System,
    TensorFlow,
    peer_python,
)
from sklearn.metrics import roc_auc_score
from trial_summary import summarize, summarize_ratios

from paramo.local import binary

PEERS = {"tensorflow": TensorFlow, "paddle": Paddle}
CLIENTS = {"worker": ParamoWorker, "torch": ParamoTorch}
SYSTEMS = [*PEERS, *CLIENTS, *(f"{x}+replicas" for x in CLIENTS), "model"]
OTHER_BUILD = " (other build)"
# PaddlePaddle gives unseen keys random rows, so its scores vary a little.
AUC_TOLERANCE = 0.002

Figures = dict[str, float]
MakeSystem = Callable[[Dataset], System]


def main() -> None:
    args = parse_arguments()
    loopback_network.enter()
    # An exception unwinds the trial, which ends its processes.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.environ.update(PARAMO_SHM="off", OMP_NUM_THREADS="1")
    systems = choose_systems(args)
    trials: dict[str, list[Figures]] = {name: [] for name in systems}
    with tempfile.TemporaryDirectory() as folder:
        data = Dataset(Path(folder))
        data.draw(args.rows)
        for name in [*systems] * args.rounds:
            figures = run_trial(systems[name], data, args.save)
            trials[name].append(figures)
            rounded = {key: round(x, 4) for key, x in figures.items()}
            print(json.dumps({"system": name} | rounded), flush=True)
    print_medians(trials)
    print_ratios(trials)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("systems", nargs="*", default=SYSTEMS)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument(
        "--save", action="store_true", help="also measure saving and loading"
    )
    parser.add_argument(
        "--compare",
        type=Path,
        metavar="DIR",
        help="the programs of another build; `torch` needs DIR/../python too",
    )
    args = parser.parse_args()
    if min(args.rows, args.rounds) < 1:
        parser.error("--rows and --rounds must be positive")
    for name in args.systems:
        if name not in SYSTEMS:
            parser.error(f"{name} is not one of {', '.join(SYSTEMS)}")
        if name in PEERS and not peer_python(name).exists():
            parser.error(f"{name} is missing; run deploy/dev/install_peers")
    if args.compare and not (args.compare / "paramo-worker").exists():
        parser.error(f"{args.compare} has no paramo-worker")
    return args


def choose_systems(args: argparse.Namespace) -> dict[str, MakeSystem]:
    programs = Path(binary("paramo-worker")).absolute().parent
    builds = {"": Build(programs)}
    if args.compare:
        builds[OTHER_BUILD] = Build(args.compare.absolute())
    systems: dict[str, MakeSystem] = {}
    for name in args.systems:
        if name in PEERS or name == "model":
            systems[name] = PEERS.get(name, ModelAlone)
            continue
        client, _, replicated = name.partition("+")
        for suffix, build in builds.items():
            if client == "torch" and not (build.python / "paramo").is_dir():
                sys.exit(f"{name} needs the package paramo in {build.python}")
            systems[name + suffix] = functools.partial(
                CLIENTS[client], build=build, replicas=2 if replicated else 1
            )
    return systems


def run_trial(make_system: MakeSystem, data: Dataset, save: bool) -> Figures:
    with tempfile.TemporaryDirectory() as folder:
        saved = Path(folder)
        with make_system(data) as system:
            figures = system.measure("prepare", system.prepare)
            figures |= system.measure("train", system.train)
            if isinstance(system, ModelAlone):
                return figures
            figures["flush_servers_cpu"] = system.finish_writing()
            figures["train_servers_cpu"] += figures["flush_servers_cpu"]
            if save:
                figures |= system.measure("save", lambda: system.save(saved))
            figures["auc"] = compute_auc(system)
        if save:
            with make_system(data) as system:
                figures |= measure_load(system, saved, figures["auc"])
    return figures


def measure_load(system: System, saved: Path, saved_auc: float) -> Figures:
    figures = system.measure("load", lambda: system.load(saved))
    auc = compute_auc(system)
    if abs(auc - saved_auc) > AUC_TOLERANCE:
        sys.exit(f"loading changed the AUC from {saved_auc} to {auc}")
    files = filter(Path.is_file, saved.rglob("*"))
    return figures | {"saved_mb": sum(x.stat().st_size for x in files) / 1e6}


def compute_auc(system: System) -> float:
    return roc_auc_score(system.data.read("test").labels, system.score())


def print_medians(trials: dict[str, list[Figures]]) -> None:
    for name, runs in trials.items():
        print(f"\n{name}")
        for figure in runs[0]:
            values = [run[figure] for run in runs]
            digits = 4 if figure == "auc" else 2
            print(f"  {figure:20} {summarize(values, digits)}")


def print_ratios(trials: dict[str, list[Figures]]) -> None:
    """Divides Paramo's figures by each peer's, and by the other build's."""
    ours = [name for name in trials if name not in PEERS]
    pairs = [(peer, x) for peer in PEERS if peer in trials for x in ours]
    pairs += [(x + OTHER_BUILD, x) for x in ours if x + OTHER_BUILD in trials]
    if not pairs:
        return
    for figure in "train_wall", "train_worker_cpu", "train_servers_cpu":
        print(f"\nratios of {figure}")
        for pair in pairs:
            runs = {x: [run[figure] for run in trials[x]] for x in pair}
            for names, ratio in summarize_ratios(runs).items():
                print(f"  {names:50} {ratio}")


if __name__ == "__main__":
    main()
