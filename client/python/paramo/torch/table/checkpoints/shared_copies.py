"""Notices a write to the copy of a table's rows in a model's state dict."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from torch import Tensor

from paramo.errors import InvalidArgument
from paramo.torch import private
from paramo.torch.table.checkpoints.holders import memory_of
from paramo.torch.tensor import samples


class _Copy:
    def __init__(self, rows: Tensor) -> None:
        self.rows = rows.detach()  # so that the program's tensors are aliases
        self.checksum = samples.exact_checksum(rows)
        self.sample = samples.checksum([rows])
        self.is_new = True  # no check has followed


class SharedCopies:
    """In PyTorch, a write to a state dict changes the model. Here it reaches
    only the dense layers, so the model is refused until its table is loaded.

    Attributes:
        held: the copies since the last step. One that the program has dropped
            stays until the next check.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self.held: list[_Copy] = []
        self._is_modified = False

    def add(self, rows: Tensor) -> None:
        memory = memory_of(rows)
        self.held = [x for x in self.held if memory_of(x.rows) is not memory]
        self.held.append(_Copy(rows))

    def clear(self, loaded: Iterable[Any] = ()) -> None:
        """Follows a step, or the load of these entries, which stay shared."""
        kept = set(map(memory_of, loaded))
        copies = (x.rows for x in self.held)
        self.held = [_Copy(x) for x in copies if memory_of(x) in kept]
        self._is_modified = False

    def check(self, is_lookup: bool = False) -> None:
        """Raises InvalidArgument if a copy has changed.

        Args:
            is_lookup: samples suffice for a copy that a later check will read.
        """
        kept = [x for x in self.held if private.has_aliases(x.rows)]
        for copy in () if self._is_modified else self.held:
            if is_lookup and copy in kept and not copy.is_new:
                is_same = samples.checksum([copy.rows]) == copy.sample
            else:
                is_same = samples.exact_checksum(copy.rows) == copy.checksum
            self._is_modified |= not is_same
            copy.is_new = False
        if self._is_modified:
            raise InvalidArgument(
                f"state_dict() holds a copy of {self._name}, so a write to its "
                "entries has changed only the module's dense layers",
                action="train with PyTorch",
                applied="no",
                hint="pass all the new values to load_state_dict. To leave the "
                "model as it is, modify clones of the entries",
            )
        self.held = kept
