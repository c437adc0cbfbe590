"""Model averaging among peers, without a server or a coordinator."""

from __future__ import annotations

import atexit
import numbers
import os
import threading
import weakref
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from paramo import _core
from paramo.errors import FailedPrecondition, InvalidArgument
from paramo.model_state import ModelState, is_running_statistic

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
        name: of the group. Peers must agree on it, on the arrays' names, shapes
            and kinds, and on `topology`, `asynchronous`, `same_start` and
            `failure_timeout`.
        arrays: the model, updated in place: a torch module, NumPy arrays or
            tensors, or a dict of them. Floats are mixed in float32. Constants,
            integers and bools are copied from one peer in `join` and `finish`.
        size: peers to wait for unless the group is running; at most 256.
        seeds: host:port of some peers; may include this one.
        topology: "exponential" or "ring".
        asynchronous: use push-sum, so that `mix` never waits.
        same_start: the first peers start from the arrays of the one that has no
            seeds, or is its own first seed. Default: only for a module.
        clip: a received model counts as at most this far from the own one, in
            the Euclidean norm over all arrays.
        failure_timeout: seconds after which a silent peer is unreachable.
        timeout: seconds to wait for the group to form, and for a reachable
            peer that makes no progress.
        listen: host:port at which peers connect. With TLS or `insecure_listen`,
            the default is this host's address on the route to the seeds.
            Otherwise, and without seeds, it is loopback.
        advertise: host:port to tell the peers, if it differs.
        tls_dir: certificates for mutual TLS. Default: $PARAMO_TLS_DIR.
        insecure_listen: allows plaintext on an address other than loopback.
        step: the step of a model that is from a checkpoint. The first peers
            start from the model with the highest step.
        kinds: globs of tensors and their kinds, as in {"base": "constant"}; see
            `paramo.model_state.ModelState`.

    Attributes:
        address: what other peers can use as a seed.

    Raises:
        InvalidArgument: an argument is invalid.
    """

    def __init__(self, name: str, arrays: Any, size: int, *,
                 seeds: Iterable[str] = (), topology: str = "exponential",
                 asynchronous: bool = False, same_start: bool | None = None,
                 clip: float | None = None, failure_timeout: float = 5.0,
                 timeout: float = 300.0, listen: str | None = None,
                 advertise: str = "",
                 tls_dir: str | os.PathLike[str] | None = None,
                 insecure_listen: bool = False, step: int = 0,
                 kinds: Mapping[str, str] | None = None) -> None:
        if topology not in ("exponential", "ring"):
            raise _invalid(
                f"topology must be exponential or ring, not {topology!r}")
        if size not in range(1, 257):
            raise _invalid(f"size must be from 1 to 256, not {size!r}")
        if not isinstance(step, (int, np.integer)) or not 0 <= step < 2**63:
            raise _invalid(f"step must be a whole number, not {step!r}")
        if same_start is None:
            same_start = hasattr(arrays, "named_buffers")
        if isinstance(seeds, str):
            seeds = [seeds] if seeds else []
        if tls_dir is None:
            tls_dir = os.environ.get("PARAMO_TLS_DIR", "")
        self._model = _PeerModel(arrays, kinds)
        self._core = _core.Gossip({
            "name": str(name),
            "definition": self._model.definition,
            "signature": self._model.signature,
            "statistics": self._model.statistics,
            "constants": self._model.constants,
            "step": int(step),
            "ring": topology == "ring",
            "asynchronous": bool(asynchronous),
            "same_start": bool(same_start),
            "size": int(size),
            "seeds": [str(seed) for seed in seeds],
            "clip": 0 if clip is None else _positive(clip, "clip"),
            "failure_timeout_ms": _ms(failure_timeout, "failure_timeout"),
            "timeout_ms": _ms(timeout, "timeout"),
            "listen": str(listen or ""),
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
            FailedPrecondition: a seed has other settings or another model.
        """
        self._run(self._core.join)

    def mix(self) -> None:
        """Averages the arrays with those of this round's neighbours.

        Raises:
            InvalidArgument: the arrays are not finite.
            FailedPrecondition: this peer has not joined, or has finished.
        """
        self._run(self._core.mix, copies=False)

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

    def _run(self, call: Callable[[NDArray[np.float32]], None],
             copies: bool = True) -> None:
        if os.getpid() != self._process:
            raise FailedPrecondition(
                "a forked process cannot use its parent's peer",
                action="gossip", hint="create the peer in the child")
        with self._lock:
            if self._closed:
                raise FailedPrecondition("this peer has left", action="gossip",
                                         hint="create a new peer")
            self._model.pack(copies)
            call(self._model.values)
            self._model.unpack(copies)


class _PeerModel:
    """A model as the vector that peers mix and the bytes that they copy."""

    def __init__(self, model: Any, kinds: Mapping[str, str] | None) -> None:
        # A frozen layer may be thawed later, and mixing keeps equal values.
        state = ModelState(model, kinds, frozen="parameter")
        parameters = state.select("parameter", floating=True)
        statistics = state.select("statistic", floating=True)
        self._mixed = state.select(names=[
            entry.name for entry in parameters.entries + statistics.entries])
        if state.entries and not self._mixed.entries:
            raise _invalid("the model has nothing to average, only constants "
                           f"of type {state.entries[0].dtype}")
        self.values = np.empty(self._mixed.size, np.float32)
        self.statistics = statistics.size
        self._running = parameters.size + np.flatnonzero(np.repeat(
            [is_running_statistic(entry.name) for entry in statistics.entries],
            np.array([entry.size for entry in statistics.entries], int)))
        self._last_running: NDArray[np.float32] | None = None
        self.signature = self.definition = state.signature(kinds=True)
        # Counters and masks may change, so a joiner needs their latest values.
        self._integers = state.select(floating=False)
        exact = [entry.name for entry in state.select(floating=True).entries
                 if entry.kind == "constant" or entry.itemsize > 4]
        if [entry.name for entry in parameters.entries] == [
                str(index) for index in range(len(state.entries))]:
            # A plain list of floats is defined by its shapes alone.
            self.definition = str([entry.shape for entry in state.entries])
            exact = []
        self._copied = state.select(names=[
            *(entry.name for entry in self._integers.entries), *exact])
        self.constants = np.empty(self._copied.nbytes, np.uint8)

    def pack(self, copies: bool) -> None:
        self._mixed.read(self.values)
        # A GradScaler skips an overflow, but it stays in BatchNorm's buffers.
        if self._last_running is not None and not np.isfinite(
                self.values[self._running]).all():
            self.values[self._running] = self._last_running
        part = self._copied if copies else self._integers
        if part.entries:
            self.constants[:part.nbytes] = part.read_bytes()

    def unpack(self, copies: bool) -> None:
        if copies:  # first, so that float64 stays exact unless it was mixed
            self._copied.load_bytes(self.constants)
        self._mixed.load(self.values)
        self._last_running = self.values[self._running]


def _invalid(message: str) -> InvalidArgument:
    return InvalidArgument(
        message, action="gossip", hint="see docs/strategies/gossip.md"
    )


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
