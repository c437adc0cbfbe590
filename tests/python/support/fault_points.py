"""The test's side of fault points; see docs/internals/fault_points.md."""

import functools
import os
import re
import shutil
import signal
import struct
import tempfile
from pathlib import Path

from support.waiting import wait_until

_WORD = struct.Struct("=q")
_REFERENCE = Path(__file__).parents[3] / "docs/internals/fault_points.md"


@functools.cache
def point_names():
    """Returns the names in the reference, in its order."""
    return re.findall(r"^\| `([a-z_.]+)` \|", _REFERENCE.read_text(), re.M)


class FaultPoints:
    """Controls the processes that start with `environment`."""

    def __init__(self, directory=None):
        """Without a `directory`, it makes one that `close` deletes."""
        self._is_temporary = directory is None
        self.directory = Path(directory or tempfile.mkdtemp("-faults"))
        self.directory.mkdir(parents=True, exist_ok=True)
        self.environment = {"PARAMO_FAULT_DIR": str(self.directory)}

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        if self._is_temporary:
            shutil.rmtree(self.directory, ignore_errors=True)

    def hold(self, point, *, pid=None, allowed=0):
        """Holds `point` in one process or in all, after `allowed` arrivals.

        The result is a context manager that releases the point.
        """
        assert point in point_names(), f"{point} is not a fault point"
        name = point if pid is None else f"{point}@{pid}"
        return Hold(self.directory / name, allowed)


class Hold:
    def __init__(self, path, allowed):
        self._path, self._allowed = path, 0
        draft = path.with_name(f"{path.name}.new")
        self._file = os.open(draft, os.O_RDWR | os.O_CREAT | os.O_TRUNC)
        self.allow(allowed)
        draft.rename(path)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.release()

    @property
    def arrivals(self):
        """Their number, including those that have passed."""
        return os.fstat(self._file).st_size // _WORD.size - 1

    @property
    def held(self):
        """The process ids of the arrivals that may not pass yet."""
        start = (1 + self._allowed) * _WORD.size
        size = max(os.fstat(self._file).st_size - start, 0)
        words = os.pread(self._file, size, start)
        return [pid for (pid,) in _WORD.iter_unpack(words)]

    def wait(self):
        """Waits for an arrival that is held, and returns its process id."""
        return wait_until(lambda: self.held)[0]

    def kill(self):
        """Kills the first process that is held, and returns its id."""
        pid = self.wait()
        os.kill(pid, signal.SIGKILL)
        return pid

    def allow(self, count=1):
        """Lets `count` more arrivals pass."""
        self._allowed += count
        os.pwrite(self._file, _WORD.pack(self._allowed), 0)

    def release(self):
        if self._file >= 0:
            self._path.unlink(missing_ok=True)
            os.close(self._file)
            self._file = -1
