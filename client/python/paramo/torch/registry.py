"""The modules and optimizers that share a connection."""

from __future__ import annotations

import contextlib
import functools
import threading
import weakref
from collections.abc import Callable, Iterator
from typing import Any

from paramo.cluster import Cluster, connect
from paramo.job import Job


class Registry:
    """Default names follow the order of construction, so workers agree."""

    def __init__(self) -> None:
        self.names: set[str] = set()
        self.optimizers: list[weakref.ref[Any]] = []
        self.bags: weakref.WeakSet[Any] = weakref.WeakSet()
        self.job_users: weakref.WeakKeyDictionary[Job, int] = (
            weakref.WeakKeyDictionary())
        # Adds the data position to every step, once an optimizer takes batches.
        self.pushes: Any = None
        # Set by a hybrid optimizer, whose workers meet through their group.
        self.before_assign: Callable[[], bool] | None = None

    def unused_name(self, stem: str) -> str:
        name, number = stem, 1
        while name in self.names:
            number += 1
            name = f"{stem}-{number}"
        self.names.add(name)
        return name

    def open_optimizers(self) -> list[Any]:
        return [optimizer for ref in self.optimizers if (optimizer := ref())]

    def save_training(self) -> None:
        """Saves what open optimizers would save when they close."""
        for optimizer in self.open_optimizers():
            optimizer._save_training()

    @contextlib.contextmanager
    def around_snapshot(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for optimizer in self.open_optimizers():
                stack.enter_context(optimizer._around_snapshot())
            yield


_registries: weakref.WeakKeyDictionary[Cluster, Registry] = (
    weakref.WeakKeyDictionary())


def registry(cluster: Cluster) -> Registry:
    if cluster not in _registries:
        shared = _registries.setdefault(cluster, Registry())
        cluster._around_snapshot = shared.around_snapshot
        cluster._before_close = shared.save_training
    return _registries[cluster]


class _LazyCluster(Cluster):
    """Connects to $PARAMO_ADDRESS when a call first needs the connection."""

    def __init__(self) -> None:
        super().__init__(None, "", None)  # type: ignore[arg-type]
        del self._core
        self._connecting = threading.Lock()

    def __getattr__(self, name: str) -> Any:
        if name != "_core":
            raise AttributeError(name)
        return self.connected()._core

    def connected(self) -> Cluster:
        with self._connecting:
            if "_core" not in vars(self):
                opened = connect()
                self.address, self._core = opened.address, opened._core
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
