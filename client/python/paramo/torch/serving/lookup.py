"""One call of an attached table, from its inputs to its pooled rows."""

from __future__ import annotations

import functools
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from paramo.torch.serving.source import refusal
from paramo.torch.table.rows import Rows

# NumPy pools a small batch in less time than a call of `embedding_bag` takes.
_NUMPY_IDS_MAX = 1024


@dataclass(slots=True)
class Pooling:
    """The settings of a table module. Without a `mode`, each id gives a row.

    Attributes:
        name: of the weight in the attached module.
    """

    name: str
    rows: Rows
    mode: str | None
    padding_idx: int | None
    include_last_offset: bool
    dtype: torch.dtype


class Lookup:
    """Copies its inputs, which the model may change before it uses the output.

    Attributes:
        shape: of the output.
        on_device: the inputs, until `take` gets their copies on the host.
    """

    __slots__ = "how", "shape", "on_device", "ids", "_offsets", "_weights"

    def __init__(
        self,
        how: Pooling,
        ids: Tensor,
        offsets: Tensor | None,
        weights: Tensor | None,
    ) -> None:
        self.how = how
        self.shape: tuple[int, ...]
        if offsets is not None:
            self.shape = offsets.numel() - how.include_last_offset, how.rows.dim
        else:
            self.shape = (
                *(ids.shape[:1] if how.mode else ids.shape),
                how.rows.dim,
            )
        self.on_device: list[Any] = []
        if ids.is_cpu:
            self.take(ids, offsets, weights)
        else:
            given = ids, offsets, weights
            self.on_device = [x if x is None else x.clone() for x in given]

    def take(
        self, ids: Tensor, offsets: Tensor | None, weights: Tensor | None
    ) -> None:
        self.ids: Any = ids.numpy().astype(np.int64, "C")
        self._weights = None if weights is None else weights.clone().float()
        self._offsets: Any = None
        if offsets is None:
            return
        starts = offsets.numpy()
        if (
            weights is None
            and self.ids.shape == self.shape[:1]
            and starts.ndim == 1
            and starts.tobytes() == _counting(len(starts), starts.dtype)
        ):
            self.ids = self.ids[:, None]  # each bag has one id
        else:
            self._offsets = starts.astype(np.int64)

    def pool(self, keys: Any, rows: Any) -> Any:
        """Returns the output in float32; an array unless it has a gradient.

        Args:
            keys: the ascending keys of `rows`, or None if each id has its own
                row, which a table with a padding index does not allow.
        """
        how = self.how
        if how.dtype is not torch.float32:
            rows = torch.from_numpy(rows).to(how.dtype).float().numpy()
        pads = how.padding_idx is not None and how.padding_idx in keys
        is_plain = self._weights is None and self._offsets is None and not pads
        if how.mode is None or (is_plain and self.ids.shape[1:] == (1,)):
            if keys is not None:
                rows = rows.take(keys.searchsorted(self.ids), 0)
            return rows.reshape(self.shape)
        if self.shape[0] == 0:  # PyTorch would crash if there are ids
            return np.zeros(self.shape, np.float32)
        places = (
            np.arange(len(rows)).reshape(self.ids.shape)
            if keys is None
            else np.asarray(keys.searchsorted(self.ids))
        )
        if is_plain and places.ndim == 2 and 0 < places.size <= _NUMPY_IDS_MAX:
            reduce = np.maximum.reduce if how.mode == "max" else np.add.reduce
            pooled = reduce(rows.take(places.T, 0))
            if how.mode == "mean":
                pooled /= places.shape[1]
            return pooled
        padding = int(keys.searchsorted(how.padding_idx)) if pads else None
        output = self._pool_in_torch(places, rows, padding)
        return output if output.requires_grad else output.numpy()

    def _pool_in_torch(
        self, places: Any, rows: Any, padding: int | None
    ) -> Tensor:
        offsets = self._offsets
        if offsets is not None and (offsets[1:] < offsets[:-1]).any():
            raise refusal(
                "the offsets of the bags do not ascend",
                "pass the start of each bag in the input",
            )
        # PyTorch 2.4 fails if only the weights require a gradient.
        has_grad = self._weights is not None and self._weights.requires_grad
        return nn.functional.embedding_bag(
            torch.from_numpy(places),
            torch.from_numpy(rows).requires_grad_(has_grad),
            None if offsets is None else torch.from_numpy(offsets),
            mode=self.how.mode or "",
            per_sample_weights=self._weights,
            include_last_offset=self.how.include_last_offset
            and places.ndim < 2,
            padding_idx=padding,
        )


@functools.lru_cache(maxsize=16)
def _counting(count: int, dtype: Any) -> bytes:
    return np.arange(count, dtype=dtype).tobytes()
