"""What a step of `paramo-worker` costs the host if the GPU takes no time.

    gpu_host_bench.py [--rounds N] [MODEL/BATCH/DEVICE ...]

A setting is, for example, deepfm/2048/cuda:0,1 or logistic/2048/cpu. The worker
runs on the emulator (target device_emulator), which counts its calls and skips
their work. The times therefore lack the driver's cost, and the model learns
nothing. A figure is the difference between a long and a short run over their
steps, and is the median of the rounds. Only `wall_ms` needs an idle machine.
"""

import argparse
import json
import os
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

import paramo
from paramo.check_gpu import jobs, timing
from paramo.local import binary

MODELS = {
    "logistic": {"kind": "logistic"},
    "deepfm": {"kind": "deepfm", "dim": 16},
    "wide": {"kind": "deepfm", "dim": 16, "hidden": [1024, 512, 256]},
}
SETTINGS = [
    "deepfm/2048/cpu",
    "deepfm/2048/cuda",
    "deepfm/2048/cuda:0,1,2,3,4,5,6,7",
    "deepfm/256/cuda",
    "logistic/2048/cuda",
    "wide/2048/cuda",
    "wide/16384/cuda",
]
EPOCHS = 4  # that the long run adds
Figures = dict[str, float]


def run_worker(job: Path, device: str, address: str) -> tuple[Figures, str]:
    """Returns the totals of one run, and the worker's log."""
    counts, log = job.with_name("counts.json"), job.with_name("worker.log")
    counts.write_text("{}")
    worker = Path(binary("paramo-worker"))
    settings = {
        "LD_LIBRARY_PATH": str(worker.parents[1] / "emulator"),
        "EMULATOR_SKIP_WORK": "1",
        "EMULATOR_COUNTS_FILE": str(counts),
        "PARAMO_SHM": "off",
    }
    flags = [f"--job={job}", f"--address={address}", f"--device={device}"]
    began = time.monotonic()
    with (
        log.open("w") as output,
        subprocess.Popen(
            [worker, *flags, "--threads=1"],
            env=os.environ | settings,
            stdout=output,
            stderr=output,
        ) as process,
    ):
        # The main thread trains. Its time is gone once the process is reaped.
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        wall_ms = 1e3 * (time.monotonic() - began)
        schedule = Path(f"/proc/{process.pid}/schedstat").read_text()
        worker_ms = read_cpu_ms(process.pid)
    if process.returncode != 0:
        raise RuntimeError(log.read_text())
    times = {
        "wall_ms": wall_ms,
        "thread_ms": int(schedule.split()[0]) / 1e6,
        "worker_ms": worker_ms,
    }
    return times | json.loads(counts.read_text()), log.read_text()


def read_cpu_ms(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    user, system = map(int, fields[11:13])
    return 1e3 * (user + system) / os.sysconf("SC_CLK_TCK")


def measure(folder: Path, setting: str, rows: int) -> Figures:
    """Returns the figures of one step. `folder` has `rows` rows of clicks."""
    model, batch, device = setting.split("/")
    runs = []
    for length in 1, 1 + EPOCHS:
        job = jobs.write_click_job(
            folder, MODELS[model], int(batch), epochs=length
        )
        with paramo.LocalCluster(servers=1, shards=64) as local:
            totals, log = run_worker(job, device, local.address)
            totals["servers_ms"] = sum(
                read_cpu_ms(process["pid"]) for process in local.processes
            )
        runs.append(totals)
    short, long = runs
    steps = EPOCHS * rows / int(batch)
    figures = {name: (long[name] - short[name]) / steps for name in long}
    if device != "cpu":
        figures["copied_bytes"] = timing.read_costs(log)[1]
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("settings", nargs="*", default=SETTINGS)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--rows", type=int, default=4 * 16384)
    args = parser.parse_args()
    trials: dict[str, list[Figures]] = {name: [] for name in args.settings}
    with tempfile.TemporaryDirectory() as folder:
        jobs.write_clicks(Path(folder), args.rows)
        for _ in range(args.rounds):
            for setting, rounds in trials.items():
                rounds.append(measure(Path(folder), setting, args.rows))
    for setting, rounds in trials.items():
        medians = {
            name: round(statistics.median(one[name] for one in rounds), 2)
            for name in rounds[0]
        }
        print(json.dumps({"setting": setting} | medians))


if __name__ == "__main__":
    main()
