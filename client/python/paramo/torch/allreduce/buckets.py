"""Averages gradients over a group, in a few flat buffers."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from paramo.compression import CompressedAllReduce
from paramo.group import Group
from paramo.nccl_link import NcclLink
from paramo.torch.allreduce.agenda import Agenda
from paramo.torch.messages import invalid
from paramo.torch.tensor import foreach, second_order, transfer

# What a member has for a parameter; the highest value decides. _COMPUTED is a
# dense gradient from a backward pass.
_NO_GRADIENT, _SPARSE, _DENSE, _COMPUTED = range(4)
_NCCL_DEVICE_TYPE = "cuda"


class _Bucket:
    """Holds the gradients of several parameters in one buffer, `flat`.

    Attributes:
        views: parts of `flat`, with the shapes and strides of the parameters.
        missing: the parameters whose gradient has not arrived. `flat` gets all
            gradients when the last gradient arrives.
    """

    def __init__(self, parameters: dict[int, Tensor]) -> None:
        self._parameters = parameters
        self._first = next(iter(parameters.values()))
        self.shapes = [p.shape for p in parameters.values()]
        self.missing = set(parameters)
        self.compressor: CompressedAllReduce | None = None
        self._streams: set[Any] = set()  # on which gradients have arrived
        self._events: list[Any] = []  # mark the end of the copy to `flat`
        self._allocate(_sum_type(self._first))

    def fill(self, index: int) -> None:
        self._streams.add(transfer.current_stream(self._first.device))
        if len(self.missing) == 1:
            with transfer.between(self._streams):
                self._copy_gradients()
            stream = transfer.current_stream(self.flat.device)
            self._events = [] if stream is None else [stream.record_event()]
            self._streams.clear()
        self.missing.remove(index)

    def means(self) -> dict[int, Tensor]:
        """Returns `views` in the types of the parameters."""
        views = self.views
        means = {}
        for index, p in self._parameters.items():
            if (p.device, p.dtype) != (self.flat.device, self.flat.dtype):
                means[index] = torch.empty_like(p)
        if means:
            foreach.copy(list(means.values()), [views[i] for i in means])
        return views | means

    @contextlib.contextmanager
    def own_stream(self) -> Iterator[Any]:
        """Works after the copies, beside the rest of the backward pass."""
        with transfer.side_stream(self.flat.device, "reduce") as stream:
            for event in self._events:
                stream.wait_event(event)
            yield stream

    def split(self, flat: Tensor) -> list[Tensor]:
        parts = flat.split_with_sizes([x.numel() for x in self.shapes])
        return [x.view(y) for x, y in zip(parts, self.shapes, strict=True)]

    def _copy_gradients(self) -> None:
        if self.flat.device != self._first.device:  # after `model.to`
            self._allocate(self.flat.dtype)
        views = self.views
        grads = {}
        for index, parameter in self._parameters.items():
            if (grad := parameter.grad) is not None:
                grads[index] = grad.detach().to_dense()
        # A gradient that has accumulated within `flat` needs its own memory.
        inside = [
            i for i in grads if grads[i].data_ptr() == views[i].data_ptr()
        ]
        copies = foreach.clone([grads[i] for i in inside]) if inside else []
        for index, copy in zip(inside, copies, strict=True):
            grads[index] = self._parameters[index].grad = copy
        if len(grads) < len(views):
            self.flat.zero_()
        foreach.copy([views[i] for i in grads], list(grads.values()))

    def _allocate(self, dtype: torch.dtype) -> None:
        size = sum(shape.numel() for shape in self.shapes)
        self.flat = torch.empty(size, dtype=dtype, device=self._first.device)
        self.views = {
            index: part.as_strided(
                p.shape, torch.empty_like(p, device="meta").stride()
            )
            for part, (index, p) in zip(
                self.split(self.flat), self._parameters.items(), strict=True
            )
        }


class Buckets:
    """Reduces copies of the gradients, and swaps the results in at the end.

    Until `deliver`, each `grad` is the worker's own, so that a failed attempt
    can be repeated without another backward pass.

    Threads: `reduce` may run on one thread while `fill` works on later buckets.

    Attributes:
        layout: one byte per parameter; 1 if the buckets include it.
        ready: the number of leading buckets that are full.
        deliveries: the number of successful attempts.
        computed: the parameters that this step's backward passes have reached.
    """

    def __init__(
        self,
        group: Group,
        parameters: Sequence[Tensor],
        bucket_bytes: int,
        compress: str | None,
        timeout: float,
    ) -> None:
        self.group = group
        self._parameters = parameters
        self._bucket_bytes = bucket_bytes
        # Peers must cut the same buckets, whenever each moves its model.
        self._devices = [p.device for p in parameters]
        self._compress = None if compress == "none" else compress
        self._link = NcclLink(group, timeout)
        self._buckets: list[_Bucket] = []
        self._bucket_of: dict[int, _Bucket] = {}
        self.layout = b""
        self.ready = self._reduced = self.deliveries = 0
        self.computed: set[int] = set()
        # The delivered `grad` of parameters that no member's pass has reached.
        self._unreached: dict[Tensor, Tensor | None] = {}
        self.arrange(self.trained())

    def __len__(self) -> int:
        return len(self._buckets)

    @property
    def is_compressed(self) -> bool:
        return self._compress is not None

    def trained(self) -> bytes:
        """Returns the layout that this worker needs."""
        return bytes([p.requires_grad for p in self._parameters])

    def offers_nccl(self) -> bool:
        """Whether all parameters are on one GPU, on which NCCL may work."""
        devices = {p.device for p in self._parameters}
        return len(devices) == 1 and all(
            x.type == _NCCL_DEVICE_TYPE and self._link.is_usable(x.index)
            for x in devices
        )

    def arrange(self, layout: bytes) -> None:
        """Builds the buckets from the last layer to the first."""
        if layout == self.layout:
            return
        runs: list[dict[int, Tensor]] = []
        size = 0
        kind = None
        for index in reversed(np.flatnonzero(list(layout)).tolist()):
            p = self._parameters[index]
            device = self._devices[index]
            if size >= self._bucket_bytes or kind != (_sum_type(p), device):
                runs.append({})
                size = 0
                kind = (_sum_type(p), device)
            runs[-1][index] = p
            size += p.numel() * _sum_type(p).itemsize
        self._buckets = [_Bucket(run) for run in runs]
        self._bucket_of = {i: x for x in self._buckets for i in x.views}
        self.layout = layout
        self.ready = 0
        self._reduced = 0
        for bucket in self._buckets if self._compress else ():
            if bucket.flat.dtype != torch.float32:
                raise invalid(
                    f"compress= does not support {bucket.flat.dtype}",
                    "omit it; it is for models of up to 32 bits",
                )
            bucket.compressor = CompressedAllReduce(
                self.group, str(self._compress), bucket.shapes
            )

    def fill(self, index: int) -> bool:
        """Takes one gradient. Returns False if it was taken before."""
        if (bucket := self._bucket_of.get(index)) is None:
            return True
        if index not in bucket.missing:
            return False
        bucket.fill(index)
        while self.ready < len(self) and not self._buckets[self.ready].missing:
            self.ready += 1
        return True

    def reduce(self, agenda: Agenda, count: int | None = None) -> None:
        """Averages the first `count` buckets, or all of them."""
        for bucket in self._buckets[self._reduced : count]:
            for index in list(bucket.missing):
                self.fill(index)
            if self.group.size > 1 or bucket.compressor or agenda.scale != 1:
                self._average(bucket, agenda)
            self._reduced += 1

    def held(self) -> bytes:
        """Describes this worker's gradients, in one byte per parameter."""
        kinds = bytearray(len(self._parameters))
        for index, parameter in enumerate(self._parameters):
            if (grad := parameter.grad) is not None:
                dense = _COMPUTED if index in self.computed else _DENSE
                kinds[index] = _SPARSE if grad.is_sparse else dense
        return bytes(kinds)

    def has_new_gradient(self) -> bool:
        """Whether the program has since assigned a `grad` that no pass gave."""
        for parameter, grad in self._unreached.items():
            if parameter.grad is not None and parameter.grad is not grad:
                return True
        return False

    def deliver(
        self, held: NDArray[np.uint8] | None, is_alone: bool = False
    ) -> None:
        """Ends a successful attempt, and makes its results the gradients.

        Args:
            held: the maximum of the contributors' `held()`; None to leave the
                gradients alone.
            is_alone: the round had no other member.
        """
        self.deliveries += 1
        self._unreached = {}
        self._link.note_success()
        kinds = [] if held is None else held.tolist()
        buckets = self._buckets if kinds else []
        for index, mean in [x for own in buckets for x in own.means().items()]:
            parameter = self._parameters[index]
            kind = kinds[index]
            if kind == _SPARSE:
                mean = mean.to_sparse(1)
            # A separate tensor, since the program may replace its `data`.
            mean = mean.detach()
            grad = parameter.grad
            if grad is not None and grad.requires_grad:
                is_own = is_alone and not self._compress
                mean = grad if is_own else second_order.guard_mean(mean, grad)
            parameter.grad = None if kind == _NO_GRADIENT else mean
            if kind in (_NO_GRADIENT, _DENSE):
                self._unreached[parameter] = parameter.grad

    def mark_overflow(self) -> None:
        """Makes the delivered gradients infinite, for `GradScaler` to see."""
        for parameter in self._parameters:
            if parameter.grad is not None and not parameter.grad.is_sparse:
                parameter.grad.fill_(float("inf"))

    def reset(self) -> None:
        """Prepares for the next attempt."""
        self.ready = self._reduced = 0
        for bucket in self._buckets:
            bucket.missing = set(bucket.views)

    def factors(self) -> dict[str, Tensor]:
        """Returns PowerSGD's right factors, which all workers share."""
        return {k: x[size:].clone() for k, _, x, size in self._states()}

    def residuals(self) -> dict[str, Tensor]:
        return {k: x[:size].clone() for k, _, x, size in self._states()}

    def load_factors(self, factors: dict[str, Tensor]) -> None:
        """Skips those of other buckets or of another rank of PowerSGD."""
        for key, compressor, state, size in self._states():
            if key in factors and factors[key].shape == state[size:].shape:
                state[size:] = factors[key]
                compressor.load_state(state.numpy(), self.deliveries)

    def add_residuals(self, residuals: dict[str, Tensor]) -> None:
        for key, compressor, state, size in self._states():
            if key in residuals and len(residuals[key]) == size:
                state[:size] += residuals[key]
                compressor.load_state(state.numpy(), self.deliveries)

    def _states(self) -> Iterator[tuple[str, CompressedAllReduce, Tensor, int]]:
        """Yields each bucket's key, compressor, state and residual's length."""
        for bucket in self._buckets:
            if (compressor := bucket.compressor) is not None:
                state = torch.from_numpy(compressor.state(self.deliveries))
                if len(state):
                    key = ",".join(map(str, bucket.views))
                    yield key, compressor, state, len(bucket.flat)

    def _average(self, bucket: _Bucket, agenda: Agenda) -> None:
        """Blocks until the result is on the device, for any stream to read."""
        flat = bucket.flat
        nccl = None
        is_offered = all(header.offers_nccl for header in agenda.headers)
        if is_offered and self.group.size > 1 and not self._compress:
            nccl = self._link.connect(flat.device.index)
        with bucket.own_stream() as stream:
            if agenda.scale == 0:
                flat.zero_()  # the mean loss of no examples is NaN
            elif agenda.scale != 1:
                flat.mul_(agenda.scale)
            if nccl is not None:
                stream.synchronize()
                self._link.average(flat)
                return
            host = transfer.download(flat)
            if bucket.compressor is not None:
                bucket.compressor.average(bucket.split(host), self.deliveries)
            else:
                self.group.all_reduce(host, "mean")
            if not flat.is_cpu:
                flat.copy_(host)


def _sum_type(parameter: Tensor) -> torch.dtype:
    """16-bit gradients are summed in float32, which does not overflow."""
    if not parameter.is_floating_point():
        raise invalid(
            f"a trained parameter has type {parameter.dtype}",
            "store it as real numbers, with torch.view_as_real",
        )
    return torch.promote_types(parameter.dtype, torch.float32)
