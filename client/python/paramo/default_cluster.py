"""The process's connection to $PARAMO_ADDRESS."""

from __future__ import annotations

import functools
import os
import threading
from typing import Any

from paramo.cluster import Cluster, connect


class _LazyCluster(Cluster):
    """Connects to $PARAMO_ADDRESS when a call first needs the connection."""

    def __init__(self) -> None:
        super().__init__(None, "", None)  # type: ignore[arg-type]
        del self._core, self._name_prefix
        self._connecting = threading.Lock()

    def __getattr__(self, name: str) -> Any:
        if name == "_name_prefix" and not os.environ.get("PARAMO_TLS_DIR"):
            return ""
        if name not in ("_core", "_name_prefix"):
            raise AttributeError(name)
        return getattr(self.connected(), name)

    def connected(self) -> Cluster:
        with self._connecting:
            if "_core" not in vars(self):
                opened = connect()
                self.address, self._core = opened.address, opened._core
                self._name_prefix = opened._name_prefix
        return self

    @property
    def closed(self) -> bool:
        return "_core" in vars(self) and super().closed

    def close(self) -> None:
        if "_core" in vars(self):
            super().close()


@functools.cache
def lazy_cluster() -> _LazyCluster:
    """Returns `default_cluster()` without connecting yet."""
    return _LazyCluster()


def default_cluster() -> Cluster:
    """Returns the process's connection to $PARAMO_ADDRESS."""
    return lazy_cluster().connected()
