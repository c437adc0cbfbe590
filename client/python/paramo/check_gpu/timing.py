"""Measures how a step of `paramo-worker` on a GPU divides."""

import json
import re
import statistics
import tempfile
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from paramo.check_gpu.jobs import CLICK_BATCH, write_click_job, write_clicks
from paramo.check_gpu.outcome import Failed, run_program
from paramo.local import binary

_EPOCH_STEPS = 16
_EPOCHS = 12
# worker/compute/device_group.cc logs this line.
_COSTS = re.compile(r"a step waited ([\d.]+) ms for the GPU, and copied (\d+)")


@dataclass(frozen=True)
class StepParts:
    """The training thread's milliseconds in a typical step."""

    device: float  # waiting for kernels and transfers
    host: float  # staging the batch and launching kernels
    waiting: float  # for the data and the servers, including the requests

    def describe(self) -> str:
        parts = vars(self)
        total = sum(parts.values())
        return f"{total:.1f} ms for {CLICK_BATCH:,} examples\n" + "\n".join(
            f"{name:<8}{ms:7.2f} ms {ms / total:4.0%}"
            for name, ms in parts.items()
        )


def measure_step(folder: Path, address: str, is_emulated: bool) -> str:
    """Trains `deepfm` on GPU 0, and returns the figures for the report."""
    # An emulated step takes a hundred times as long.
    steps, epochs = (3, 1) if is_emulated else (_EPOCH_STEPS, _EPOCHS)
    write_clicks(folder, steps * CLICK_BATCH)
    job = write_click_job(folder, {"kind": "deepfm", "dim": 16}, epochs=epochs)
    with tempfile.TemporaryDirectory() as traces:
        log = run_program(
            [binary("paramo-worker"), f"--job={job}", f"--address={address}"]
            + ["--device=cuda", f"--trace-dir={traces}"]
        )
        events = [
            event
            for trace in Path(traces).iterdir()
            for event in json.loads(trace.read_text())
        ]
    return divide_step(events, read_costs(log)[0]).describe()


def read_costs(log: str) -> tuple[float, int]:
    """Returns a step's wait for the GPU in milliseconds, and its copied bytes.

    Raises:
        Failed: if the worker's log lacks these figures.
    """
    found = _COSTS.search(log)
    if found is None:
        raise Failed(f"the worker reported no steps on a GPU\n{log}")
    return float(found[1]), int(found[2])


def divide_step(events: Iterable[dict[str, Any]], device: float) -> StepParts:
    """Takes medians of a trace, which ignore the start and the evaluations."""
    steps: list[float] = []
    computing: list[float] = []
    for event in events:
        if event["name"] == "step":  # its phases follow
            steps.append(event["dur"] / 1e3)
            computing.append(0)
        elif event["name"] == "compute":
            computing[-1] += event["dur"] / 1e3
    if not steps:
        raise Failed("the worker's trace has no steps")
    compute = statistics.median(computing)
    device = min(device, compute)
    waiting = statistics.median(steps) - compute
    return StepParts(device, compute - device, waiting)
