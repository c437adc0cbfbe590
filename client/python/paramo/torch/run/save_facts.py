"""Defines the facts from which `save_plan.decide_save` plans a save."""

from __future__ import annotations

import enum
from typing import NamedTuple

from paramo.errors import FailedPrecondition
from paramo.torch.run.facts import Kind


class Purpose(enum.Enum):
    """Names the cause of a save, for all saves except the periodic ones."""

    CHECKPOINT = enum.auto()
    PUBLISH = enum.auto()
    CLOSE = enum.auto()
    SNAPSHOT = enum.auto()  # the peers may not know of the snapshot
    READER = enum.auto()  # `attach` or another run of this thread will read it
    STOP = enum.auto()  # the workers have agreed on a step
    EXIT = enum.auto()  # an exit, Ctrl-C, or the same run begins again
    ERROR = enum.auto()  # any other exception
    OUTAGE = enum.auto()  # an exception that shows an unreachable cluster
    LEAVE = enum.auto()  # the program wants no save, or has made the last one


class Change(float, enum.Enum):
    """Of several workers that save, the one with the highest value counts.

    Workers of different releases compare these values.
    """

    NONE = 1.0
    USUAL = 1.5  # a write that the loop has also made after earlier steps
    WRITE = 2.0
    LOAD = 3.0


class Changes(NamedTuple):
    """Describes the loads and writes since the last step that can be stored.

    Attributes:
        differ: the module lacks the dense layers that an automatic save takes.
            The program may have undone a change, or the servers may have it.
        written: the tensors that are known to have been written.
        has_rows: a load or a write has included tables, which take it at once.
        is_lost: no copy of the last step's dense layers is left.
        non_finite: a changed parameter that the servers would refuse.
    """

    kind: Change = Change.NONE
    differ: bool = False
    written: tuple[str, ...] = ()
    has_rows: bool = False
    is_lost: bool = False
    non_finite: str = ""


class LeftOut(NamedTuple):
    """Describes the part of the module that the stored model cannot hold.

    Attributes:
        names: of the tensors for which a save has the trained values instead,
            or nothing.
        lost: those of them whose trained values were overwritten in place,
            and of which the worker has no copy.
    """

    names: tuple[str, ...] = ()
    lost: tuple[str, ...] = ()


class Obstacle(enum.Enum):
    """Says why the dense layers cannot be stored."""

    REPLACED = enum.auto()  # the model was renamed, restored or deleted
    NO_GROUP = enum.auto()  # the ranks of dense="external" cannot meet
    TOO_LARGE = enum.auto()  # for a `close` of dense="external"


class Peers(enum.Enum):
    """Says how this worker's weights relate to those that its peers store."""

    AGREE = enum.auto()
    OVERTAKEN = enum.auto()  # a peer has trained or written since
    OUTVOTED = enum.auto()  # the different weights of a peer count
    PREVAILED = enum.auto()  # this worker's replace those of a peer
    TRAINED_ON = enum.auto()  # from the changes with which a peer has closed


class Outcome(NamedTuple):
    """Holds what a worker learns from its peers during a save.

    Attributes:
        rank: of the worker whose weights were stored.
        change: of the peer that `peers` refers to.
        is_chosen: it was this worker's turn to write a due save.
    """

    peers: Peers = Peers.AGREE
    rank: int = 0
    change: float = Change.NONE
    is_chosen: bool = False


class SaveFacts(NamedTuple):
    """Holds all inputs of a plan, in the order in which a save learns them.

    Attributes:
        has_stepped: this optimizer has taken a step in this process.
        has_trained: any of the model's optimizers has.
        is_periodic: the run has `checkpoint_steps`.
        is_open: the run has not ended.
        refusal: the state that the workers hold is not finite.
        has_loaded: a rank of dense="external" has loaded weights.
    """

    name: str
    kind: Kind
    purpose: Purpose
    steps: int = 0
    has_tables: bool = False
    has_stepped: bool = True
    has_trained: bool = True
    is_periodic: bool = True
    is_open: bool = True
    is_connected: bool = True
    is_leader: bool = True
    has_peers: bool = False
    left_out: LeftOut = LeftOut()
    changes: Changes = Changes()
    refusal: FailedPrecondition | None = None
    obstacle: Obstacle | None = None
    has_loaded: bool = True
    outcome: Outcome = Outcome()
