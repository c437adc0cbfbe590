"""The arguments of one call of a table."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable, Hashable, Sequence
from typing import Any, NoReturn

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from paramo import _core
from paramo.torch import private
from paramo.torch.messages import invalid
from paramo.torch.table.rows import Rows
from paramo.torch.tensor import transfer

Integers = npt.NDArray[np.int64]
# The mode (None for an `Embedding`), `padding_idx` and `include_last_offset`.
Pooling = tuple[str | None, int | None, bool]

MODES = {None: 0, "sum": 1, "mean": 2, "max": 3}
_numbers = itertools.count()


class Call:
    """Holds a copy of the arguments, because the program may change its own.

    Args:
        owner: numbers the table of an attached model, which has no shards.

    Attributes:
        number: ascends in the order of the calls.
        thread: the identifier of the caller, which may not be the one that
            pulls.
        table: the one that `rows` read at the time of the call.
        input: describes that table to the native module.
        key_limit: the ids must be below it, unless it is 0.
        shape: of the output, without the width of a row.
        stream: the current one of the call, on a device that has streams.
        tensors: the int64 ids and offsets and the float32 weights of a call on
            a device. Each is contiguous, or None.
        origin: the address, shape and strides of the program's ids there.
        host: the checked arguments on the host, once they are there.
        used: the number of ids, without any that follow the last bag.
        batch, index: the `TableBatch` that has its rows, and its input there.
        state: what that batch keeps for the call.
        pull: sets `batch`, or `error` if the rows will never arrive.
    """

    ids_shape: tuple[int, ...]
    used: int
    tensors: Any = None
    origin: Any = None
    host: Any = None
    batch: Any = None
    index = -1
    key_limit = 0
    state: Any = None
    pull: Callable[[], None] | None = None
    error: BaseException | None = None
    learns_weights = False

    def __init__(
        self,
        rows: Rows,
        pooling: Pooling,
        shape: tuple[int, ...],
        device: torch.device,
        dtype: torch.dtype,
        is_weighted: bool,
        owner: int | None = None,
    ) -> None:
        self.number = next(_numbers)
        self.thread = threading.get_ident()
        self.rows = rows
        self.table: Any = None
        self.input: tuple[Any, int, int]
        if owner is None:
            self.table = rows.table or rows.source()
            self.input = self.table._core, rows.number, rows.dim
            rows.ids_device = device
            if not rows.checks.has_outside_keys:
                self.key_limit = rows.count or 0
        else:
            self.input = None, owner, rows.dim
        self.pooling = pooling
        self.shape = shape
        self.device = device
        self.dtype = dtype
        self.is_weighted = is_weighted
        self.has_graph = torch.is_grad_enabled()
        self.stream = None
        if device != transfer.CPU:
            self.stream = transfer.current_stream(device)
            refuse_capture(self)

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
        try:
            self.host = _core.HostCall(
                self.input,
                MODES[mode],
                padding,
                self.shape[0] if mode else 0,
                ids,
                offsets,
                weights,
                self.key_limit,
            )
            self.used = self.host.used
            return
        except IndexError as error:
            if rows.spec.is_bounded:
                raise IndexError(
                    f"index {error} is out of range for {rows.name}, which has "
                    f"{rows.count} rows; paramo.torch.Embedding takes any key"
                ) from None
            rows.checks.has_outside_keys = True
            self.key_limit = 0
            return self.read(ids, offsets, weights)
        except ValueError:
            pass
        refuse(self.pooling, ids.shape, offsets, weights)

    def keep(
        self, ids: Tensor, offsets: Tensor | None, weights: Tensor | None
    ) -> None:
        """Takes the copies of a call on a device. Its batch checks them."""
        self.tensors = ids, offsets, weights
        self.ids_shape = ids.shape
        self.used = ids.numel()

    def release(self) -> None:
        """Frees a device's memory after the last backward pass, as PyTorch
        does. A program that keeps its losses also keeps their calls."""
        self.batch = self.tensors = self.state = None
        self.error = RuntimeError(
            f"Trying to backward through the lookup in {self.rows.name} a "
            "second time. Pass retain_graph=True to the first backward pass"
        )


def read_on_host(calls: Sequence[Call]) -> None:
    """Downloads the arguments that are only on a device, in one copy. Notes
    each call's error."""
    if not (unread := [x for x in calls if not (x.host or x.error)]):
        return
    given = [x.flatten() for y in unread for x in y.tensors if x is not None]
    hosts = iter(transfer.download_all(given))
    for call in unread:
        arrays: list[Any] = [
            x if x is None else next(hosts).numpy().reshape(x.shape)
            for x in call.tensors
        ]
        try:
            call.read(*arrays)
        except Exception as error:
            call.error = error


def wait_for_rows(calls: Sequence[Call]) -> None:
    """Raises the error of a call whose rows will never arrive."""
    for call in calls:
        if call.batch is None:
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
    starts = None if offsets is None else _on_host(offsets).long()
    # PyTorch does not check the order, and would read outside the ids.
    if starts is None or not (starts.flatten().diff() < 0).any():
        torch.nn.functional.embedding_bag(
            torch.zeros(ids_shape, dtype=torch.int64, device="cpu"),
            torch.zeros(1, 1, device="cpu"),
            starts,
            mode=pooling[0] or "sum",
            include_last_offset=pooling[2],
            per_sample_weights=None if weights is None else _on_host(weights),
        )
    raise invalid(
        "the offsets of the bags do not ascend",
        "pass the start of each bag in the input",
    )


def refuse_capture(call: Call) -> None:
    """Raises InvalidArgument while the current stream captures a graph."""
    if transfer.is_capturing(call.device):
        raise invalid(
            f"a CUDA graph cannot capture the lookup in {call.rows.name}",
            "call the tables outside the graph, and copy their outputs into "
            "its inputs, as torch.cuda.make_graphed_callables does",
        )


def refuse_batched(call: Call, grad: Tensor) -> None:
    """Raises InvalidArgument if `grad` holds gradients of several losses."""
    if private.is_batched(grad):
        raise invalid(
            f"a batched backward pass cannot go through {call.rows.name}",
            "take one pass for each loss, without is_grads_batched or vmap; in "
            "TorchJD, pass parallel_chunk_size=1",
        )


def _on_host(values: Any) -> Tensor:
    return torch.as_tensor(values, device="cpu")
