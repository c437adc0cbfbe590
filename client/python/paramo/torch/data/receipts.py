"""The table in which each shard records how far it has each lane."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, NamedTuple

import numpy as np
from numpy.typing import NDArray

from paramo import _core
from paramo.cluster import Cluster
from paramo.internal import Link
from paramo.rules import Rule
from paramo.table import Table
from paramo.torch.data.ledger import Lane
from paramo.torch.names import table_name

Keys = NDArray[np.uint64]

# A float holds an integer of 24 bits: two for the tag, and three for the value.
_SHIFTS = np.array([0, 24, 0, 24, 48], np.uint64)
WIDTH = len(_SHIFTS)  # of a row
STEPS_KEY = 2**24 - 1  # of the row that has the model's step
_FENCE = 255
_STEPS = 251  # parts that no optimizer has


@dataclass(frozen=True)
class _Latest(Rule):
    name: ClassVar[str] = "latest"


class Mark(NamedTuple):
    """A step has a lane's examples up to `offset`."""

    slot: int
    claim: int
    offset: int


def table_of(model: str) -> str:
    return table_name(f"{model}.position")


def shards_of(table: int, keys: Keys, shards: int) -> NDArray[np.uint32]:
    """Returns the shard [n] of keys [n] in the table that has this id."""
    return np.frombuffer(_core.shards_of_keys(table, keys, shards), np.uint32)


def first_key(slot: int, part: int) -> int:
    """Returns the start of the 2**24 keys of a slot and part."""
    return ((slot << 8 | part) + 1) << 24


@functools.lru_cache(maxsize=16384)
def _keys(table: int, shards: int, slot: int, part: int) -> Keys:
    """Returns the first key on each shard, of the range of a slot and part."""
    first = first_key(slot, part)
    count = 8 * shards
    while True:
        keys = np.arange(first, first + count, dtype=np.uint64)
        found, at = np.unique(shards_of(table, keys, shards), return_index=True)
        if len(found) == shards:
            return keys[at]
        count *= 2


def keys_on_all_shards(table: Table, shards: int) -> Keys:
    return _keys(table._core.info["id"], shards, 0, _FENCE)


class Receipts:
    """A row is a tag and a value, and is replaced with the step that has it.

    Attributes:
        id: of the table.
    """

    def __init__(self, cluster: Cluster, model: str) -> None:
        self._link = Link(cluster)
        self._table = self._link.create_table(
            table_of(model), WIDTH, rule=_Latest(), seed=1
        )
        self.id: int = self._table._core.info["id"]
        self._shards = cluster.shards

    def part(
        self,
        marks: Iterable[Mark],
        part: int,
        notes: dict[int, tuple[int, int]],
    ) -> list[Any]:
        """Returns the share of a push that records `marks` on every shard.

        Args:
            notes: further rows, by keys below 2**24. Every shard also gets the
                value of `STEPS_KEY`.
        """
        keys = [np.array(list(notes), np.uint64)]
        rows = [pack(*note) for note in notes.values()]
        if STEPS_KEY in notes:
            keys.append(self._step_keys())
            row = pack(self._step_tag(), notes[STEPS_KEY][1])
            rows.append(row.repeat(self._shards, 0))
        for mark in marks:
            keys.append(_keys(self.id, self._shards, mark.slot, part))
            rows.append(pack(mark.claim, mark.offset).repeat(self._shards, 0))
        if not rows:
            return []
        return [(self._table._core, np.concatenate(keys), np.concatenate(rows))]

    def offsets(
        self, lanes: Sequence[Lane], layout: dict[str, Any]
    ) -> NDArray[np.int64]:
        """Returns [lanes, parts, shards], as the tables were sharded then."""
        shape = len(lanes), layout["parts"], layout["shards"]
        keys = [
            _keys(layout["receipts"], layout["shards"], lane.slot, part)
            for lane in lanes
            for part in range(layout["parts"])
        ]
        tags, values = self.read(np.concatenate(keys), in_job=False)
        claims, known = np.array([(x.claim, x.offset) for x in lanes]).T
        is_current = tags.reshape(shape) == claims[:, None, None]
        found: NDArray[np.int64] = np.maximum(
            values.reshape(shape) * is_current, known[:, None, None]
        )
        return found

    def read(
        self, keys: Keys, in_job: bool
    ) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
        """Returns tags and values; `in_job` waits as the policy demands."""
        rows = self.pull(keys, in_job)
        digits = (rows.astype(np.uint64) << _SHIFTS).astype(np.int64)
        return digits[:, :2].sum(1), digits[:, 2:].sum(1)

    def pull(self, keys: Keys, in_job: bool) -> NDArray[np.float32]:
        part, rows = self._table._pull_part(keys, None)
        if in_job:
            self._link.pull([part])
        else:
            self._link.native.pull([part])
        return np.asarray(rows)

    def push(self, keys: Keys, rows: NDArray[np.float32]) -> None:
        """Replaces rows [n, WIDTH], outside the job's steps."""
        self._link.native.push([(self._table._core, keys, rows)])

    def steps(self) -> tuple[int, int]:
        """Returns the model's step, and how many steps some shards lack."""
        keys = np.append(self._step_keys(), np.uint64(STEPS_KEY))
        tags, steps = self.read(keys, in_job=True)  # BSP then gives one round
        if (tags[:-1] != self._step_tag()).any():  # a copy, or a first step
            return int(steps[-1]), 0
        return int(steps.max()), int(np.ptp(steps[:-1]))

    def set_steps(self, steps: int) -> None:
        """Replaces the model's step, while no worker pushes."""
        self._link.native.push(self.part([], 0, {STEPS_KEY: (0, steps)}))

    def await_rounds(self) -> None:
        """Returns when every shard has applied this worker's steps."""
        self.read(self._unused_keys(), in_job=True)

    def fence(self, session: int) -> None:
        keys = self._unused_keys().tolist()
        _core.fence_session(self._link.native, session, self._table._core, keys)

    def own_session(self) -> int:
        """Returns the session of steps outside a job, which a write opens."""
        if not _core.own_session(self._link.native):
            self._table.delete(self._unused_keys()[:1])
        return _core.own_session(self._link.native)

    def _step_keys(self) -> Keys:
        return _keys(self.id, self._shards, 0, _STEPS)

    def _step_tag(self) -> int:
        return self.id << 16 | self._shards

    def _unused_keys(self) -> Keys:
        return keys_on_all_shards(self._table, self._shards)


def has_receipts(cluster: Cluster, model: str) -> bool:
    return any(table["name"] == table_of(model) for table in cluster.tables())


def recorded_steps(cluster: Cluster, model: str) -> tuple[int, int]:
    """As `Receipts.steps`, or zeros. A save may lack these steps."""
    if not has_receipts(cluster, model):
        return 0, 0
    return Receipts(cluster, model).steps()


def pack(tag: int, value: int) -> NDArray[np.float32]:
    numbers = np.array([[tag, tag, value, value, value]], np.uint64)
    return ((numbers >> _SHIFTS) & np.uint64(2**24 - 1)).astype(np.float32)
