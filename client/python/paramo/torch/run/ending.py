"""Lists what a run saves and releases for each reason to end."""

from __future__ import annotations

import enum
from typing import NamedTuple

from paramo.errors import DeadlineExceeded, Unavailable
from paramo.torch.open_runs import Reason

OUTAGES = DeadlineExceeded, Unavailable


class Purpose(enum.Enum):
    """Says why a save is made that is not a periodic one."""

    CHECKPOINT = enum.auto()
    PUBLISH = enum.auto()
    CLOSE = enum.auto()
    SNAPSHOT = enum.auto()  # which only this worker may be taking


class Save(enum.Enum):
    """Says how the state after the last step is saved."""

    TOGETHER = enum.auto()  # as by `checkpoint`, which may wait for the peers
    ALONE = enum.auto()  # only if that needs no peer: see `Saver.save_alone`
    NOTHING = enum.auto()


class Release(enum.Enum):
    """Says what the worker gives up. Before it gives up anything, the leader
    of a group saves its dense layers of the last complete step."""

    NOTHING = enum.auto()
    PROCESS = enum.auto()  # the heartbeat and the handler for SIGTERM
    EVERYTHING = enum.auto()  # also the job, the group and the model's name


class Ending(NamedTuple):
    save: Save
    purpose: Purpose
    release: Release


# Only FINISH marks the run as finished. A STOP that ends the program is
# followed by an ERROR, with the exception that the program then gets.
ENDINGS = {
    Reason.FINISH: Ending(Save.TOGETHER, Purpose.CLOSE, Release.EVERYTHING),
    Reason.STOP: Ending(Save.TOGETHER, Purpose.CHECKPOINT, Release.NOTHING),
    Reason.ERROR: Ending(Save.ALONE, Purpose.CLOSE, Release.EVERYTHING),
    Reason.OUTAGE: Ending(Save.NOTHING, Purpose.CLOSE, Release.EVERYTHING),
    Reason.LEAVE: Ending(Save.NOTHING, Purpose.CLOSE, Release.EVERYTHING),
    Reason.DISCONNECT: Ending(Save.ALONE, Purpose.CHECKPOINT, Release.PROCESS),
}


def reason_of(error: BaseException | None) -> Reason:
    """Returns the reason for the end of a `with` block."""
    if error is None:
        return Reason.FINISH
    return Reason.OUTAGE if isinstance(error, OUTAGES) else Reason.ERROR
