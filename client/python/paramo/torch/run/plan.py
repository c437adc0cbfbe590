"""Decides how a worker begins, from `existing=` and the stored model."""

from __future__ import annotations

import enum
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from paramo.torch.model.store import Phase
from paramo.torch.table.spec import Winner


class Action(enum.Enum):
    START = enum.auto()  # from the program's values
    RESET = enum.auto()  # the same, after discarding the cluster's
    GIVE_WAY = enum.auto()  # the same at the first step, if none has trained
    RESUME = enum.auto()  # from the cluster's values
    REJOIN = enum.auto()  # the same, while other workers train them


class Occasion(enum.Enum):
    UNKNOWN = enum.auto()  # the run has no label
    RELAUNCH = enum.auto()  # the same, but its launcher has restarted it
    NEW = enum.auto()  # no worker has taken a step with its label
    RESTART = enum.auto()


class Survey(NamedTuple):
    """What a placement has found in the cluster.

    Attributes:
        is_trained: may read the whole model, so it is called only if needed.
        phase: None if no run has recorded one.
        peers_train: this worker joins peers that are past their start.
        unfinished: tells the user which run is unfinished, and how to end it.
        resets_untrained: the workers can discard an untrained model together.
        is_unrecorded: release 0.2.0 has left trained values, but no manifest.
    """

    is_stored: bool
    is_trained: Callable[[], bool] = lambda: True
    phase: Phase | None = None
    peers_train: bool = False
    unfinished: str = ""
    resets_untrained: bool = False
    is_unrecorded: Callable[[], bool] = lambda: False


@dataclass(frozen=True)
class StartPlan:
    """Attributes:
    is_requested: the program has passed `existing=`.
    adapts: parts of the model or the data that no longer fit start anew.
    is_strict: the cluster must have all of the program's parameters.
    spares_run: a requested reset resumes, because the run is unfinished.
    """

    action: Action
    survey: Survey
    occasion: Occasion
    is_requested: bool
    adapts: bool
    is_strict: bool
    spares_run: bool

    @staticmethod
    def of(
        existing: str | None, survey: Survey, occasion: Occasion
    ) -> StartPlan:
        action = _decide(existing, survey, occasion)
        is_restart = occasion is Occasion.RESTART
        if occasion is Occasion.RELAUNCH:
            survey = survey._replace(unfinished="the launcher has restarted it")
        spares = existing == "reset" and action is not Action.RESET
        return StartPlan(
            action,
            survey,
            occasion,
            is_requested=bool(existing) or is_restart,
            adapts=existing == "adapt",
            is_strict=existing == "resume",
            spares_run=spares and bool(survey.unfinished) and not is_restart,
        )

    @property
    def renews(self) -> bool:
        """Whether the position, schedule and options come from the script."""
        return (
            self.occasion is Occasion.NEW and self.action is not Action.REJOIN
        )

    @property
    def keeps(self) -> bool:
        """Whether the cluster's values stay."""
        return self.action in (Action.RESUME, Action.REJOIN)

    @property
    def winner(self) -> Winner | None:
        """The default for the tables. None resumes them with a warning."""
        if self.action is Action.RESET:
            return Winner.LOCAL
        is_meant = self.is_requested or self.survey.phase is Phase.CONTINUED
        return Winner.CLUSTER if is_meant else None


def _decide(existing: str | None, survey: Survey, occasion: Occasion) -> Action:
    """A restarted worker has the arguments of its first start, so a reset never
    discards a run that is known to be unfinished."""
    phase = survey.phase
    if survey.peers_train:
        return Action.REJOIN
    is_new = occasion is Occasion.NEW
    if phase is Phase.RESET or (is_new and existing == "reset"):
        return Action.RESET
    if survey.is_stored and occasion in (Occasion.RESTART, Occasion.RELAUNCH):
        return Action.RESUME
    if phase is Phase.CONTINUED or (phase and survey.is_trained()):
        return Action.RESUME
    if existing == "reset":
        return Action.RESET
    if not survey.is_stored:
        return Action.START
    if existing or phase or survey.is_trained():
        return Action.RESUME
    resets = survey.resets_untrained or is_new
    return Action.RESET if resets else Action.GIVE_WAY
