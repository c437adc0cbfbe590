"""Starts the processes of one system of servers_bench.py, and times them."""

import contextlib
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

sys.path.append(str(Path(__file__).parents[2] / "python"))
from support.processes import started
from support.waiting import wait_until

POLL_SECONDS = 0.02
PHASE_SECONDS_MAX = 1800
LOG_BYTES_MAX = 16 << 20


def cpu_seconds(pids: Iterable[int]) -> float:
    """Includes the threads and children that have ended."""
    ticks = 0
    for pid in pids:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2]
        # These are utime, stime, cutime and cstime in proc(5).
        ticks += sum(map(int, fields.split()[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def _exit_status(pid: int) -> int | None:
    """Does not reap the child, because that would discard its CPU time."""
    ended = os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    return None if ended is None else ended.si_status


class TimedProcesses(contextlib.ExitStack):
    """Closing kills the processes, and deletes their folder and common log.

    Attributes:
        worker_pids, server_pids: the processes that `measure` accounts for.
    """

    def __init__(self) -> None:
        super().__init__()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.worker_pids: list[int] = []
        self.server_pids: list[int] = []
        self._children: list[int] = []
        self._log = self.folder / "log"

    def spawn(
        self, command: Sequence, side: list[int], **variables: str
    ) -> subprocess.Popen:
        """Adds the process to `side`, which is one of the two attributes."""
        with self._log.open("a") as log:
            child = started(
                command,
                cwd=self.folder,
                env=os.environ | variables,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                text=True,
            )
            process = self.enter_context(child)
        self._children.append(process.pid)
        side.append(process.pid)
        return process

    def measure(
        self, phase: str, action: Callable[[], None]
    ) -> dict[str, float]:
        """Returns the seconds that `action` takes, under the phase's name."""
        before = self._read_clocks()
        action()
        after = self._read_clocks()
        return {f"{phase}_{x}": after[x] - before[x] for x in before}

    def await_output(self, text: str) -> None:
        self._await(lambda: text in self._read_log())

    def await_exit(self, process: subprocess.Popen) -> None:
        self._await(lambda: _exit_status(process.pid) == 0)

    def _await(self, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + PHASE_SECONDS_MAX

        def is_done() -> bool:
            if any(map(_exit_status, self._children)):
                self._fail("a process failed")
            if self._log.stat().st_size > LOG_BYTES_MAX:
                self._fail("the processes print too much")
            if time.monotonic() > deadline:
                self._fail(f"a phase took over {PHASE_SECONDS_MAX} seconds")
            return condition()

        wait_until(is_done, POLL_SECONDS, within=float("inf"))

    def _fail(self, reason: str) -> None:
        sys.exit(f"{reason}; the log ends with:\n{self._read_log()[-4000:]}")

    def _read_log(self) -> str:
        return self._log.read_text(errors="replace")

    def _read_clocks(self) -> dict[str, float]:
        return {
            "wall": time.monotonic(),
            "worker_cpu": cpu_seconds(self.worker_pids),
            "servers_cpu": cpu_seconds(self.server_pids),
        }
