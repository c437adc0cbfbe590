"""One call of a table, from its arguments until its gradient."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any, NamedTuple, NoReturn

import numpy as np
import numpy.typing as npt
import torch

from paramo import _core
from paramo.torch import private
from paramo.torch.messages import invalid
from paramo.torch.table.group_gradient import GroupGradient
from paramo.torch.table.rows import Rows
from paramo.torch.tensor import transfer

Integers = npt.NDArray[np.int64]
# The mode (None for an `Embedding`), `padding_idx` and `include_last_offset`.
Pooling = tuple[str | None, int | None, bool]

_MODES = {None: 0, "sum": 1, "mean": 2, "max": 3}
_numbers = itertools.count()


class Summed(NamedTuple):
    """The row gradients of some calls, with the table of each member."""

    tables: list[Rows]
    gradient: GroupGradient


class Call:
    """Attributes:
    number: ascends in the order of the calls.
    thread: the identifier of the caller, which may not be the one that pulls.
    table: the one that `rows` read at the time of the call.
    shape: of the output, without the width of a row.
    kind: calls of one kind form a group.
    is_native: the native module pools it, and not PyTorch's operators.
    stream: the current one of the call, on a device that has streams.
    unread: the arguments that are still on a device.
    arguments: their copy on the host, which also gets the rows.
    lookups: those that have given it its rows.
    pull: sets `lookups`, or `error` if the rows will never arrive.
    """

    arguments: _core.TableCall
    ids_shape: tuple[int, ...]
    unread: Mapping[str, Any] | None = None
    pull: Callable[[], None] | None = None
    lookups: Any = None
    error: Exception | None = None

    def __init__(
        self,
        rows: Rows,
        pooling: Pooling,
        shape: tuple[int, ...],
        device: torch.device,
        dtype: torch.dtype,
        is_weighted: bool,
    ) -> None:
        self.number = next(_numbers)
        self.thread = threading.get_ident()
        self.rows = rows
        self.table = rows.table or rows.source()
        self.pooling = pooling
        self.shape = shape
        self.device = device
        self.dtype = dtype
        self.is_weighted = is_weighted
        self.has_graph = torch.is_grad_enabled()
        is_cpu = device == transfer.CPU
        self.is_native = is_cpu and dtype is torch.float32
        self.stream = None if is_cpu else transfer.current_stream(device)
        self.kind: Hashable = (
            rows.dim
            if self.is_native
            else (device, rows.dim, dtype, pooling[0], is_weighted)
        )

    def read(
        self, ids: Integers, offsets: Any = None, weights: Any = None
    ) -> None:
        """Copies and checks int64 ids and offsets, and float32 weights.

        Raises:
            ValueError, RuntimeError, IndexError: as PyTorch does.
        """
        rows = self.rows
        (mode, padding, _) = self.pooling
        self.ids_shape = ids.shape
        self.unread = None
        try:
            self.arguments = _core.TableCall(
                self.table._core,
                rows.number,
                _MODES[mode],
                padding,
                self.shape[0] if mode else 0,
                ids,
                offsets,
                weights,
                0 if rows.checks.has_outside_keys else rows.count or 0,
            )
            return
        except IndexError as error:
            if rows.spec.is_bounded:
                raise IndexError(
                    f"index {error} is out of range for {rows.name}, which has "
                    f"{rows.count} rows; paramo.torch.Embedding takes any key"
                ) from None
            rows.checks.has_outside_keys = True
            return self.read(ids, offsets, weights)
        except ValueError:
            pass
        refuse(self.pooling, ids.shape, offsets, weights)

    def ids(self) -> Integers:
        return np.frombuffer(self.arguments.ids(), np.int64)


def wait_for_rows(calls: Sequence[Call]) -> None:
    """Raises the error of a call whose rows will never arrive."""
    for call in calls:
        if call.lookups is None:
            if call.error is None and call.pull is not None:
                call.pull()
            if call.error is not None:
                raise call.error


def partition(keys: Sequence[Hashable]) -> list[list[int]]:
    """Returns the indices of each distinct key."""
    parts: dict[Hashable, list[int]] = {key: [] for key in keys}
    for index, key in enumerate(keys):
        parts[key] += (index,)
    return list(parts.values())


def refuse(
    pooling: Pooling, ids_shape: Sequence[int], offsets: Any, weights: Any
) -> NoReturn:
    """Lets PyTorch raise the error that a program may expect."""
    torch.nn.functional.embedding_bag(
        torch.zeros(ids_shape, dtype=torch.int64, device="cpu"),
        torch.zeros(1, 1, device="cpu"),
        None if offsets is None else _on_host(offsets).long(),
        mode=pooling[0] or "sum",
        include_last_offset=pooling[2],
        per_sample_weights=None if weights is None else _on_host(weights),
    )
    raise invalid(
        "the offsets of the bags do not ascend",
        "pass the start of each bag in the input",
    )


def refuse_batched(call: Call, grad: torch.Tensor) -> None:
    """Raises InvalidArgument if `grad` holds gradients of several losses."""
    if private.is_batched(grad):
        raise invalid(
            f"a batched backward pass cannot go through {call.rows.name}",
            "take one pass for each loss, without is_grads_batched or vmap; in "
            "TorchJD, pass parallel_chunk_size=1",
        )


def _on_host(values: Any) -> torch.Tensor:
    return torch.as_tensor(values, device="cpu")
