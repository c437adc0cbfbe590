"""Collective operations among processes that meet through the coordinator."""

from __future__ import annotations

import atexit
import contextlib
import numbers
import os
import sys
import threading
import weakref
from collections.abc import Callable, Iterator, Mapping
from typing import Any, TypeVar

import numpy as np
from numpy.typing import NDArray

from paramo import _core
from paramo.errors import Aborted, FailedPrecondition, InvalidArgument
from paramo.group_state import GroupState
from paramo.step_meter import Phase, StepMeter

Array = TypeVar("Array")

_BF16 = np.dtype([("bfloat16", "u2")], align=True)  # NumPy has no such type
# In the order of ElementType and ReduceOp in paramo/collective.h.
_TYPES = [*map(np.dtype, ("f4", "f8", "i4", "i8", "u1", "f2")), _BF16]
_OPS = ("sum", "mean", "min", "max")
# The ring carries these types as wider ones.
_WIDENED: dict[np.dtype[Any], str] = {
    np.dtype(code): "i8" if code == "u4" else "i4"
    for code in ("?", "i1", "i2", "u2", "u4")}

_open: weakref.WeakSet[Group] = weakref.WeakSet()


class GroupMethods:
    """The part of `Cluster` that joins groups."""

    _core: _core.Cluster
    _has_grouped = False

    def group(self, name: str, size: int, *, rank: int | None = None,
              state: Any = (), min_size: int = 1,
              max_size: int | None = None, lease: float | None = None,
              timeout: float = 300.0, listen: str | None = None,
              advertise: str = "", insecure_listen: bool = False,
              step: int = 0, kinds: Mapping[str, str] | None = None,
              signature: str = "", _joins_snapshots: bool = False,
              _takes_over: bool = False, _resumes: bool = False,
              _cancel: threading.Event | None = None) -> Group:
        """Joins a group, and waits until it has formed.

        Args:
            name: the same for all members, as are the sizes and any lease.
            size: members that the first generation waits for, at most 256.
            rank: members are ranked by this number, then by seniority.
            state: a list or dict of what is overwritten with that of the most
                advanced member, now and in every `reform`: arrays and tensors
                of any type, modules, and objects with a `state_dict`, such as
                optimizers and schedulers. Update arrays in place.
            min_size: members that later generations wait for.
            max_size: further joiners wait as spares. Default: `size`.
            lease: seconds within which a silent member aborts its peers' calls.
                By default it is the group's, which for a new group is the
                coordinator's `--worker-lease`.
            timeout: seconds that a call waits for live or missing peers.
            listen: host:port at which peers connect. With TLS or
                `insecure_listen`, the default is this host's address on the
                route to the cluster, and otherwise it is loopback.
            advertise: host:port to tell the peers, if it differs.
            insecure_listen: allows an address other than loopback without TLS.
            step: how many steps `state` has had, if it is from a checkpoint.
            kinds: globs of tensors that are not shared, as in
                {"0.head": "local"}; see `paramo.model_state.ModelState`.
            signature: lines of `name: value` on which members must agree,
                besides the names, shapes and types in `state`.

        Raises:
            InvalidArgument: an argument is invalid or differs from the group's.
                The running members are not disturbed.
            DeadlineExceeded: the group lacks members, or is full.
            Unavailable: a live peer is unreachable.
            FailedPrecondition: the last member left while this one waited.
        """
        shared, self._has_grouped = GroupState(state, kinds), True
        core = _core.Group(self._core, {
            "name": str(name),
            "size": _unsigned(size, "size"),
            "min_size": _unsigned(min_size, "min_size"),
            "max_size": _unsigned(max_size or 0, "max_size"),
            "rank": None if rank is None else _unsigned(rank, "rank"),
            "lease_ms": 0 if lease is None else _milliseconds(lease, "lease"),
            "timeout_ms": _milliseconds(timeout, "timeout"),
            "listen": str(listen or ""),
            "advertise": str(advertise),
            "insecure_listen": bool(insecure_listen),
            "step": _unsigned(step, "step", bits=64),
            # An empty signature would match any.
            "signature": f"{shared.signature()}{signature}\n",
            "joins_snapshots": _joins_snapshots,
            "takes_over": _takes_over,
            "resumes": _resumes,
            "cancel": _cancel,
        })
        return Group(core, shared, step)


