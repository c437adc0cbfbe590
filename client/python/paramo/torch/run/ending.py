"""Lists what a run saves and releases for each reason to end."""

from __future__ import annotations

import enum
from typing import NamedTuple

from paramo.errors import DeadlineExceeded, Unavailable
from paramo.torch.open_runs import Reason

OUTAGES = DeadlineExceeded, Unavailable


class Purpose(enum.Enum):
    """Names the cause of a save, for all saves except the periodic ones."""

    CHECKPOINT = enum.auto()
    PUBLISH = enum.auto()
    CLOSE = enum.auto()
    AUTOMATIC = enum.auto()  # for a stop, an exit or `attach`
    SNAPSHOT = enum.auto()  # the peers may not know of the snapshot


class Save(enum.Enum):
    """Says how the state after the last step is saved."""

    TOGETHER = enum.auto()  # as by `checkpoint`, which may wait for the peers
    ALONE = enum.auto()  # if the save needs no peer: see `Saver.save_alone`
    NOTHING = enum.auto()


class Release(enum.Enum):
    """Says what the worker gives up. Before it gives up anything, the leader
    of a group saves its dense layers of the last complete step."""

    NOTHING = enum.auto()
    PROCESS = enum.auto()  # the heartbeat and the handler for SIGTERM
    EVERYTHING = enum.auto()  # also the job, the group and the model's name


class Ending(NamedTuple):
    """Holds all that `Run.end` needs to know about a reason.

    Attributes:
        finishes: the worker waits for its last step, and marks the run as
            finished. If a stop has cut the loop short, ERROR applies instead.
        goes_back: the worker abandons the steps that are under way. After an
            error, the worker returns to the state of its last step.
    """

    save: Save
    purpose: Purpose = Purpose.CLOSE
    release: Release = Release.EVERYTHING
    finishes: bool = False
    goes_back: bool = False


# A STOP that ends the program is followed by an ERROR, with the exception that
# the program then gets.
ENDINGS = {
    Reason.FINISH: Ending(Save.TOGETHER, finishes=True),
    Reason.STOP: Ending(Save.TOGETHER, Purpose.AUTOMATIC, Release.NOTHING),
    Reason.ERROR: Ending(Save.ALONE, goes_back=True),
    Reason.OUTAGE: Ending(Save.NOTHING, goes_back=True),
    Reason.LEAVE: Ending(Save.NOTHING),
    Reason.DISCONNECT: Ending(
        Save.ALONE, Purpose.AUTOMATIC, Release.PROCESS, goes_back=True
    ),
}


def reason_of(error: BaseException | None) -> Reason:
    """Returns the reason for the end of a `with` block."""
    if error is None:
        return Reason.FINISH
    return Reason.OUTAGE if isinstance(error, OUTAGES) else Reason.ERROR
