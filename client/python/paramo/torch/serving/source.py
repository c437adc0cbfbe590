"""What an attached model needs from a cluster or from serving replicas."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol, TypeVar, cast

import numpy as np
import numpy.typing as npt
import torch

from paramo.arrays import Keys, Rows
from paramo.cluster import Cluster
from paramo.errors import InvalidArgument
from paramo.torch.model.manifest import Manifest

T = TypeVar("T")
# Rows [n, dim], and whether each is stored, [n], if that was requested.
Found = tuple[Rows, npt.NDArray[np.bool_] | None]


class View(Protocol):
    """One version, or the live model that has the name at one time.

    Attributes:
        number: of the version; None for the live model.
        snapshot_id: tells apart equal numbers in a store that was replaced.
        records: for each stored value, a number that changes with the value.
    """

    number: int | None
    snapshot_id: int | None
    manifest: Manifest
    records: dict[str, int]

    def table(self, name: str) -> Any:
        """Returns a `Table`, or an object with its reading methods."""

    def replica(self) -> bytes | None:
        """Returns the last save of the dense layers that are on the workers."""

    def tensors(self, tables: Sequence[str]) -> dict[str, Rows]:
        """Returns dense tensors of one step."""

    def values(self, names: Sequence[str]) -> dict[str, bytes]:
        """Returns stored values, such as buffers."""

    def look_up(
        self, keys: Mapping[str, Keys], masks: bool, deadline: float | None
    ) -> dict[str, Found]:
        """Reads rows of several tables in one call. Threads: any."""


class Source(Protocol):
    """Where the views of one model come from.

    Attributes:
        cluster: for the modules that become tables; it may never connect.
        is_fixed: its views never change, unlike those of the live model.
    """

    cluster: Cluster
    is_fixed: bool

    @property
    def closed(self) -> bool: ...

    def read(self, load: Callable[[View], T]) -> T:
        """Calls `load` with the present view, again if that is replaced."""

    def has_withdrawn(self, number: int, wanted: int) -> bool:
        """Whether the present version, `wanted`, is a rollback of `number`."""

    def close(self) -> None: ...


def refusal(message: str, hint: str) -> InvalidArgument:
    return InvalidArgument(message, action="serve a model", hint=hint)


def eager(function: T) -> T:
    """Keeps `torch.compile` from tracing locks, clocks and contexts."""
    disable: Any = torch.compiler.disable
    return cast(T, disable(function))
