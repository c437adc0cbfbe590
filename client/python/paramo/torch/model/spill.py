"""Keeps a scheduler's save on the worker's host until the cluster has it.

A step does not wait for its save, so a process may be killed before the commit.
A worker that restarts on the same host then finds the save here.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import pickle
import tempfile
import threading
import weakref
from collections.abc import Callable
from pathlib import Path
from typing import Any

from torch import Tensor

from paramo.torch import private
from paramo.torch.model.store import ModelStore
from paramo.torch.model.values import decode, encode
from paramo.torch.model.writer import Superseded

# The training thread writes the file, in about a millisecond at this size.
_BYTES_MAX = 256 << 10


def is_small(state: Any) -> bool:
    tensors = (x for x in private.tree_leaves(state) if isinstance(x, Tensor))
    return sum(x.numel() * x.itemsize for x in tensors) <= _BYTES_MAX


class Spill:
    """One file in the temporary directory. It need not survive the host, so it
    is never synced, and a failure to write it is not an error.

    A key names the saves that may complete each other, such as those of one
    job. The file of another key, or of a restored model, is never read.

    Attributes:
        serial: counts the calls of `put`.

    Threads: the writer's tasks call `drop`.
    """

    def __init__(self, store: ModelStore) -> None:
        self._store = store
        self._lock = threading.Lock()
        self.serial = 0
        self._remove: Callable[[], Any] = lambda: None

    def put(self, key: Any, state: Any) -> None:
        """Takes an argument of `encode`. A normal exit removes the file."""
        with self._lock, contextlib.suppress(OSError):
            self.serial += 1
            path = self._path(key)
            data = encode(state)
            descriptor, partial = tempfile.mkstemp(prefix=f"{path.name}.")
            try:
                with open(descriptor, "wb") as file:
                    file.write(data)
                self._remove()
                os.replace(partial, path)
            finally:
                _unlink(Path(partial))
            self._remove = weakref.finalize(self, _unlink, path)

    def drop(self, serial: int) -> None:
        """The cluster has a save from when `serial` had this value."""
        with self._lock:
            if serial == self.serial:
                self._remove()

    def recover(self, key: Any, commit: Callable[[Any], None]) -> None:
        """Passes any state that a killed process has left to `commit`, which
        raises `Superseded` if the cluster has a later one."""
        try:
            with (path := self._path(key)).open("rb") as file:
                if os.fstat(file.fileno()).st_uid != os.geteuid():
                    return
                state = decode(file.read())
        # A crash of the host may have left a part of the file.
        except (OSError, EOFError, RuntimeError, pickle.PickleError):
            return
        with contextlib.suppress(Superseded):
            commit(state)
        _unlink(path)

    def _path(self, key: Any) -> Path:
        names = repr((self._store.name, self._store.identity(), key))
        digest = hashlib.sha256(names.encode()).hexdigest()[:32]
        return Path(tempfile.gettempdir(), f"paramo-save-{digest}")


def _unlink(path: Path) -> None:
    with contextlib.suppress(OSError):
        path.unlink()
