"""The division of a run's data into lanes; see docs/formats/position.md."""

from __future__ import annotations

import collections
import dataclasses
import itertools
import json
import secrets
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

from paramo.errors import FailedPrecondition

FORMAT = 1
CLAIM_BITS = 48
WORKERS = -1  # the `part` that stands for dense layers on the workers


@dataclass
class Cover:
    """Some of the model already has a lane's examples below `upto`.

    Attributes:
        source: the worker that was interrupted.
        part: the number of an optimizer, or WORKERS.
        layout: how the tables were sharded then.
    """

    upto: int
    source: str
    part: int
    shards: list[int]
    layout: dict[str, Any]


@dataclass
class Lane:
    """A sequence of examples that one worker trains in order.

    Attributes:
        key: what its source needs to read it.
        slot: selects the rows in which steps record their progress.
        claim: marks that progress; each owner has another.
        offset: the whole model has the examples below it. Steps may have
            recorded more.
        state: an offset, and the loader's state there.
    """

    key: Any
    slot: int
    claim: int
    epoch: int
    owner: str | None = None
    offset: int = 0
    covers: list[Cover] = field(default_factory=list)
    state: list[Any] | None = None

    def advance(self, offset: int) -> None:
        self.offset = max(self.offset, offset)
        self.covers = [x for x in self.covers if x.upto > self.offset]

    def give(self, owner: str | None) -> None:
        """Call it only when `offset` and `covers` hold all the progress."""
        self.claim = secrets.randbits(CLAIM_BITS)
        self.owner = owner


@dataclass
class Ledger:
    """Attributes:
    data: describes the source, whose lanes these are.
    epoch: the first one that is not complete.
    cursor: a data set's order is in lanes, or trained, up to here.
    floor: the end of the last lane that was completed.
    layout: how the tables are sharded, if steps record progress in one.
    job: the last one in which `job.shards()` began anew.
    """

    data: dict[str, Any] = field(default_factory=dict)
    epoch: int = 0
    cursor: int = 0
    floor: int = 0
    lanes: list[Lane] = field(default_factory=list)
    layout: dict[str, Any] = field(default_factory=dict)
    job: str = ""

    @staticmethod
    def decode(text: str | bytes | None) -> Ledger:
        """Raises FailedPrecondition for a later format."""
        if not text:
            return Ledger()
        fields = json.loads(text)
        if fields.pop("format") > FORMAT:
            raise FailedPrecondition(
                "a later release of Paramo wrote the data position",
                action="read the data position",
                hint="upgrade this worker",
            )
        ledger = Ledger(**fields)
        ledger.lanes = [Lane(**lane) for lane in fields["lanes"]]
        for lane, stored in zip(ledger.lanes, fields["lanes"], strict=True):
            lane.covers = [Cover(**cover) for cover in stored["covers"]]
        return ledger

    @property
    def kind(self) -> str:
        """Names the kind of source. It is "" before the first batch."""
        return str(self.data.get("kind", ""))

    def encode(self) -> str:
        return json.dumps({"format": FORMAT, **dataclasses.asdict(self)})

    def has_begun(self) -> bool:
        """Whether `epoch` has progress, which must be in the lanes."""
        return self.cursor > 0 or any(
            x.offset or x.covers or x.epoch > self.epoch for x in self.lanes
        )

    def add(self, key: Any, owner: str | None) -> Lane:
        taken = {lane.slot for lane in self.lanes}
        slot = next(x for x in itertools.count() if x not in taken)
        self.lanes.append(lane := Lane(key, slot, 0, self.epoch))
        lane.give(owner)
        return lane

    def released(self) -> Ledger:
        """Removes the owners, whose progress must be in the lanes."""
        for lane in self.lanes:
            lane.owner = None
            lane.claim = 0
        self.layout = {}
        return self

    def renewed(self) -> Ledger:
        """Returns that of a new run, which keeps only a stream's offsets."""
        if self.data.get("kind") != "stream":
            return Ledger()
        self.epoch = self.cursor = 0
        for lane in self.lanes:
            lane.epoch = 0
        return self.released()

    def clear(self, epoch: int) -> None:
        self.epoch = epoch
        self.cursor = 0
        self.floor = 0
        self.lanes = []


class Roster(NamedTuple):
    """The live workers, by the names under which they own lanes.

    Attributes:
        members: in the order of their ranks.
        size: the `workers=` of the run.
        rank: this worker's, as its launcher knows it if possible.
        in_lockstep: they take batches at the same rate.
    """

    me: str
    members: tuple[str, ...]
    size: int
    rank: int
    in_lockstep: bool

    def loads(self, lanes: Iterable[Lane]) -> dict[str, int]:
        counts = collections.Counter(lane.owner for lane in lanes)
        return {member: counts[member] for member in self.members}


class Keeper(Protocol):
    """Stores the ledger, and the progress that steps have recorded."""

    def roster(self) -> Roster: ...

    def is_gone(self, owner: str) -> bool:
        """Whether the steps of `owner` can no longer change."""

    def read(self) -> Ledger: ...

    def commit(self, ledger: Ledger) -> bool:
        """Fails if the ledger has changed since the last `read`."""

    def fold(self, ledger: Ledger, lanes: Sequence[Lane]) -> None:
        """Moves the recorded progress into the lanes' offsets and covers.

        It also sets the states that their owners have stored.
        """

    def fold_steps(self, ledger: Ledger, lanes: Sequence[Lane]) -> None:
        """As `fold`, but without the batches whose step is still to come."""
        self.fold(ledger, lanes)

    def store_state(self, lane: Lane, state: list[Any]) -> bool:
        """Stores a loader's state without a commit. Returns whether it has."""

    def share_ends(
        self, ledger: Ledger, own: dict[int, int], epoch: int
    ) -> dict[int, int]:
        """Posts this worker's `Source.ends`, and returns those of the peers.

        One commit can then end the lanes of all workers. Otherwise N workers
        that finish together would make N commits, in up to N * N / 2 attempts.
        """

    def has_news(self) -> bool:
        """Whether the ledger is known to have changed, without a request."""
        return False

    def note_close(self) -> None:
        """Tells the peers that this worker closes the run."""
        return None

    def has_closed_peer(self) -> bool:
        """Whether a worker has closed the run, and so will not be replaced."""

    def settle(self) -> None:
        """Waits until this worker's steps are applied."""
        return None

    def fence(self, owner: str) -> None:
        """Refuses the steps of `owner` that are still under way."""
        return None
