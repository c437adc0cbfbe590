"""The modules and optimizers that share a connection."""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable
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


_registries: weakref.WeakKeyDictionary[Cluster, Registry] = (
    weakref.WeakKeyDictionary())


def registry(cluster: Cluster) -> Registry:
    return _registries.setdefault(cluster, Registry())


@functools.cache
def default_cluster() -> Cluster:
    """Returns the process's connection to $PARAMO_ADDRESS."""
    return connect()
