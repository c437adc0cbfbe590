"""Describes the pretrained rows of an embedding that are still in files."""

from __future__ import annotations

import dataclasses
import importlib

import torch
from torch import Tensor

from paramo import _core
from paramo.cluster import Cluster
from paramo.internal import Link
from paramo.table import Table


@dataclasses.dataclass(frozen=True)
class RowFiles:
    """Tensors of safetensors files whose rows have the keys 0, 1, 2 and so on.

    Attributes:
        parts: the path of each tensor's file, and the tensor's name.
        shape: of all parts together.
    """

    parts: tuple[tuple[str, str], ...]
    shape: tuple[int, int]

    def read(self, dtype: torch.dtype) -> Tensor:
        """Returns all rows, for an embedding that stays a dense parameter."""
        safetensors = importlib.import_module("safetensors")
        values = torch.empty(self.shape, dtype=dtype, device="cpu")
        first = 0
        for path, name in self.parts:
            with safetensors.safe_open(path, "pt", backend="pread") as file:
                part = file.get_tensor(name)
            values[first : first + len(part)] = part
            first += len(part)
        return values

    def load(self, cluster: Cluster, table: Table) -> None:
        """Streams the rows into `table`, and then drops the table's mark."""
        _core.import_parts(Link(cluster).native, table._core, list(self.parts))
