"""Carries Paramo's own messages between the ranks of a process group.

These messages avoid the program's groups. Another thread may be using such a
group, as `async_save` does. NCCL also refuses CPU tensors, and ends a rank that
waits for a long time.
"""

from __future__ import annotations

import enum
import pickle
import weakref
import zlib
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import torch
from torch import Tensor, distributed

from paramo import _core
from paramo.errors import FailedPrecondition, Unavailable
from paramo.torch import private
from paramo.torch.gloo_setup import Meeting

T = TypeVar("T")
Members = tuple[int, ...]  # global ranks, in ascending order

DEFAULT_TIMEOUT = 1800.0  # seconds, as for `distribute`
_RELEASE = _core.VERSION.rpartition(".")[0]  # without the patch level
_TIMEOUT_MAX = 1e9  # seconds; Gloo's clock would overflow
_SMALL_BYTES = 1 << 16  # a larger `gather` takes Gloo's ring, which sends less

# Each group lasts as long as the default process group that has connected it.
_groups = weakref.WeakKeyDictionary[
    Any, dict[tuple[Members, float], "CpuGroup"]
]()


class _Action(enum.Enum):
    """What a member does with one peer in a round of an all-reduce."""

    EXCHANGE = enum.auto()  # both combine their values
    ASK = enum.auto()  # sends its value, and receives the final result
    COLLECT = enum.auto()  # combines the value of a peer that asks
    ANSWER = enum.auto()  # sends the final result to that peer


