"""Decides what a save or the end of a run stores, and what the run then says.

`decide_save` is pure, and run/saver.py carries out its plan.
docs/reference/run_details.md has the same rules as a table.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass, replace

from paramo.errors import FailedPrecondition
from paramo.torch.run import save_messages as texts
from paramo.torch.run.facts import Kind
from paramo.torch.run.save_facts import (
    Change,
    Obstacle,
    Peers,
    Purpose,
    SaveFacts,
)

MID_RUN_REQUESTS = Purpose.CHECKPOINT, Purpose.PUBLISH
REQUESTS = *MID_RUN_REQUESTS, Purpose.CLOSE
# No peer takes part in these saves, and they must not raise a new error.
DEPARTURES = Purpose.EXIT, Purpose.ERROR, Purpose.OUTAGE, Purpose.LEAVE
_GROUPS = Kind.HYBRID, Kind.REPLICATE
NO_LAYERS = 0.5  # a priority below each `Change`


class Content(enum.Enum):
    NOTHING = enum.auto()
    LAST_STEP = enum.auto()  # without the loads and writes since that step
    MODULE = enum.auto()  # as it is, except for what is left out


@dataclass(frozen=True)
class SavePlan:
    """Holds the decision for `facts`.

    Attributes:
        uploads: the servers first get the changed dense parameters.
        error: the call raises this error, and stores nothing. A worker that
            abstains first attends the save.
        abstains: the worker attends the save, so that a peer can make it.
    """

    facts: SaveFacts
    content: Content
    uploads: bool = False
    warnings: tuple[str, ...] = ()
    notice: str = ""
    error: FailedPrecondition | None = None
    abstains: bool = False

    @property
    def stores(self) -> bool:
        return self.content is not Content.NOTHING

    @property
    def takes_part(self) -> bool:
        """Whether the placement is called. A group's member attends a save even
        if it has nothing to store, because its peers wait for it."""
        is_group = self.facts.kind in _GROUPS
        is_awaited = self.abstains or (is_group and _is_due(self.facts))
        return self.stores or is_awaited

    @property
    def priority(self) -> float:
        """Ranks this worker's dense layers among those of its peers."""
        return NO_LAYERS if self.abstains else self.facts.changes.kind

    def warning(self, text: str) -> SavePlan:
        return replace(self, warnings=(*self.warnings, text))


def decide_save(facts: SaveFacts) -> SavePlan:
    """Returns the plan. Further facts never make it store more."""
    if not _is_due(facts):
        plan = _without_save(facts)
    elif facts.purpose not in REQUESTS:
        plan = _automatic(facts)
    elif facts.kind is Kind.SERVERS:
        plan = _requested_on_servers(facts)
    else:
        plan = SavePlan(facts, Content.MODULE)
    if plan.stores and facts.refusal:
        plan = _with_refusal(plan, facts.refusal)
    if plan.stores and facts.obstacle:
        plan = _with_obstacle(plan, facts.obstacle)
    if plan.stores and facts.left_out.names:
        plan = _with_left_out(plan)
    if plan.stores and facts.purpose in REQUESTS:
        plan = _with_peers(plan)
    return _with_ending(plan)


def _is_due(facts: SaveFacts) -> bool:
    """Outside a group, a process that has only predicted writes nothing."""
    purpose = facts.purpose
    if purpose in MID_RUN_REQUESTS:
        return True
    if facts.kind in _GROUPS:  # a reader cannot call the peers
        return purpose is not Purpose.READER
    if facts.kind is Kind.EXTERNAL:  # all ranks must take part
        is_changed = facts.has_stepped or facts.has_loaded
        return (
            is_changed if purpose is Purpose.CLOSE else purpose is Purpose.STOP
        )
    if purpose in (Purpose.OUTAGE, Purpose.LEAVE) or not facts.is_connected:
        return False
    has_changes = facts.has_trained and facts.changes.kind > Change.NONE
    return facts.has_stepped or (purpose is Purpose.CLOSE and has_changes)


def _without_save(facts: SaveFacts) -> SavePlan:
    changes = facts.changes
    is_close = facts.purpose is Purpose.CLOSE and facts.is_connected
    names = changes.written * changes.differ + facts.left_out.names
    notice = texts.untrained(names) if is_close and names else ""
    return SavePlan(facts, Content.NOTHING, notice=notice)


def _automatic(facts: SaveFacts) -> SavePlan:
    """Stores the last step, because a change may be a temporary average."""
    changes = facts.changes
    if facts.kind is Kind.EXTERNAL:  # a stop comes directly after a step
        return SavePlan(facts, Content.MODULE)
    if facts.kind is Kind.SERVERS:
        is_last = facts.purpose in (Purpose.STOP, Purpose.EXIT)
        if is_last and changes.kind is Change.USUAL and not facts.has_peers:
            return _uploading(facts)
        content = Content.LAST_STEP if changes.differ else Content.MODULE
        return SavePlan(facts, content)
    if changes.has_rows:  # the dense layers must fit the tables
        return SavePlan(facts, Content.MODULE)
    if not (changes.differ and changes.is_lost):
        return SavePlan(facts, Content.LAST_STEP)
    plan = SavePlan(facts, Content.NOTHING)
    if facts.outcome.is_chosen:
        return plan.warning(texts.step_overwritten(facts.steps))
    return plan


