"""Lists what a run does for each reason to end. run/save_plan.py decides what
its last save stores."""

from __future__ import annotations

import enum
from typing import NamedTuple

from paramo.errors import Cancelled, DeadlineExceeded, Unavailable
from paramo.torch.open_runs import Reason
from paramo.torch.run.save_facts import Purpose

OUTAGES = DeadlineExceeded, Unavailable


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
        ends_job: despite an error, the worker does not return to its job.
    """

    purpose: Purpose
    release: Release = Release.EVERYTHING
    finishes: bool = False
    goes_back: bool = False
    ends_job: bool = False


# A STOP that ends the program is followed by an ERROR, with the exception that
# the program then gets.
_ENDINGS = {
    Reason.FINISH: Ending(Purpose.CLOSE, finishes=True),
    Reason.STOP: Ending(Purpose.STOP, Release.NOTHING),
    Reason.ERROR: Ending(Purpose.EXIT, goes_back=True),
    Reason.RERUN: Ending(Purpose.EXIT, goes_back=True, ends_job=True),
    Reason.OUTAGE: Ending(Purpose.OUTAGE, goes_back=True),
    Reason.LEAVE: Ending(Purpose.LEAVE),
    Reason.DISCONNECT: Ending(Purpose.EXIT, Release.PROCESS, goes_back=True),
}


def ending_of(reason: Reason, error: BaseException | None) -> Ending:
    ending = _ENDINGS[reason]
    has_failed = isinstance(error, Exception) and not isinstance(
        error, Cancelled
    )
    if ending.purpose is Purpose.EXIT and has_failed:
        return ending._replace(purpose=Purpose.ERROR)
    return ending


def reason_of(error: BaseException | None) -> Reason:
    """Returns the reason for the end of a `with` block."""
    if error is None:
        return Reason.FINISH
    return Reason.OUTAGE if isinstance(error, OUTAGES) else Reason.ERROR
