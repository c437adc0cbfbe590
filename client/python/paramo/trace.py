"""A worker's steps as a Chrome trace, in the format of paramo-worker."""

import contextlib
import json
import math
import os
import time
import warnings
from pathlib import Path

_BYTES_MAX = 256 << 20

# A name, and its begin and end in seconds of time.perf_counter.
Span = tuple[str, float, float]


class Trace:
    """Writes a file that is valid JSON after every step."""

    def __init__(self, directory: Path, job: str, rank: int) -> None:
        name = f"{job}-rank{rank}-{time.time_ns() // 1000}.json"
        self._file = (directory / name).open("xb", buffering=0)
        self._bytes = 0  # before the closing bracket
        self._pid = rank + 1  # viewers treat process 0 as the idle process
        self._offset = time.time() - time.perf_counter()
        self._append("[" + json.dumps({
            "name": "process_name", "ph": "M", "pid": self._pid,
            "args": {"name": f"{job} rank {rank}"}}))

    def add_step(self, spans: list[Span], loss: float | None) -> None:
        """Appends a step's span, which comes first, and those of its phases."""
        if self._file.closed:
            return
        text = ""
        args = "" if loss is None or not math.isfinite(loss) else (
            f'"loss":{loss}')
        for name, *times in spans:
            begin, end = (int((at + self._offset) * 1e6) for at in times)
            text += (f',\n{{"name":"{name}","ph":"X","pid":{self._pid},'
                     f'"tid":{self._pid},"ts":{begin},"dur":{end - begin},'
                     f'"args":{{{args}}}}}')
            args = ""
        self._append(text)

    def close(self) -> None:
        self._file.close()

    def _append(self, text: str) -> None:
        fd = self._file.fileno()
        try:
            if self._bytes + len(text) >= _BYTES_MAX:
                raise OSError("the trace has reached 256 MiB")
            if os.pwrite(fd, f"{text}]".encode(), self._bytes) <= len(text):
                raise OSError("a write failed; is the disk full?")
            self._bytes += len(text)
        except OSError as error:
            with self._file, contextlib.suppress(OSError):
                os.ftruncate(fd, self._bytes + 1)
                os.pwrite(fd, b"]", self._bytes)
            warnings.warn(f"tracing stops: {error}", RuntimeWarning,
                          stacklevel=2)
