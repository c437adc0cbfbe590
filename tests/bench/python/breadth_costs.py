"""Measures the CPU time of a call in all processes, for breadth_bench.py."""

import contextlib
import resource
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import paramo

SHARDS = 64  # the default of a cluster that is not local
COPY = "`cp` and `sync`"


class Comparison(NamedTuple):
    feature: str
    seconds: float
    baseline: str
    baseline_seconds: float


def time_call(call: Callable[[], object], repeats: int = 1) -> float:
    """Returns the CPU seconds of one call. Repeats follow an untimed call."""
    if repeats > 1:
        call()
    others = _descendants_seconds()
    own = time.process_time()
    for _ in range(repeats):
        call()
    own = time.process_time() - own
    return (own + _descendants_seconds() - others) / repeats


def run(*command: str) -> None:
    """Shows the command's log only if the command fails."""
    done = subprocess.run(
        command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True
    )
    if done.returncode:
        sys.exit(f"{' '.join(command)} failed:\n{done.stderr[-4000:]}")


def time_command(*command: str, repeats: int = 1) -> float:
    return time_call(lambda: run(*command), repeats)


def time_copy(source: str) -> float:
    """Times a durable copy of a file or a folder. Of two copies, the first may
    pay for memory that a virtual machine has not used before."""
    script = 'cp -r "$0" copy && find copy -type f -exec sync {} +'
    seconds = []
    for _ in range(2):
        Path("copy").mkdir()
        seconds.append(time_command("sh", "-c", script, source))
        shutil.rmtree("copy")
    return min(seconds)


@contextlib.contextmanager
def new_cluster(directory: str | None = None) -> Iterator[paramo.Cluster]:
    with (
        paramo.LocalCluster(shards=SHARDS, directory=directory) as local,
        paramo.connect(local, deadline=300) as cluster,
    ):
        yield cluster


def _descendants_seconds() -> float:
    """Includes the children that have ended. /proc/PID/stat counts in steps of
    10 ms, so this reads the CPU clock of each process instead."""
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    seconds = ended.ru_utime + ended.ru_stime
    for pid in _list_descendants("self"):
        with contextlib.suppress(OSError):  # it has ended meanwhile
            # The result of clock_getcpuclockid(3), which Python lacks.
            seconds += time.clock_gettime(~int(pid) << 3 | 2)
    return seconds


def _list_descendants(pid: str) -> Iterator[str]:
    for listing in Path("/proc", pid, "task").glob("*/children"):
        with contextlib.suppress(OSError):
            for child in listing.read_text().split():
                yield child
                yield from _list_descendants(child)
