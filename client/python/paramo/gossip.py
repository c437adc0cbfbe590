"""Model averaging among peers, without a server or a coordinator."""

from __future__ import annotations

import atexit
import numbers
import os
import sys
import threading
import weakref
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from paramo import _core
from paramo.errors import FailedPrecondition, InvalidArgument

_open: weakref.WeakSet[Gossip] = weakref.WeakSet()


class GossipState(NamedTuple):
    """One peer's view of its group. Peers are named by their addresses."""

    peers: list[str]  # sorted, including this one
    unreachable: list[str]  # dead, or behind a partition
    rank: int  # this peer's index in `peers`
    step: int  # calls of `mix`; a joiner continues its source's count
    clipped: int  # received models that were clipped
    rejected: int  # received models that were not finite
    bytes_sent: int


class Gossip:
    """One peer. The constructor opens its port; `with` joins and leaves.

    The failure of another peer is reported on stderr and in `state`, and
    raises nothing. A call that raises leaves the arrays unchanged.

    Args:
        name: of the group. Peers must agree on it, on the arrays' shapes, and
            on `topology`, `asynchronous`, `same_start` and `failure_timeout`.
        arrays: the model: floating-point NumPy arrays or tensors of any shape.
            They are mixed in float32 and updated in place.
        size: peers to wait for unless the group is running; at most 256.
        seeds: host:port of some peers; may include this one.
        topology: "exponential" or "ring".
        asynchronous: use push-sum, so that `mix` never waits.
        same_start: the first peers start from one peer's arrays.
        clip: a received model counts as at most this far from the own one, in
            the Euclidean norm over all arrays.
        failure_timeout: seconds after which a silent peer is unreachable.
        timeout: seconds to wait for the group to form, and for a reachable
            peer that makes no progress.
        listen: host:port at which peers connect.
        advertise: host:port to tell the peers, if it differs.
        tls_dir: certificates for mutual TLS. Default: $PARAMO_TLS_DIR.
        insecure_listen: allows plaintext on an address other than loopback.

    Attributes:
        address: what other peers can use as a seed.

    Raises:
        InvalidArgument: an argument is invalid.
    """

    def __init__(self, name: str, arrays: Iterable[Any], size: int, *,
                 seeds: Iterable[str] = (), topology: str = "exponential",
                 asynchronous: bool = False, same_start: bool = False,
                 clip: float | None = None, failure_timeout: float = 5.0,
                 timeout: float = 300.0, listen: str = "127.0.0.1:0",
                 advertise: str = "",
                 tls_dir: str | os.PathLike[str] | None = None,
                 insecure_listen: bool = False) -> None:
        if topology not in ("exponential", "ring"):
            raise _invalid(
                f"topology must be exponential or ring, not {topology!r}")
        if size not in range(1, 257):
            raise _invalid(f"size must be from 1 to 256, not {size!r}")
        if isinstance(seeds, str):
            seeds = [seeds] if seeds else []
        if tls_dir is None:
            tls_dir = os.environ.get("PARAMO_TLS_DIR", "")
        self._model = _FlatModel(arrays)
        self._core = _core.Gossip({
            "name": str(name),
            "definition": str(self._model.shapes),
            "ring": topology == "ring",
            "asynchronous": bool(asynchronous),
            "same_start": bool(same_start),
            "size": int(size),
            "seeds": [str(seed) for seed in seeds],
            "clip": 0 if clip is None else _positive(clip, "clip"),
            "failure_timeout_ms": _ms(failure_timeout, "failure_timeout"),
            "timeout_ms": _ms(timeout, "timeout"),
            "listen": str(listen),
            "advertise": str(advertise),
            "tls_dir": os.fsencode(tls_dir),
            "insecure_listen": bool(insecure_listen),
        }, self._model.values.size)
        self.address = self.state.peers[0]
        self._lock = threading.Lock()
        self._process = os.getpid()
        self._closed = False
        _open.add(self)

    def join(self) -> None:
        """Waits for the group to form, or fetches a running peer's model.

        Raises:
            DeadlineExceeded: with the reason for each missing peer.
            FailedPrecondition: a seed has other settings.
        """
        self._run(self._core.join)

    def mix(self) -> None:
        """Averages the arrays with those of this round's neighbours.

        Raises:
            InvalidArgument: the arrays are not finite.
            FailedPrecondition: this peer has not joined, or has finished.
        """
        self._run(self._core.mix)

    def finish(self) -> None:
        """Waits for all reachable peers to call it, and gives each the mean.

        Raises the same errors as `mix`.
        """
        self._run(self._core.finish)

    @property
    def state(self) -> GossipState:
        """The current view; from any thread, and also after `close`."""
        return GossipState(*self._core.describe())

    def close(self) -> None:
        """Leaves the group. A call on another thread raises Cancelled."""
        if os.getpid() == self._process:
            self._closed = True
            self._core.interrupt()
            with self._lock:
                self._core.leave()

    def __enter__(self) -> Gossip:
        try:
            self.join()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def _run(self, call: Callable[[NDArray[np.float32]], None]) -> None:
        if os.getpid() != self._process:
            raise FailedPrecondition(
                "a forked process cannot use its parent's peer",
                action="gossip", hint="create the peer in the child")
        with self._lock:
            if self._closed:
                raise FailedPrecondition("this peer has left", action="gossip",
                                         hint="create a new peer")
            self._model.pack()
            call(self._model.values)
            self._model.unpack()


class _FlatModel:
    """Copies arrays and tensors to and from one float32 vector."""

    def __init__(self, arrays: Any) -> None:
        arrays = [arrays] if hasattr(arrays, "shape") else list(arrays)
        for array in arrays:
            _check_array(array)
        self.shapes = [tuple(array.shape) for array in arrays]
        ends = np.cumsum([0, *(int(np.prod(shape)) for shape in self.shapes)])
        self.values = np.empty(ends[-1], np.float32)
        self._pairs = []
        for index, array in enumerate(arrays):
            part = self.values[ends[index]:ends[index + 1]].reshape(array.shape)
            if not isinstance(array, np.ndarray):
                part = sys.modules["torch"].from_numpy(part)
            self._pairs.append((array, part))

    def pack(self) -> None:
        for array, part in self._pairs:
            part[...] = _detached(array)

    def unpack(self) -> None:
        for array, part in self._pairs:
            _detached(array)[...] = part


def _detached(array: Any) -> Any:
    return array if isinstance(array, np.ndarray) else array.detach()


def _check_array(array: Any) -> None:
    if isinstance(array, np.ndarray):
        if not array.flags.writeable:
            raise _invalid("an array is read-only")
        floating = array.dtype.kind == "f"
    elif hasattr(array, "is_floating_point"):
        floating = array.is_floating_point()
    else:
        raise _invalid("the model is updated in place, so pass NumPy arrays or "
                       f"tensors, not {type(array).__name__}")
    if not floating:
        raise _invalid(f"cannot average an array of type {array.dtype}")


def _invalid(message: str) -> InvalidArgument:
    return InvalidArgument(message, action="gossip", hint="see docs/gossip.md")


def _positive(value: Any, name: str) -> float:
    if not isinstance(value, numbers.Real) or not float(value) > 0:
        raise _invalid(f"{name} must be a positive number, not {value!r}")
    return float(value)


def _ms(seconds: Any, name: str) -> int:
    return round(min(_positive(seconds, name), 1e9) * 1000)


@atexit.register
def _leave_all() -> None:
    for peer in list(_open):
        peer.close()
