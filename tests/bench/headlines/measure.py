"""Runs the benchmarks behind the README's figures; see deploy/dev/figures.

Stores every trial in results.json, with the release and the machine, and then
lets pages.py rewrite the figures in the README and the manual.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pages
import results

import paramo
from paramo.local import binary

SCRIPTS = Path(__file__).parents[1] / "python"
FAILOVER_ROUNDS = 3

Trials = list[dict[str, Any]]


def run_script(command: str) -> Trials:
    """Returns the JSON lines that a script of SCRIPTS prints."""
    script, *arguments = command.split()
    trials = []
    with subprocess.Popen(
        [sys.executable, SCRIPTS / script, *arguments],
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        for line in process.stdout or ():
            print(line, end="", flush=True)
            if line.startswith("{"):
                trials.append(json.loads(line))
    if process.returncode:
        sys.exit(f"{command} failed")
    return trials


def measure_recommender() -> Trials:
    (summary,) = run_script(
        "recommender_bench.py --rounds 5 --steps 300 "
        "torchrec prefetch stale replicated-prefetch model"
    )
    return [
        {"system": system, "examples_per_second": rate}
        for system, rates in summary["runs"].items()
        for rate in rates
    ]


def kill_one_server() -> str:
    """Returns the output of failover_bench on a new cluster."""
    flags = "--servers=3", "--shards=64", "--failure-timeout=2s"
    command = [binary("paramo"), "dev", "--output=json", *flags]
    with (
        tempfile.TemporaryDirectory() as data,
        subprocess.Popen(
            [*command, f"--dir={data}"], stdout=subprocess.PIPE
        ) as dev,
    ):
        try:
            assert dev.stdout is not None
            cluster = json.loads(dev.stdout.readline())
            bench = [
                binary("failover_bench"),
                f"--address={cluster['address']}",
                f"--pid={cluster['processes'][-1]['pid']}",
                "--megabytes=1000",
                "--time=4s",
            ]
            return subprocess.check_output(bench, text=True)
        finally:
            dev.terminate()


def measure_failover() -> Trials:
    trials = []
    for _ in range(FAILOVER_ROUNDS):
        printed = kill_one_server()
        print(printed, end="", flush=True)
        before, after = map(float, re.findall(r"(\d+) ms", printed))
        trials.append({"before_ms": before, "after_s": after / 1000})
    return trials


BENCHMARKS: dict[str, Callable[[], Trials]] = {
    "evicted": partial(
        run_script,
        "evicted_bench.py --rounds 3 resident 512-direct 512 rocksdb-direct",
    ),
    "servers": partial(
        run_script,
        "servers_bench.py --rounds 3 "
        "tensorflow paddle worker worker+replicas torch model",
    ),
    "recommender": measure_recommender,
    "worker": partial(
        run_script,
        "worker_bench.py --rounds 5 "
        "vw logistic+bsp logistic+async/2 fbgemm deepfm+bsp",
    ),
    "scale": partial(
        run_script,
        "scale_bench.py --rounds 3 --steps 24 --shards 64 --servers 2 8 32",
    ),
    "failover": measure_failover,
    "quality": partial(run_script, "quality_bench.py"),
}


def describe_machine() -> str:
    def field(file: str, name: str) -> str:
        text = Path("/proc", file).read_text()
        found = re.search(rf"^{name}\s*: *(.*)", text, re.MULTILINE)
        return found[1] if found else "unknown"

    processor = field("cpuinfo", "model name")
    family = field("cpuinfo", "cpu family")
    memory = int(field("meminfo", "MemTotal").split()[0]) / 2**20
    return (
        f"{len(os.sched_getaffinity(0))} cores of an {processor} "
        f"(family {family}) and {memory:.0f} GiB of memory"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help=", ".join(BENCHMARKS))
    names = parser.parse_args().names or list(BENCHMARKS)
    if unknown := set(names) - set(BENCHMARKS):
        parser.error(f"unknown benchmarks: {', '.join(sorted(unknown))}")
    origin = {"release": paramo.__version__, "machine": describe_machine()}
    stored = json.loads(results.PATH.read_text())
    if any(stored.get(key) != value for key, value in origin.items()):
        stored = origin | {"trials": {}}  # never mix releases or machines
    for name in names:
        print(f"== {name}", flush=True)
        stored["trials"][name] = BENCHMARKS[name]()
        results.PATH.write_text(json.dumps(stored, indent=1) + "\n")
    if missing := set(BENCHMARKS) - set(stored["trials"]):
        sys.exit(
            "the pages are unchanged, because this release and machine still "
            f"lack: {' '.join(sorted(missing))}"
        )
    pages.main()


if __name__ == "__main__":
    main()