def _requested_on_servers(facts: SaveFacts) -> SavePlan:
    changes = facts.changes
    purpose = facts.purpose
    if changes.kind is Change.NONE:  # a version also needs the tables
        uploads = purpose is Purpose.PUBLISH and not facts.has_peers
        return SavePlan(facts, Content.MODULE, uploads)
    if not facts.is_open:
        return _last_step(facts)
    if purpose is Purpose.CLOSE or not facts.has_peers:
        return _uploading(facts)
    # Only `close` can wait until the peers have stopped training.
    if not changes.differ:
        return SavePlan(facts, Content.MODULE)
    if purpose is Purpose.PUBLISH:
        return _refused(facts, texts.not_publishable(facts.name))
    if changes.kind is Change.USUAL:
        return _last_step(facts)
    return _last_step(facts).warning(texts.NEEDS_ONE_WORKER)


def _with_left_out(plan: SavePlan) -> SavePlan:
    """A version is refused, and any other request names what it leaves out."""
    facts = plan.facts
    names, lost = facts.left_out
    if facts.purpose is Purpose.PUBLISH:
        error = texts.version_would_differ(facts.name, names)
        # Only `inspect` tells the other ranks that they must refuse too.
        is_awaited = facts.kind is Kind.EXTERNAL
        return replace(_refused(facts, error), abstains=is_awaited)
    if lost and facts.kind is not Kind.SERVERS:
        # Fused weights beside the removed layers would be no trained model.
        error = texts.overwritten(lost, facts.steps)
        plan = SavePlan(facts, Content.NOTHING, abstains=True)
        if facts.purpose in REQUESTS:
            return replace(plan, error=error)
        return plan.warning(error.message)
    is_told = facts.purpose in REQUESTS or _ends_without_close(facts)
    return plan.warning(texts.left_out(names)) if is_told else plan


def _last_step(facts: SaveFacts) -> SavePlan:
    if facts.has_trained:
        return SavePlan(facts, Content.LAST_STEP)
    if facts.purpose is Purpose.PUBLISH:
        return _refused(facts, texts.not_publishable(facts.name))
    return SavePlan(facts, Content.NOTHING)


def _uploading(facts: SaveFacts) -> SavePlan:
    if not facts.changes.non_finite:
        return SavePlan(facts, Content.MODULE, uploads=True)
    error = texts.non_finite_change(facts.changes.non_finite)
    if facts.purpose in MID_RUN_REQUESTS:
        return _refused(facts, error)
    names = texts.not_stored(facts.changes.written)
    return _last_step(facts).warning(error.message + names)


def _refused(facts: SaveFacts, error: FailedPrecondition) -> SavePlan:
    return SavePlan(facts, Content.NOTHING, error=error)


def _with_refusal(plan: SavePlan, refusal: FailedPrecondition) -> SavePlan:
    facts = plan.facts
    if facts.purpose in (*DEPARTURES, Purpose.READER):
        return SavePlan(facts, Content.NOTHING).warning(refusal.message)
    if facts.purpose is Purpose.CLOSE and not facts.is_periodic:
        # The program wants no saves, so the run ends and the writer warns.
        return replace(plan, uploads=False)
    return _refused(facts, refusal)


def _with_obstacle(plan: SavePlan, obstacle: Obstacle) -> SavePlan:
    facts = plan.facts
    if facts.purpose is Purpose.PUBLISH:
        return _refused(facts, texts.not_publishable(facts.name))
    speaks = facts.is_leader or obstacle is Obstacle.REPLACED
    speaks &= facts.purpose is not Purpose.SNAPSHOT
    notice = texts.obstructed(obstacle, facts.name, facts.steps)
    return SavePlan(facts, Content.NOTHING, notice=notice * speaks)


def _with_peers(plan: SavePlan) -> SavePlan:
    """A usual write yields to a peer's steps or changes without a warning."""
    facts = plan.facts
    own = facts.changes.kind
    (peers, rank, other, _) = facts.outcome
    # All ranks of dense="external" write the same rows.
    has_tables = facts.has_tables and facts.kind is not Kind.EXTERNAL
    if peers is Peers.TRAINED_ON:
        return plan.warning(texts.trained_on(rank))
    if peers is Peers.OUTVOTED and facts.purpose is Purpose.PUBLISH:
        if own > Change.NONE:  # the version has a peer's weights
            return _refused(facts, texts.outvoted(facts.name, rank))
    if peers in (Peers.OVERTAKEN, Peers.OUTVOTED) and plan.uploads:
        plan = replace(plan, content=Content.LAST_STEP, uploads=False)
    names = texts.not_stored(facts.changes.written)
    if peers is Peers.OVERTAKEN and own > Change.USUAL:
        if facts.changes.has_rows and facts.kind is Kind.SERVERS:
            return plan.warning(texts.LOAD_OVERTAKEN + names)
        return plan.warning(texts.overtaken(has_tables) + names)
    has_yielded = own <= Change.USUAL and own < other
    if peers is Peers.OUTVOTED and not has_yielded:
        return plan.warning(texts.conflict(rank, has_tables) + names)
    if peers is Peers.PREVAILED and other > Change.USUAL:
        return plan.warning(texts.conflict(rank, has_tables))
    return plan


def _ends_without_close(facts: SaveFacts) -> bool:
    is_end = facts.purpose in DEPARTURES and facts.purpose is not Purpose.LEAVE
    is_saved = facts.is_connected and facts.kind is not Kind.EXTERNAL
    return is_end and is_saved and facts.has_trained


def _with_ending(plan: SavePlan) -> SavePlan:
    """Says what becomes of the changes of a run that ends without `close`."""
    facts = plan.facts
    changes = facts.changes
    if not _ends_without_close(facts):
        return plan
    if changes.has_rows:
        return plan.warning(texts.ENDS_WITH_LOAD)
    # After an error, even a usual write may be the one that has failed.
    is_usual = changes.kind is Change.USUAL and facts.purpose is Purpose.EXIT
    if changes.differ and not is_usual:
        return plan.warning(texts.ENDS_WITHOUT_CHANGES)
    return plan
