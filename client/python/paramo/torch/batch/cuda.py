"""The table batch of an NVIDIA GPU, whose ids stay on the GPU."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator, Sequence
from typing import Any

import torch
from torch import Tensor

from paramo import _core
from paramo.torch import private
from paramo.torch.batch import cuda_queue
from paramo.torch.batch.call import MODES, Call, read_on_host
from paramo.torch.batch.cuda_queue import view_of, with_memory
from paramo.torch.batch.table_batch import TableBatch
from paramo.torch.batch.verdict import Verdict
from paramo.torch.tensor import transfer

_AXES_MAX = 3  # of the strided tensors that the kernels read


class _State:
    """Holds the addresses that the kernels need for one call.

    Attributes:
        described: the `_CudaCall` of the native module.
        saved: where pooling leaves what the gradient needs, or 0.
        verdict: where the kernels find a verdict that the host has not read.
    """

    saved = 0
    verdict = 0

    def __init__(self, call: Call) -> None:
        ids, offsets, weights = call.tensors = [
            x if x is None or type(x) is Tensor else with_memory(x, x.dtype)
            for x in call.tensors
        ]
        mode, padding, _ = call.pooling
        self.described = (
            *call.input[:2],
            MODES[mode],
            padding,
            math.prod(call.shape),
            ids.data_ptr(),
            call.used,
            0 if offsets is None else offsets.data_ptr(),
            0 if offsets is None else offsets.shape[0],
            0 if weights is None else weights.data_ptr(),
        )


class CudaBatch(TableBatch):
    """Launches a few kernels for each phase, whatever the number of tables."""

    _arrays: Sequence[Tensor] = ()  # no other tensor can get their addresses
    _versions: list[int] | None = None  # of those, if PyTorch counts them

    def plan(
        self, arrays: Sequence[Tensor | None], on_thread: bool, keep: int
    ) -> None:
        given = _on_device([x for x in arrays if x is not None], self.device)
        self._arrays = list(map(_strided_ids, given))
        if not any(map(Tensor.is_inference, self._arrays)):
            self._versions = private.versions(self._arrays)
        views = map(view_of, self._arrays)
        own = [x if x is None else next(views) for x in arrays]
        self._plan(own, on_thread, keep)

    def plan_calls(self, calls: Sequence[Call]) -> None:
        views = [(x[5], (x[6],), (1,)) for x in _describe(calls)]
        self._plan(views, on_thread=False, keep=0)

    def give(self, calls: Sequence[Call]) -> None:
        pairs = [
            (x, i) for i, x in enumerate(calls) if x.tensors[1] is not None
        ]
        flags = self._check(pairs).read() if pairs else []
        odd = [x for (x, _), y in zip(pairs, flags, strict=True) if y[1]]
        self._accept(calls, range(len(calls)), odd)

    def serve(self, calls: Sequence[Call]) -> list[int]:
        found: list[int]
        found, are_views = self.native.pair(
            _describe(calls), [x.origin for x in calls]
        )
        pairs = [(x, i) for x, i in zip(calls, found, strict=True) if i >= 0]
        odd: list[Call] = []
        if pairs and are_views and self._may_skip_wait(calls):
            self.verdicts.append(self._check(pairs, is_late=True))
        elif pairs:
            equal, odd = self._compare(pairs)
            # Several lookups of a table may come in another order.
            if rivals := [
                (call, other)
                for call, index in pairs
                if call not in equal
                for other in self.native.rivals(index)
            ]:
                equal |= self._compare(rivals)[0]
            found = [equal.get(x, -1) for x in calls]
        self._accept(calls, found, odd)
        return [i for i in found if i >= 0]

    def _plan(self, views: list[Any], on_thread: bool, keep: int) -> None:
        cluster, described, _ = self.inputs
        with self._queue() as queue:
            self.native = _core.CudaBatch(
                cluster,
                described,
                views,
                self._allocate,
                on_thread,
                keep,
                queue,
            )
        self._memory += self.native.memory()

    def _may_skip_wait(self, calls: Sequence[Call]) -> bool:
        """Whether views of the planned tensors have their ids, as far as
        PyTorch can tell. A step then reads the verdict with the gradients.

        Only the host can handle ids that follow a last offset.
        """
        return self._versions == private.versions(self._arrays) and not [
            x
            for x in calls
            if not x.has_graph or (x.pooling[2] and x.tensors[1] is not None)
        ]

    def _check(
        self, pairs: Sequence[tuple[Call, int]], is_late: bool = False
    ) -> Verdict:
        calls = [call for call, _ in pairs]
        shape = len(pairs), 2
        flags = torch.zeros(shape, dtype=torch.uint8, device=self.device)
        address = flags.data_ptr()
        self.enter()
        with self._queue() as queue:
            indices = [index for _, index in pairs]
            self.native.check(queue, _describe(calls), indices, address)
        if is_late:
            self._memory.append(flags)
            for number, call in enumerate(calls):
                call.state.verdict = address + 2 * number
        return Verdict(flags, calls)

    def _compare(
        self, pairs: Sequence[tuple[Call, int]]
    ) -> tuple[dict[Call, int], list[Call]]:
        """Returns the pairs with equal ids, and the calls with odd offsets."""
        results = list(zip(pairs, self._check(pairs).read(), strict=True))
        equal = dict(pair for pair, flags in results if not flags[0])
        return equal, [call for (call, _), flags in results if flags[1]]

    def _accept(
        self, calls: Sequence[Call], found: Sequence[int], odd: list[Call]
    ) -> None:
        """Only the host can name an error, so it reads the suspicious calls."""
        highest = self.native.highest()
        odd += [
            call
            for call, index in zip(calls, found, strict=True)
            if index >= 0 and 0 < call.key_limit <= highest[index]
        ]
        read_on_host(list(dict.fromkeys(odd)))
        for call in odd:
            if call.used != call.state.described[6]:
                call.state = _State(call)
        self._give(calls, found)

    def _pool(
        self, calls: Sequence[Call], rows: Tensor, outputs: Sequence[Tensor]
    ) -> None:
        self._make_room_to_save([x for x in calls if x.has_graph])
        with self._queue() as queue:
            self.native.pool(
                queue,
                _describe(calls),
                [x.index for x in calls],
                [(x.state.saved, x.state.verdict) for x in calls],
                rows.data_ptr(),
                list(map(Tensor.data_ptr, outputs)),
            )

    def _sum(
        self,
        calls: Sequence[Call],
        indices: list[int],
        grads: Sequence[Tensor],
        count: int,
    ) -> Tensor:
        shape = count, calls[0].rows.dim
        sums = torch.empty(shape, dtype=torch.float32, device=self.device)
        grads = list(map(_strided_rows, grads))
        with self._queue() as queue:
            self.native.sum_gradients(
                queue,
                _describe(calls),
                indices,
                [(x.state.saved, x.state.verdict) for x in calls],
                list(map(view_of, grads)),
                sums.data_ptr(),
            )
        return sums

    def _weight_gradients(
        self,
        calls: Sequence[Call],
        rows: Tensor,
        grads: Sequence[Tensor],
        flat: Tensor,
        parts: Sequence[Tensor],
    ) -> None:
        grads = list(map(_strided_rows, grads))
        with self._queue() as queue:
            self.native.find_weight_gradients(
                queue,
                _describe(calls),
                [x.index for x in calls],
                rows.data_ptr(),
                list(map(view_of, grads)),
                list(map(Tensor.data_ptr, parts)),
            )

    def _make_room_to_save(self, calls: Sequence[Call]) -> None:
        """A mean saves the size of each bag, and a maximum its sources."""
        sizes = {
            x: x.shape[0] * (x.rows.dim if x.pooling[0] == "max" else 1)
            for x in calls
            if x.pooling[0] in ("mean", "max")
        }
        if not sizes:
            return
        total = sum(sizes.values())
        room = torch.empty(total, dtype=torch.int32, device=self.device)
        self._memory.append(room)
        address = room.data_ptr()
        for call, size in sizes.items():
            call.state.saved = address
            address += size * room.itemsize

    @contextlib.contextmanager
    def _queue(self) -> Iterator[_core.CudaQueue]:
        with transfer.selected(self.device):
            yield cuda_queue.queue_of(transfer.current_stream(self.device))


def _describe(calls: Sequence[Call]) -> list[Any]:
    if new := [x for x in calls if x.state is None]:
        given = [x for call in new for x in call.tensors]
        if (placed := _on_device(given, new[0].device)) is not given:
            for index, call in enumerate(new):
                call.tensors = placed[3 * index : 3 * index + 3]
        for call in new:
            call.state = _State(call)
    return [x.state.described for x in calls]


def _on_device(tensors: Sequence[Any], device: torch.device) -> Sequence[Any]:
    """Moves all but None there, with one upload for those of the host."""
    if not (
        far := [x for x in tensors if x is not None and x.device != device]
    ):
        return tensors
    uploaded = iter(transfer.upload_all([x for x in far if x.is_cpu], device))
    return [
        x if x is None else next(uploaded) if x.is_cpu else x.to(device)
        for x in tensors
    ]


def _strided_ids(ids: Tensor) -> Tensor:
    ids = with_memory(ids, torch.int64)
    return ids if ids.ndim <= _AXES_MAX else ids.contiguous()


def _strided_rows(grad: Tensor) -> Tensor:
    """Returns float32 with two or three dimensions and contiguous rows."""
    grad = with_memory(grad, torch.float32)
    if not 2 <= grad.ndim <= _AXES_MAX:
        grad = grad.reshape(-1, grad.shape[-1])
    is_dense = grad.stride(-1) == 1 or grad.shape[-1] == 1
    return grad if is_dense else grad.contiguous()