class Group:
    """One membership in a group; use it as a context manager.

    All ranks make the same calls in the same order. Arrays are NumPy arrays or
    CPU tensors of a floating-point, integer or bool type other than uint64. A
    call that fails leaves its array unchanged, and raises:

    - InvalidArgument if the ranks' calls differ. The group remains usable.
    - Aborted if a member failed, left or joined. Call `reform`.
    - DeadlineExceeded if a live member did not make its call. Call `reform`.

    Attributes:
        rank: this member's number in the current generation, from 0.
        size: the members of the current generation.
        generation: counts from 1.
        step: the step at which the current generation started.
        source: a rank that had reached `step`.

    >>> with getfixture("cluster").group("alone", size=1) as group:
    ...     group.all_reduce(np.ones(2))
    array([1., 1.])
    """

    def __init__(self, core: _core.Group, state: GroupState,
                 step: int) -> None:
        self._core = core
        self._state = state
        self._lock = threading.Lock()
        # Returns the meter that counts the calls as waits for other workers.
        self._meter: Callable[[], StepMeter | None] = lambda: None
        self._process = os.getpid()
        self._closed = False
        self.rank = self.size = self.generation = self.step = self.source = 0
        self._joined = self._just_replaced = False
        _open.add(self)
        try:
            if not self._synchronize():
                self.reform(step)
        except BaseException:
            self.close()
            raise
        self._joined = True
        self._just_replaced = self.rank != self.source and not state.empty

    def all_reduce(self, array: Array, op: str = "sum") -> Array:
        """Reduces `array` in place, to the same bits on all ranks; returns it.

        `op` is "sum", "mean", "min" or "max". A sum of bools is their "or".
        """
        self._update("all_reduce", array, _op(op), op)
        return array

    def reduce_scatter(self, array: Any, op: str = "sum") -> Any:
        """Reduces [size * n, ...] and returns this rank's part, [n, ...].

        The result is a NumPy array, or a tensor for bfloat16.
        """
        view = _view(array)
        values = np.atleast_1d(_readable(view, op))
        result = np.empty((len(values) // self.size, *values.shape[1:]),
                          values.dtype)
        self._run("reduce_scatter", values, result, _op(op))
        return _restored(result, view.dtype)

    def all_gather(self, array: Any) -> Any:
        """Returns the arrays of all ranks, stacked to [size, ...].

        The result is a NumPy array, or a tensor for bfloat16.
        """
        view = _view(array)
        values = _readable(view)
        result = np.empty((self.size, *values.shape), values.dtype)
        self._run("all_gather", values, result)
        return _restored(result, view.dtype)

    def broadcast(self, array: Array, root: int = 0) -> Array:
        """Overwrites `array` with that of rank `root`, and returns it."""
        self._update("broadcast", array, _unsigned(root, "root"))
        return array

    def send(self, array: Any, peer: int) -> None:
        """Sends `array`. Blocks until rank `peer` calls `receive`."""
        values = _readable(_view(array))
        self._run("send", values, values, _unsigned(peer, "peer"))

    def receive(self, array: Array, peer: int) -> Array:
        """Overwrites `array` with what rank `peer` sends, and returns it."""
        self._update("receive", array, _unsigned(peer, "peer"))
        return array

    def barrier(self) -> None:
        """Waits until all ranks have called it."""
        self.all_gather(np.empty(0, np.uint8))

    def reform(self, step: int = 0) -> int:
        """Waits for the next generation and synchronizes `state`.

        Args:
            step: how many steps this member has applied to its state.

        Returns:
            The step to continue at: the highest of all members.

        Raises:
            InvalidArgument: `step` is that of a state which joining replaced.
            FailedPrecondition: the group ended or was replaced while this
                member was silent. Other errors are those of `Cluster.group`.
        """
        step = _unsigned(step, "step", bits=64)
        if self._just_replaced and step > self.step:
            raise InvalidArgument(
                f"joining replaced this member's state with that of step "
                f"{self.step}", action="reform",
                hint="to resume from a checkpoint, join with "
                f"cluster.group(..., step={step})")
        while True:
            with self._use():
                self._core.reform(step)
            if self._synchronize():
                break
        if self.step > 0 and self.size > 1 and self.rank == self.source:
            self._state.warn_of_omitted_optimizer()
        return self.step

    @property
    def bytes_sent(self) -> int:
        """Bytes that this member's calls have sent, headers included."""
        with self._use():
            return self._core.bytes_sent()

    def abort(self) -> None:
        """Makes the current and later calls raise Aborted; from any thread."""
        self._core.abort()

    def close(self) -> None:
        """Leaves the group. A call on another thread raises Cancelled."""
        if os.getpid() == self._process:
            self._closed = True
            self._core.interrupt()
            with self._lock:
                self._core.leave()

    def __enter__(self) -> Group:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def _set_agreed(self, agreed: bool) -> None:
        """See `Group::set_agreed` in paramo/group.h."""
        with self._use():
            self._core.set_agreed(agreed)

    def _synchronize(self) -> bool:
        """Copies the source's whole state, or returns False and none of it."""
        with self._use():
            (self.rank, self.size, self.generation, self.step,
             self.source) = self._core.describe()
        if self.size == 1:
            return True
        try:
            load = self._state.transfer(
                lambda array: self._match(self.broadcast, array, self.source),
                self.rank == self.source)
            self._match(self.barrier)  # detects different numbers of arrays
        except Aborted:
            return False
        load()
        return True

    def _match(self, call: Any, *arguments: Any) -> Any:
        """The members' arrays may have changed shape since they gave their
        signature. Only the joiner then fails and leaves."""
        try:
            return call(*arguments)
        except InvalidArgument as error:
            if self._joined:
                raise Aborted(error.message) from error
            raise

    @contextlib.contextmanager
    def _use(self) -> Iterator[None]:
        if os.getpid() != self._process:
            raise FailedPrecondition(
                "a forked process cannot use its parent's group",
                action="collective", hint='start processes with "spawn"')
        with Phase(self._meter(), "wait"), self._lock:
            if self._closed:
                raise FailedPrecondition("the group is closed",
                                         action="collective", hint="join again")
            self._just_replaced = False
            yield

    def _update(self, name: str, array: Any, argument: int,
                op: str = "") -> None:
        view = _writable(array)
        values = _readable(view, op)
        self._run(name, values, values, argument)
        if values is not view:
            view[...] = values

    def _run(self, name: str, values: NDArray[Any], result: NDArray[Any],
             argument: int = 0) -> None:
        with self._use():
            self._core.run(name, _raw(values), _raw(result), argument)


def _invalid(message: str) -> InvalidArgument:
    return InvalidArgument(message, action="collective",
                           hint="see docs/strategies/collectives.md")


def _unsigned(value: Any, name: str, bits: int = 32) -> int:
    if not isinstance(value, numbers.Integral) or not 0 <= int(value) < 2**bits:
        raise _invalid(f"{name} must be an integer from 0 to 2**{bits} - 1, "
                       f"not {value!r}")
    return int(value)


def _milliseconds(seconds: Any, name: str) -> int:
    if not isinstance(seconds, numbers.Real) or not float(seconds) > 0:
        raise _invalid(f"{name} must be positive seconds, not {seconds!r}")
    return max(1, round(min(float(seconds), 1e9) * 1000))


def _op(name: str) -> int:
    if name not in _OPS:
        raise _invalid(f"op must be one of {', '.join(_OPS)}, not {name!r}")
    return _OPS.index(name)


def _view(array: Any) -> NDArray[Any]:
    try:
        if not hasattr(array, "detach"):
            view = np.asarray(array)
        elif array.dtype == (torch := sys.modules["torch"]).bfloat16:
            view = np.asarray(array.detach().view(torch.int16)).view(_BF16)
        else:
            view = np.asarray(array.detach())
    except (TypeError, ValueError) as error:
        raise _invalid(f"expected an array in host memory: {error}") from None
    if view.dtype not in _TYPES and view.dtype not in _WIDENED:
        raise _invalid(f"the array's type is {view.dtype}; use a floating-"
                       "point, integer or bool type other than uint64")
    return view


def _readable(view: NDArray[Any], op: str = "") -> NDArray[Any]:
    """Returns `view`, or a copy in a form that the ring takes."""
    if op == "mean" and view.dtype == np.float16:  # the sum could overflow
        return view.astype("f4", order="C")
    if view.dtype not in _TYPES:
        return view.astype(_WIDENED[view.dtype], order="C")
    usable = view.flags.c_contiguous and view.flags.aligned
    return view if usable else view.copy()


def _restored(result: NDArray[Any], dtype: np.dtype[Any]) -> Any:
    if dtype != _BF16:
        return result.astype(dtype, copy=False)
    torch = sys.modules["torch"]
    return torch.from_numpy(result.view(np.int16)).view(torch.bfloat16)


def _writable(array: Any) -> NDArray[Any]:
    if not isinstance(array, np.ndarray) and not hasattr(array, "detach"):
        raise _invalid("the result is written in place, so pass a NumPy array "
                       f"or a tensor, not {type(array).__name__}")
    view = _view(array)
    if not view.flags.writeable:
        raise _invalid("the array is read-only")
    return view


def _raw(array: NDArray[Any]) -> tuple[int, int, int]:
    return array.ctypes.data, array.size, _TYPES.index(array.dtype)


@atexit.register
def _leave_all() -> None:
    for group in list(_open):
        group.close()
