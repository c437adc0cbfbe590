"""A training step on one GPU, with the tables in Paramo and in other places.

    deploy/python tests/bench/python/gpu_step_bench.py [SETTING...]

A setting is MODEL[/SYSTEM[,OPTION=VALUE...]], as in dlrm/stale,servers=2.
Without a system, all systems run. The models are:

  small   26 tables of 16 floats and one hidden layer, in batches of 2,048
  dlrm    the shape of MLPerf's DLRM-DCNv2 with one id for each feature:
          26 tables of 128 floats, in batches of 8,192
  bags    dlrm with 8 ids for each feature
  seq     4 transformer layers over 128 histories of 512 items, and one table
          of 256 floats
  lm      12 transformer layers of width 768 over 16,384 tokens, each of which
          has 16 rows of 64 floats

The systems are:

  alone          the dense part on constant rows
  torch          sparse embeddings and torch.optim.Adagrad on the GPU
  fused          all tables in one tensor on the GPU
  host           that tensor in host memory, with 8 threads
  exact          Paramo with prefetch
  stale          Paramo with prefetch and staleness=1
  unprefetched   Paramo without prefetch

Paramo's options and their defaults are dense=external, servers=1, replicas=1,
shards=64, codec=f32 and ids=loader. With ids=loop, the training loop moves each
batch to the GPU instead of the loader.

All systems run Adagrad on ids of Zipf's distribution, and the dense part runs
under bfloat16 autocast. Each setting prints a line of JSON. Its times are for
one step: `ms` has passed, and the training thread, the whole process and the
cluster have used `thread_ms`, `process_ms` and `servers_ms` of CPU time. `busy`
is the step of `alone` over this step.
"""

import argparse
import cProfile
import dataclasses
import functools
import gc
import json
import os
import pstats
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import torch
from gpu_step_models import MODELS, Batch, Loader, Model, make_batches, move
from gpu_step_systems import (
    STALENESS,
    SYSTEMS,
    ParamoOptions,
    System,
    open_system,
)
from torch import Tensor
from torch.nn import functional

# A run compares all its tensors around the steps 1, 2, 4 and so on. The timed
# steps lie between two of those, with this many steps at either side.
MARGIN = 2
PROFILED_STEPS = 4


class Setting(NamedTuple):
    name: str
    model: str
    system: str
    options: ParamoOptions = ParamoOptions()


class Timing(NamedTuple):
    ms: float
    thread_ms: float
    process_ms: float
    servers_ms: float


def main() -> int:
    arguments = parse_arguments()
    torch.sparse.check_sparse_tensor_invariants.disable()
    bench = Bench(arguments.device, arguments.warm_up, arguments.profile)
    status = 0
    for settings in arguments.settings or map(parse_settings, MODELS):
        for setting in settings:
            try:
                figures = bench.report(setting)
            except Exception as error:  # the other settings still count
                traceback.print_exc()
                figures, status = {"error": repr(error)}, 1
            print(json.dumps({"setting": setting.name, **figures}), flush=True)
            gc.collect()
            torch.cuda.empty_cache()
    return status


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("settings", nargs="*", type=parse_settings, metavar="SETTING")
    add(
        "--device",
        type=torch.device,
        default="cuda",
        help="cpu runs reduced models without autocast, for debugging",
    )
    add(
        "--warm-up",
        type=int,
        choices=[8, 16, 32, 64],
        default=32,
        help="steps; nearly as many are then timed (default: 32)",
    )
    add(
        "--profile",
        action="store_true",
        help="prints profiles of Python and of the operators on stderr",
    )
    arguments = parser.parse_intermixed_args()
    if arguments.device.type == "cuda" and not torch.cuda.is_available():
        parser.error("no GPU is usable; --device cpu runs reduced models")
    return arguments


def parse_settings(text: str) -> list[Setting]:
    model, _, rest = text.partition("/")
    if model not in MODELS:
        raise argparse.ArgumentTypeError(f"the models are {', '.join(MODELS)}")
    if not rest:
        return [Setting(f"{model}/{x}", model, x) for x in SYSTEMS]
    system, *words = rest.split(",")
    if system not in SYSTEMS:
        raise argparse.ArgumentTypeError(
            f"the systems are {', '.join(SYSTEMS)}"
        )
    options = dataclasses.asdict(ParamoOptions())
    for word in words:
        key, _, value = word.partition("=")
        if system not in STALENESS or key not in options:
            raise argparse.ArgumentTypeError(f"{system} has no option {key}")
        options[key] = type(options[key])(value)
    if options["ids"] not in ("loader", "loop"):
        raise argparse.ArgumentTypeError("ids must be loader or loop")
    return [Setting(text, model, system, ParamoOptions(**options))]


