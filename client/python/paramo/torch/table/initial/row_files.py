"""Describes the pretrained rows of an embedding that are still in files."""

from __future__ import annotations

import dataclasses
import os

import torch
from torch import Tensor

from paramo import _core
from paramo.cluster import Cluster
from paramo.internal import Link
from paramo.table import Table
from paramo.torch.messages import invalid

Stamp = tuple[int, int] | None


def stamp_of(path: str) -> Stamp:
    """Identifies a file's content. A missing file has None. The inode is left
    out, because a FUSE mount may assign it anew."""
    try:
        status = os.stat(path)
    except FileNotFoundError:
        return None
    return status.st_size, status.st_mtime_ns


@dataclasses.dataclass(frozen=True)
class RowFiles:
    """Tensors of safetensors files whose rows have the keys 0, 1, 2 and so on.

    Attributes:
        parts: the path of each tensor's file, and the tensor's name.
        scales: the same for the factors of quantized parts.
        shape: of all parts together.
        stamps: of each file by its path, as of the load of the other layers.
    """

    parts: tuple[tuple[str, str], ...]
    scales: tuple[tuple[str, str], ...]
    shape: tuple[int, int]
    stamps: dict[str, Stamp]

    def check_unchanged(self) -> None:
        """Raises InvalidArgument if the rows may be those of another model."""
        for path, stamp in self.stamps.items():
            if stamp_of(path) != stamp:
                raise invalid(
                    f"{path} has changed since from_pretrained, which left an "
                    "embedding's rows in it",
                    "load the model again, and leave its files alone until "
                    "distribute has returned",
                )

    def read(self, dtype: torch.dtype) -> Tensor:
        """Returns all rows, for an embedding that stays a dense parameter."""
        self.check_unchanged()
        values = torch.empty(self.shape, dtype=dtype, device="cpu")
        rest = values.view(-1)

        def take(piece: bytearray) -> None:
            nonlocal rest
            floats = torch.frombuffer(piece, dtype=torch.float32)
            rest[: len(floats)] = floats
            rest = rest[len(floats) :]

        _core.read_parts(self.parts, self.scales, take)
        return values

    def load(self, cluster: Cluster, table: Table) -> None:
        """Streams the rows into `table`, and leaves the table's mark."""
        self.check_unchanged()
        native = Link(cluster).native
        _core.import_parts(native, table._core, self.parts, self.scales)
