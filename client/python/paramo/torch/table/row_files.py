"""Describes the pretrained rows of an embedding that are still in files."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Any

from torch import Tensor

from paramo import _core
from paramo.cluster import Cluster
from paramo.internal import Link
from paramo.table import Table
from paramo.torch.messages import invalid

LOAD_WHOLE = (
    "to load the embedding into memory, call from_pretrained outside "
    "paramo.torch.building()"
)


@dataclasses.dataclass(frozen=True)
class RowFiles:
    """Tensors of safetensors files whose rows have the keys 0, 1, 2 and so on.

    Attributes:
        parts: the path of each tensor's file, and the tensor's name.
        shape: of all parts together.
    """

    parts: tuple[tuple[str, str], ...]
    shape: tuple[int, int]

    def check(
        self,
        path: str,
        weight: Tensor,
        reason: str | None,
        options: Mapping[str, Any],
    ) -> None:
        """Raises InvalidArgument unless the embedding would get all its rows.

        Args:
            reason: why the embedding stays a dense parameter, if it does.
            options: those of its table.
        """
        subject = f"the pretrained embedding {path!r}"
        if reason:
            raise invalid(
                f"{subject} cannot be a table, because {reason}", LOAD_WHOLE
            )
        if weight.shape != self.shape:
            raise invalid(f"{subject} was resized", LOAD_WHOLE)
        if 0 < (options.get("max_rows") or 0) < len(weight):
            raise invalid(
                f"max_rows would discard rows of {subject}",
                "leave out max_rows",
            )

    def load(self, cluster: Cluster, table: Table) -> None:
        """Streams the rows into `table`, and then drops the table's mark."""
        _core.import_parts(Link(cluster).native, table._core, list(self.parts))