class Bench:
    """Keeps each model's batches and the step of its dense part."""

    def __init__(
        self, device: torch.device, warm_up: int, profiles: bool
    ) -> None:
        self._device, self._profiles = device, profiles
        self._first_steps = warm_up + MARGIN
        self._timed_steps = warm_up - 2 * MARGIN
        self._batches = functools.cache(self._make_batches)
        self._alone_ms: dict[str, float] = {}

    def report(self, setting: Setting) -> dict[str, float]:
        name, start = setting.model, time.monotonic()
        if setting.system != "alone" and name not in self._alone_ms:
            alone = Setting(f"{name}/alone", name, "alone")
            self._alone_ms[name] = self._measure(alone, profiles=False)[0].ms
        timing, loss = self._measure(setting, self._profiles)
        if setting.system == "alone":
            self._alone_ms[name] = timing.ms
        return {
            **{key: round(ms, 2) for key, ms in timing._asdict().items()},
            "examples_per_s": round(1000 * self._model(name).batch / timing.ms),
            "busy": round(self._alone_ms[name] / timing.ms, 3),
            "loss": round(loss, 5),
            "total_s": round(time.monotonic() - start, 1),
        }

    def _model(self, name: str) -> Model:
        model = MODELS[name]
        return model.reduced() if self._device.type == "cpu" else model

    def _make_batches(self, name: str) -> list[Batch]:
        """The first steps see every batch, and so create all rows."""
        return make_batches(self._model(name), self._timed_steps, self._device)

    def _measure(
        self, setting: Setting, profiles: bool
    ) -> tuple[Timing, float]:
        """All steps are in one loop, so that the prefetch never restarts."""
        count = self._first_steps + self._timed_steps + MARGIN
        if profiles:
            count += 2 * (MARGIN + PROFILED_STEPS)
        loader = Loader(self._batches(setting.model), count, self._device)
        model = self._model(setting.model)
        with open_system(setting.system, model, loader, setting.options) as run:
            losses = train(run, self._device)
            advance = functools.partial(self._advance, losses)
            advance(self._first_steps)
            before = read_clocks(run)
            loss = advance(self._timed_steps)
            times = zip(before, read_clocks(run), strict=True)
            if profiles:
                advance(2 * MARGIN)
                print_profiles(setting.name, advance, self._device)
            list(losses)
        scale = 1000 / self._timed_steps
        return Timing(*(scale * (b - a) for a, b in times)), loss

    @staticmethod
    def _advance(losses: Iterator[Tensor], steps: int) -> float:
        """Returns the last loss, when the device has finished these steps."""
        *_, loss = (next(losses) for _ in range(steps))
        if loss.is_cuda:
            torch.cuda.synchronize(loss.device)
        return loss.item()


def train(system: System, device: torch.device) -> Iterator[Tensor]:
    """Yields the loss of each step, without a wait for the device."""
    for batch in system.loader:
        ids, labels = move(batch, device)
        rows = system.look_up(ids)
        with torch.autocast(device.type, torch.bfloat16, device.type != "cpu"):
            scores = system.dense(rows)
        loss = functional.binary_cross_entropy_with_logits(
            scores.float(), labels
        )
        system.optimizer.zero_grad()
        loss.backward()
        system.optimizer.step()
        for update in system.updates:
            update()
        yield loss.detach()


def read_clocks(system: System) -> tuple[float, ...]:
    """Returns seconds, in the order of `Timing`."""
    ticks = 0
    for pid in system.cluster_pids:
        fields = (
            Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        )
        ticks += int(fields[11]) + int(fields[12])  # utime and stime
    servers = ticks / os.sysconf("SC_CLK_TCK")
    return time.monotonic(), time.thread_time(), time.process_time(), servers


def print_profiles(
    name: str, advance: Callable[[int], float], device: torch.device
) -> None:
    print(f"{name}: profiles of {PROFILED_STEPS} steps", file=sys.stderr)
    with cProfile.Profile() as python:
        advance(PROFILED_STEPS)
    stats = pstats.Stats(python, stream=sys.stderr).strip_dirs()
    stats.sort_stats("tottime").print_stats(25)
    with torch.profiler.profile() as operators:
        advance(PROFILED_STEPS)
    kind = "cpu" if device.type == "cpu" else "device"
    table = operators.key_averages().table(
        sort_by=f"self_{kind}_time_total", row_limit=25
    )
    print(table, file=sys.stderr)


if __name__ == "__main__":
    sys.exit(main())
