"""Carries Paramo's own messages between the ranks of a process group.

The program's groups are not used for them. Another thread may be using such a
group, as `async_save` does, and NCCL refuses CPU tensors and ends a rank that
waits for long.
"""

from __future__ import annotations

import datetime
import pickle
import secrets
import weakref
from collections.abc import Sequence
from typing import Any, TypeVar

import torch
from torch import Tensor, distributed

from paramo.errors import Unavailable
from paramo.torch import private

T = TypeVar("T")
Members = tuple[int, ...]  # global ranks, in ascending order

DEFAULT_TIMEOUT = 1800.0  # seconds, as for `distribute`
_TIMEOUT_MAX = 1e9  # seconds; Gloo's clock would overflow

# The groups end with the default process group, whose store has connected them.
_groups = weakref.WeakKeyDictionary[
    Any, dict[tuple[Members, float], "CpuGroup"]
]()


class CpuGroup:
    """Gloo connections that `torch.distributed` does not list.

    `new_group` would renumber the program's later groups. With `device_id=`, it
    would also make the ranks outside a group wait in a split of NCCL.

    All members make the same calls, except for `send` and `receive`. Ranks are
    global ones. As in PyTorch, a dead or late peer causes a RuntimeError.

    Attributes:
        calls: the collectives that this rank has begun.
    """

    def __init__(self, members: Members, timeout: float) -> None:
        self._members, self.calls = members, 0
        self._index = members.index(distributed.get_rank())
        self._work: Any = None
        store, key = private.default_store(), f"paramo/{hash(members):x}"
        limit = datetime.timedelta(seconds=timeout)
        # A launcher's store may still have the addresses of an earlier attempt.
        if not self._index:
            store.set(key, secrets.token_hex(8))
        store.wait([key], limit)
        c10d: Any = distributed
        own = c10d.PrefixStore(f"{key}/{store.get(key).decode()}", store)
        self._gloo = c10d.ProcessGroupGloo(
            own, self._index, len(members), limit
        )
        self.barrier()
        if not self._index:
            store.delete_key(key)
        self.barrier()

    @staticmethod
    def of(
        members: Members | None = None, timeout: float = DEFAULT_TIMEOUT
    ) -> CpuGroup:
        """Returns the group of these ranks, or of all. The first call connects
        them, so all members must make it.

        Args:
            timeout: seconds to wait for a peer. A longer timeout of the default
                process group takes its place.

        Raises:
            Unavailable: the ranks cannot connect.
        """
        members = members or tuple(range(distributed.get_world_size()))
        timeout = min(max(timeout, private.default_timeout()), _TIMEOUT_MAX)
        known = _groups.setdefault(distributed.group.WORLD, {})
        if (members, timeout) not in known:
            try:
                known[members, timeout] = CpuGroup(members, timeout)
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
        self.calls += 1
        tensor = torch.tensor(values, dtype=torch.float64, device="cpu")
        kind = distributed.ReduceOp.SUM if is_sum else distributed.ReduceOp.MAX
        self._finish(self._gloo.allreduce([tensor], kind))
        return list(tensor.tolist())

    def gather(self, value: T) -> list[T]:
        """Returns the values of all members. Tensors must be on the CPU."""
        data, sizes = _encode(value), [0] * len(self._members)
        sizes[self._index] = len(data)
        sizes = list(map(int, self.reduce(sizes)))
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

    def _finish(self, work: Any) -> None:
        """Keeps the work, because a thread of Gloo that frees its tensors while
        Python exits aborts the process."""
        self._work = work
        work.wait()


def count_calls(world: Any) -> int:
    """Counts the collectives of all ranks that this one has begun beside the
    default process group `world`. Threads: any."""
    known = list(_groups.get(world, {}).items())
    return sum(x.calls for (ranks, _), x in known if len(ranks) == world.size())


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
