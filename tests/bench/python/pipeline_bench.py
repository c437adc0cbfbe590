"""Measures the idle share of a two-stage pipeline. It needs two free cores.

The idle share is the part of the steps' wall time in which a stage does not
compute, averaged over both stages. Saves and evaluation are not steps.
"""

import argparse
import re
import struct
import subprocess
import tempfile
from pathlib import Path

import numpy as np

import paramo
from paramo.local import binary

MICRO_BATCH = 256
# The stages cost 2 x 768 x 512 + 6 x 512^2 and 9 x 512^2 + 3 x 5120.
LAYERS = [768, *[512] * 6, 10]


def write_data(root: Path, examples: int) -> None:
    rng = np.random.default_rng(1)
    for part, count in (("train", examples), ("t10k", 16)):
        (root / f"{part}-images-idx3-ubyte").write_bytes(
            struct.pack(">4I", 0x803, count, 24, 32) + rng.bytes(count * 768)
        )
        labels = rng.integers(10, size=count, dtype=np.uint8).tobytes()
        (root / f"{part}-labels-idx1-ubyte").write_bytes(
            struct.pack(">2I", 0x801, count) + labels
        )


def measure(root: Path, address: str, schedule: str, m: int) -> None:
    (root / "job.yaml").write_text(
        f"job: {schedule}-{m}\nepochs: 1\nworkers: 2\n"
        "strategy: pipeline\n"
        f"pipeline: {{schedule: {schedule}, micro_batches: {m}}}\n"
        f"data: {{format: idx, dir: ., global_batch: {m * MICRO_BATCH}}}\n"
        f"model: {{kind: mlp, layers: {LAYERS}}}\n"
        "optimizer: {rule: sgd, lr: 0.01}\n"
    )
    command = [binary("paramo-worker"), "--job=job.yaml", "--address", address]
    workers = [
        subprocess.Popen(command, cwd=root, stderr=subprocess.PIPE, text=True)
        for _ in range(2)
    ]
    logs = "".join(worker.communicate()[1] for worker in workers)
    found = re.findall(r"idle for (\S+)% of (\S+) s", logs)
    if len(found) != 2:
        raise SystemExit(logs)
    idle, seconds = np.array(found, float).mean(axis=0)
    print(f"{schedule:8} {m:3} {idle:6.1f} {100 / (m + 1):7.1f} {seconds:8.2f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--examples", type=int, default=24576)
    examples = parser.parse_args().examples
    with tempfile.TemporaryDirectory() as root, paramo.LocalCluster() as local:
        write_data(Path(root), examples)
        print("schedule   m idle % ideal %  seconds")
        for schedule in ("gpipe", "1f1b"):
            for m in (2, 4, 8):
                measure(Path(root), local.address, schedule, m)


if __name__ == "__main__":
    main()
