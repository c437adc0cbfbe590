"""Decides what a start does with the stored model, by one table.

`choose` is pure. docs/train/resuming.md has the table in the user's terms, and
run/plan.py derives the sources of the run's state from its result.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import NamedTuple

from paramo.errors import FailedPrecondition
from paramo.torch.model.store import Phase
from paramo.torch.run.facts import Facts, Occasion

_RESTARTS = Occasion.RESTART, Occasion.RELAUNCH, Occasion.CONTINUED


class Action(enum.Enum):
    START = enum.auto()  # from the program's values
    RESET = enum.auto()  # the same, after discarding the cluster's
    GIVE_WAY = enum.auto()  # the same at the first step, if none has trained
    RESUME = enum.auto()  # from the cluster's values
    REJOIN = enum.auto()  # the same, while other workers train them
    EXIT = enum.auto()  # the run has finished
    REFUSE = enum.auto()  # the program must say what it means


class Refusal(NamedTuple):
    """Holds the texts of an error, with the fields of `Facts` in braces."""

    problem: str
    remedy: str

    def error(self, facts: Facts) -> FailedPrecondition:
        fields = facts._asdict()
        fields["new"] = f", and run {facts.label!r} is new" * bool(facts.label)
        return FailedPrecondition(
            self.problem.format(**fields),
            action=f"start a run of {facts.name}",
            hint=self.remedy.format(**fields),
        )


TRAINED = Refusal(
    "the cluster already has a trained model {name!r}{new}",
    'pass existing="resume" to train it further, or existing="reset" to '
    "discard it and start from the module's values. To keep both models, pass "
    "another name=",
)
_REPLACED = Refusal(
    "run {label!r} did not finish, and run {last_run!r} has since changed "
    "model {name!r}",
    "that run cannot continue. To train all its data again, pass another run=, "
    "and abandon=True if run {last_run!r} is unfinished too",
)
_UNFINISHED = Refusal(
    "run {last_run!r} of model {name!r} did not finish, and could not continue "
    "after run {label!r}",
    "first repeat that run's command, or pass abandon=True to leave the rest "
    "of its data untrained; if its dense layers were on killed workers, also "
    "load a checkpoint or pass keep_tables=True. To evaluate, call "
    "paramo.torch.attach",
)
_KILLED = Refusal(
    "the last run of {name!r} is unfinished, and without a label "
    'existing="reset" cannot tell a new run from its restart',
    "to start anew, pass run= with a new label, or {survey.how_to_end}. To "
    'continue, pass existing="resume"',
)


class _Start:
    """Names the conditions of the table.

    Attributes:
        is_restart: the label, the launcher or `continue_run` says so.
        is_unclear: the model has trained, and the start belongs to no run that
            trains it.
    """

    def __init__(self, facts: Facts) -> None:
        survey = facts.survey
        self.facts = facts
        self.occasion = facts.occasion
        self.phase = survey.phase
        self.is_stored = survey.is_stored
        self.is_under_way = survey.is_under_way
        self.is_new = facts.occasion is Occasion.NEW
        self.is_restart = facts.occasion in _RESTARTS
        self.is_restart |= self.phase is Phase.CONTINUED and not self.is_new
        self.existing = existing_of(facts)
        self.resets = self.existing == "reset"
        self.resumes = self.existing in ("resume", "adapt")
        self.is_trained = survey.is_stored and facts.is_trained
        self.is_trained |= survey.is_unrecorded
        is_member = self.is_restart or facts.has_peers
        self.is_unclear = self.is_trained and not is_member

    def ends_last_run(self) -> bool:
        facts = self.facts
        is_asked = self.resets or facts.abandons or not self.existing
        return self.is_new and facts.is_last_open and not is_asked

    def may_rejoin(self) -> bool:
        is_meant = self.is_new or self.resumes or not self.is_unclear
        return self.is_under_way and is_meant

    def must_reset(self) -> bool:
        is_asked = self.phase is Phase.RESET or (self.is_new and self.resets)
        return is_asked and not self.is_under_way

    def joins_group(self) -> bool:
        return bool(self.is_trained and self.phase and self.facts.has_peers)

    def may_be_killed(self) -> bool:
        is_group = bool(self.phase) and not self.facts.is_rerun
        return self.is_under_way or (self.is_trained and is_group)

    def keeps_stored(self) -> bool:
        return bool(self.resumes or self.phase or self.is_trained)

    def can_discard(self) -> bool:
        return self.is_new or self.facts.survey.resets_untrained


# The first row that holds decides. A restarted worker has the arguments of its
# first start, so a restart continues whatever `existing=` says.
_TABLE: tuple[tuple[Callable[[_Start], bool], Action | Refusal], ...] = (
    (lambda x: x.occasion is Occasion.FINISHED, Action.EXIT),
    (lambda x: x.occasion is Occasion.REPLACED, _REPLACED),
    (lambda x: x.ends_last_run(), _UNFINISHED),
    (lambda x: x.may_rejoin(), Action.REJOIN),
    (lambda x: x.must_reset(), Action.RESET),
    (lambda x: x.is_stored and x.is_restart, Action.RESUME),
    (lambda x: x.joins_group(), Action.RESUME),
    (lambda x: x.is_unclear and not x.existing, TRAINED),
    (lambda x: x.resets and x.may_be_killed(), _KILLED),
    (lambda x: x.resets, Action.RESET),
    (lambda x: not x.is_stored, Action.START),
    (lambda x: x.keeps_stored(), Action.RESUME),
    (lambda x: x.can_discard(), Action.RESET),
    (lambda x: True, Action.GIVE_WAY),
)


def choose(facts: Facts) -> Action | Refusal:
    """Returns the outcome for the stored state, the label, `existing=` and the
    launcher's mark, which `Facts.occasion` sums up."""
    start = _Start(facts)
    return next(outcome for holds, outcome in _TABLE if holds(start))


def existing_of(facts: Facts) -> str | None:
    """A start with this label that took no step may have loaded weights."""
    is_retry = facts.is_listed and facts.occasion is Occasion.NEW
    return facts.existing or ("resume" if is_retry else None)


def is_restart(facts: Facts) -> bool:
    return facts.occasion in _RESTARTS
