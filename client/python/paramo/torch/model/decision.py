"""Decides how a worker begins, for every placement of the dense layers."""

from __future__ import annotations

import enum

from paramo.torch.model.store import Phase


class Progress(enum.Enum):
    """What the cluster has of the model."""

    NOTHING = enum.auto()
    UNTRAINED = enum.auto()
    TRAINED = enum.auto()


class Action(enum.Enum):
    START = enum.auto()  # from the program's values
    RESET = enum.auto()  # the same, after discarding the cluster's
    GIVE_WAY = enum.auto()  # a reset of untrained values that was not requested
    RESUME = enum.auto()  # from the cluster's values
    REJOIN = enum.auto()  # the same, while other workers train them
    REFUSE = enum.auto()

    @property
    def keeps(self) -> bool:
        """Whether the cluster's values stay."""
        return self in (Action.RESUME, Action.REJOIN)


def decide(
    existing: str | None,
    phase: Phase | None,
    progress: Progress,
    *,
    peers_train: bool = False,
) -> Action:
    """A restarted worker has the arguments of its first start, so
    `existing="reset"` never discards a run that is known to be unfinished.

    Args:
        phase: None if no run has recorded one. A run with dense layers on the
            servers records only RESET; its job tells whether it is unfinished.
    """
    if peers_train:
        return Action.REJOIN
    if phase is Phase.FINISHED:
        return Action.REFUSE
    if phase is Phase.RESET:
        return Action.RESET
    if phase is Phase.CONTINUED or (phase and progress is Progress.TRAINED):
        return Action.RESUME
    if existing == "reset":
        return Action.RESET
    if progress is Progress.NOTHING:
        return Action.START
    if progress is Progress.UNTRAINED and not (existing or phase):
        return Action.GIVE_WAY
    return Action.RESUME