class CpuGroup:
    """Gloo connections that `torch.distributed` does not list.

    `new_group` would renumber the program's later groups. With `device_id=`, it
    would also make the ranks outside a group wait in a split of NCCL.

    All members make the same calls, except for `send` and `receive`. Ranks are
    global ranks. As in PyTorch, a dead or late peer causes a RuntimeError.

    Attributes:
        calls: the number of collectives that this rank has begun.
    """

    def __init__(self, members: Members, timeout: float) -> None:
        self._members = members
        self.calls = 0
        self._index = members.index(distributed.get_rank())
        self._work: Any = None
        self._gloo = Meeting(members, timeout).connect()
        self._rounds = _rounds(self._index, len(members))
        # This call also keeps the store's owner until all have read the store.
        self._check_release()

    @staticmethod
    def of(
        members: Members | None = None, timeout: float = DEFAULT_TIMEOUT
    ) -> CpuGroup:
        """Returns the group of these ranks, or of all ranks. The first call
        connects the members, so all members must make that call.

        Args:
            timeout: seconds to wait for a peer. If the default process group
                has a longer timeout, the longer timeout applies.

        Raises:
            Unavailable: the ranks cannot connect.
            FailedPrecondition: they run different releases of Paramo.
        """
        members = members or tuple(range(distributed.get_world_size()))
        timeout = min(max(timeout, private.default_timeout()), _TIMEOUT_MAX)
        known = _groups.setdefault(distributed.group.WORLD, {})
        if (members, timeout) not in known:
            try:
                known[members, timeout] = CpuGroup(members, timeout)
            except FailedPrecondition:  # also a RuntimeError
                raise
            except RuntimeError as error:
                raise Unavailable(
                    f"Gloo has failed: {error}",
                    action="connect the ranks on the CPU",
                    hint="make the call on all ranks; on several hosts, set "
                    "GLOO_SOCKET_IFNAME to an interface that connects them",
                ) from error
        return known[members, timeout]

    def barrier(self) -> None:
        self.reduce([0])

    def reduce(
        self, values: Sequence[float], is_sum: bool = True
    ) -> list[float]:
        """Returns the sum or the maximum of each value."""
        tensor = torch.tensor(values, dtype=torch.float64, device="cpu")
        combine = torch.add if is_sum else torch.maximum
        return list(self._all_reduce(tensor, combine).tolist())

    def sum(self, tensor: Tensor) -> Tensor:
        """Returns the sum of contiguous CPU tensors of one shape and type."""
        return self._all_reduce(tensor, torch.add)

    def gather(self, value: T) -> list[T]:
        """Returns the values of all members. Tensors must be on the CPU."""
        data = _encode(value)
        sizes = [0] * len(self._members)
        sizes[self._index] = len(data)
        sizes = list(map(int, self.reduce(sizes)))
        if sum(sizes) <= _SMALL_BYTES:
            joined = _bytes(sum(sizes))
            joined.split_with_sizes(sizes)[self._index].copy_(data)
            joined = self._all_reduce(joined, torch.add)
            return list(map(_decode, joined.split_with_sizes(sizes)))
        own, *parts = (_bytes(max(sizes)) for _ in range(len(sizes) + 1))
        own[: len(data)] = data
        self._finish(self._gloo.allgather([parts], [own]))
        return [_decode(x[:n]) for x, n in zip(parts, sizes, strict=True)]

    def broadcast(self, value: T, source: int) -> T:
        self.calls += 1
        root = self._members.index(source)
        if root == self._index:
            for part in _message(value):
                self._finish(self._gloo.broadcast(part, root))
            return value
        self._finish(self._gloo.broadcast(size := _size(0), root))
        self._finish(self._gloo.broadcast(data := _bytes(int(size)), root))
        return _decode(data)  # type: ignore[no-any-return]

    def send(self, value: Any, rank: int) -> None:
        for part in _message(value):
            self._finish(self._gloo.send([part], self._members.index(rank), 0))

    def receive(self, rank: int) -> Any:
        source = self._members.index(rank)
        self._finish(self._gloo.recv([size := _size(0)], source, 0))
        self._finish(self._gloo.recv([data := _bytes(int(size))], source, 0))
        return _decode(data)

    def _check_release(self) -> None:
        """Other releases may make other calls after this one."""
        own = zlib.crc32(_RELEASE.encode())
        if self.reduce([own]) != [own * len(self._members)]:
            raise FailedPrecondition(
                f"this rank runs Paramo {_core.VERSION}, and a peer runs "
                "another release",
                action="connect the ranks on the CPU",
                hint="install one release on all hosts, and restart the ranks "
                "together",
            )

    def _all_reduce(
        self, tensor: Tensor, combine: Callable[[Tensor, Tensor], Tensor]
    ) -> Tensor:
        """Gives all members the same bits, because `combine` is commutative.

        Gloo's own all-reduce is a ring of 2(N - 1) messages in sequence.
        """
        self.calls += 1
        gloo = self._gloo
        tag = 1 + self.calls % 2**30  # `send` has tag 0
        # Gloo sends a message only after the receiver has asked for it.
        inbox = {x: torch.empty_like(tensor) for x, _ in self._rounds}
        receipts = {x: gloo.recv([inbox[x]], x, tag) for x in inbox}
        sends = []
        for peer, action in self._rounds:
            if action is not _Action.COLLECT:
                sends.append(gloo.send([tensor], peer, tag))
            if action is not _Action.ANSWER:
                receipts[peer].wait()
                is_result = action is _Action.ASK
                found = inbox[peer]
                tensor = found if is_result else combine(tensor, found)
        for work in sends:
            work.wait()
        return tensor

    def _finish(self, work: Any) -> None:
        """Waits for the work, and keeps a reference to it. If a thread of Gloo
        freed the work's tensors while Python exits, the process would abort."""
        self._work = work
        work.wait()


def count_calls(world: Any) -> int:
    """Counts the collectives that this rank has begun on the groups that span
    all ranks of the default process group `world`. Threads: any."""
    known = list(_groups.get(world, {}).items())
    return sum(x.calls for (ranks, _), x in known if len(ranks) == world.size())


def _rounds(index: int, size: int) -> list[tuple[int, _Action]]:
    """Returns a member's peers in recursive doubling, which takes log2(size)
    rounds. Members beyond a power of two add a round before and one after."""
    bits = size.bit_length() - 1
    partner = index ^ (1 << bits)
    if partner < index:
        return [(partner, _Action.ASK)]
    rounds = [(index ^ (1 << bit), _Action.EXCHANGE) for bit in range(bits)]
    if partner < size:
        return [(partner, _Action.COLLECT), *rounds, (partner, _Action.ANSWER)]
    return rounds


def _size(count: int) -> Tensor:
    return torch.tensor([count], dtype=torch.int64, device="cpu")


def _bytes(count: int) -> Tensor:
    return torch.zeros(count, dtype=torch.uint8, device="cpu")


def _message(value: Any) -> tuple[Tensor, Tensor]:
    data = _encode(value)
    return _size(len(data)), data


def _encode(value: Any) -> Tensor:
    return torch.frombuffer(bytearray(pickle.dumps(value)), dtype=torch.uint8)


def _decode(data: Tensor) -> Any:
    return pickle.loads(data.numpy().data)
