"""Compares whole runs of `paramo-worker` on GPUs with runs on the CPU."""

import tempfile
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from paramo.check_gpu.jobs import (
    CLICK_BATCH,
    write_click_job,
    write_clicks,
    write_job,
)
from paramo.check_gpu.outcome import Failed, run_program
from paramo.local import binary

# The devices add in different orders, so their weights differ by rounding.
DIFFERENCE_MAX = 2e-5


def check_model(folder: Path, model: str, device: str) -> str:
    """Trains without a cluster, on the data of `write_data` in `folder`."""
    return _compare_with_cpu(write_job(folder, model), device)


def check_large_batches(folder: Path) -> str:
    """The GPU sorts these batches in many blocks, and sums in four levels."""
    write_clicks(folder, 2 * CLICK_BATCH)
    job = write_click_job(
        folder,
        # Among so many examples, rounding could switch a hidden ReLU.
        {"kind": "deepfm", "dim": 4, "hidden": []},
        sync="bsp",
        # A key that occurs once moves by more than DIFFERENCE_MAX.
        optimizer={"rule": "sgd", "lr": 0.3},
    )
    return _compare_with_cpu(job, "cuda")


def _compare_with_cpu(job: Path, device: str) -> str:
    actual = train(job, device, "--reference")
    difference = _subtract(actual, train(job, "cpu", "--reference")).max()
    return judge("largest difference", difference, DIFFERENCE_MAX)


def check_codec(folder: Path, codec: str, address: str) -> str:
    """The GPU must differ from the CPU by less than the codec's rounding."""

    def weights(device: str, *flags: str) -> NDArray[np.float32]:
        extra = f"tables: {{push_codec: {codec}}}"
        return train(write_job(folder, "softmax", extra=extra), device, *flags)

    on_cpu = weights("cpu", "--address", address)
    rounding = _subtract(on_cpu, weights("cpu", "--reference")).mean()
    if not 1e-6 < rounding < 1e-3:
        raise Failed(f"the codec changed the CPU's weights by {rounding:.1e}")
    difference = _subtract(weights("cuda", "--address", address), on_cpu).mean()
    return judge("mean difference", difference, rounding)


def train(job: Path, device: str, *flags: str) -> NDArray[np.float32]:
    """Runs a worker and returns its final weights, if it has saved any."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "weights.npz")
        log = run_program(
            [binary("paramo-worker"), f"--job={job}", f"--device={device}"]
            + [f"--save-weights={file}", *flags]
        )
        if ("computing on cuda" in log) != (device != "cpu"):
            raise Failed(f"the worker did not compute on {device}\n{log}")
        if not file.exists():  # another worker of the job has saved them
            return np.empty(0, np.float32)
        with np.load(file) as saved:
            return np.concatenate(
                [
                    array.ravel()
                    for name, array in saved.items()
                    if array.dtype == np.float32 and not name.endswith("_slots")
                ]
            )


def _subtract(
    actual: NDArray[np.float32], expected: NDArray[np.float32]
) -> NDArray[np.float32]:
    if actual.size != expected.size or actual.size == 0:
        raise Failed(
            f"the runs saved {actual.size} and {expected.size} weights"
        )
    difference: NDArray[np.float32] = np.abs(actual - expected)
    return difference


def judge(name: str, difference: float, limit: float) -> str:
    """Returns the figures for the report, or raises Failed with them."""
    figures = f"{name} {difference:.1e}, limit {limit:.1e}"
    if not difference < limit:  # also for NaN
        raise Failed(figures)
    return figures
