"""Runs commands side by side with a time limit, and summarizes their output."""

import contextlib
import dataclasses
import os
import re
import shlex
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

# After SIGINT, pytest needs a moment to print the failures that it has seen.
_REPORT_SECONDS = 5
_POLL_SECONDS = 0.05
# pytest's status if all tests of a file are skipped or deselected.
_NO_TESTS = 5
_HAS_PASSED = re.compile(r"\b[1-9]\d* passed|PASSED  \] [1-9]", re.M)
_TOTALS = re.compile(
    r"\d+ (?:passed|failed|skipped|errors?)\b[\w, ]*?(?= in |\.)"
    r"|\[  (?:PASSED |FAILED |SKIPPED) \] \d+ tests?"
    r"|(?:ERROR|RACECHECK) SUMMARY: .*"
)
# The lines of pytest, GoogleTest and check_gpu that name a failure.
_FAILURE = re.compile(
    r"^(?:FAILED |ERROR |\[  FAILED  \] \w+/|\w.*  FAILED ).*", re.M
)
_RESULT = re.compile(r'^(?:result: |\{"setting").*', re.M)
_FAILURES_MAX = 5
_LINE_LENGTH_MAX = 240


@dataclasses.dataclass(frozen=True)
class Piece:
    """A command that depends on no other one."""

    part: str
    name: str
    command: Sequence[str]
    variables: Mapping[str, str] = dataclasses.field(default_factory=dict)


@dataclasses.dataclass(frozen=True)
class Outcome:
    piece: Piece
    verdict: str  # "passed", "skipped", "FAILED" or "TIMEOUT"
    seconds: float
    output: str

    def headline(self) -> str:
        name = f"{self.piece.part}/{self.piece.name}"
        return f"{self.verdict:<8}{self.seconds:4.0f} s  {name}"

    def summary(self) -> str:
        """The headline with the totals, the results and the first failures."""
        totals = "; ".join(_TOTALS.findall(self.output)[-4:])
        details = _FAILURE.findall(self.output)[:_FAILURES_MAX]
        if not details and self.verdict in ("FAILED", "TIMEOUT"):
            details = self.output.strip().splitlines()[-1:]
        details += _RESULT.findall(self.output)
        lines = [f"{self.headline()}  {totals}".rstrip()]
        lines += [f"    {line}" for line in details]
        return "\n".join(line[:_LINE_LENGTH_MAX] for line in lines)


class Runner:
    """Appends the output of each piece to PART.log in the folder `logs`.

    Any thread may call `run`.
    """

    def __init__(self, logs: Path, seconds_max: float) -> None:
        self._logs, self._seconds_max = logs, seconds_max
        self._writing = threading.Lock()
        self._is_stopped = False

    def stop(self) -> None:
        """Ends the time of all pieces, also of later ones."""
        self._is_stopped = True

    def run(self, piece: Piece) -> Outcome:
        start = time.monotonic()
        verdict, output = self._execute(piece)
        outcome = Outcome(piece, verdict, time.monotonic() - start, output)
        with self._writing, (self._logs / f"{piece.part}.log").open("a") as log:
            print("####", outcome.headline(), file=log)
            print("$", shlex.join(piece.command), file=log)
            print(output, file=log)
            print(outcome.headline(), flush=True)
        return outcome

    def _execute(self, piece: Piece) -> tuple[str, str]:
        if self._is_stopped:
            return "TIMEOUT", "not started"
        # A pipe would stay open for as long as any descendant lives.
        with tempfile.TemporaryFile("w+", errors="replace") as file:
            try:
                process = subprocess.Popen(
                    piece.command,
                    env={**os.environ, **piece.variables},
                    stdin=subprocess.DEVNULL,
                    stdout=file,
                    stderr=file,
                    process_group=0,
                )
            except OSError as error:
                return "FAILED", str(error)
            status = self._wait(process)
            file.seek(0)
            output = file.read()
        return _judge(status, output), output

    def _wait(self, process: subprocess.Popen[bytes]) -> int | None:
        """Returns the status, or None after the limit. Ends the whole group."""
        end = time.monotonic() + self._seconds_max
        while not self._is_stopped and time.monotonic() < end:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(_POLL_SECONDS)
                break
        if (status := process.poll()) is None:
            os.killpg(process.pid, signal.SIGINT)
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(_REPORT_SECONDS)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        return status


def _judge(status: int | None, output: str) -> str:
    if status is None:
        return "TIMEOUT"
    if status not in (0, _NO_TESTS):
        return "FAILED"
    has_run = _HAS_PASSED.search(output) or _RESULT.search(output)
    return "passed" if has_run else "skipped"
