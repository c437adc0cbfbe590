"""Compares the CPU time of `paramo table import` with that of `cp`.

The server's time lasts until it is idle again, and so includes storing the
rows. With --dtype=int8, each row has a scale.
Set PARAMO_MEMORY_LIMIT to import a table beyond the server's memory.
"""

import argparse
import os
import subprocess
import tempfile
import time
from pathlib import Path

import numpy as np
from safetensors.numpy import save_file
from servers_processes import cpu_seconds

import paramo
from paramo.local import binary

FILES = 8
IDLE_CORES = 0.1  # an idle cluster takes 0.05 on a slow machine


def write_parts(folder: Path, size: float, dim: int, dtype: str) -> list[Path]:
    rows = int(size / FILES / dim / np.dtype(dtype).itemsize)
    values = np.random.default_rng(0).random((rows, dim), np.float32)
    paths = [folder / f"{i}.safetensors" for i in range(FILES)]
    arrays = {"weight": (127 * values).astype(dtype)}
    if dtype == "int8":
        arrays["weight_scale"] = values[:, :1] / 127
    for i, path in enumerate(paths):
        save_file({f"shard_{i}.{k}": x for k, x in arrays.items()}, path)
    return paths


def run(*command: str | Path) -> float:
    """Returns the CPU seconds of a command."""
    before = os.times()
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    after = os.times()
    return sum(after[2:4]) - sum(before[2:4])


def cpu_seconds_when_idle(pids: list[int]) -> float:
    while True:
        before = cpu_seconds(pids)
        time.sleep(3)
        if (now := cpu_seconds(pids)) - before < 3 * IDLE_CORES:
            return now


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bytes", type=float, default=1e9, help="of the files")
    parser.add_argument("--dim", type=int, default=128)
    parser.add_argument("--dtype", default="float32")
    parser.add_argument("--storage", default="f32")
    flags = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        paths = write_parts(Path(folder), flags.bytes, flags.dim, flags.dtype)
        with tempfile.TemporaryDirectory() as copies:
            copying = run("cp", "--reflink=never", *paths, copies)
        with paramo.LocalCluster(servers=1) as local:
            pids = [process["pid"] for process in local.processes]
            idle, start = cpu_seconds_when_idle(pids), time.monotonic()
            importer = run(
                *(binary("paramo"), "table", "import", "t", *paths),
                "--array=shard_*.weight",
                f"--storage={flags.storage}",
                f"--address={local.address}",
            )
            wall = time.monotonic() - start
            cluster = cpu_seconds_when_idle(pids) - idle
    print(
        f"CPU seconds: cp {copying:.2f}, importer {importer:.2f}, cluster "
        f"{cluster:.2f}, ratio {(importer + cluster) / copying:.1f}; "
        f"the import took {wall:.1f} s"
    )


if __name__ == "__main__":
    main()
