"""Words the warnings, notices and errors of a save's plan."""

from __future__ import annotations

from collections.abc import Sequence

from paramo.errors import FailedPrecondition
from paramo.torch.run.save_facts import Obstacle

NEEDS_ONE_WORKER = (
    "with several workers, checkpoint() does not store the weights that were "
    "loaded or written after the last step. The cluster holds that step, until "
    "the next step or close() stores them"
)
UNTRAINED = (
    "this worker has taken no step, so close() does not store the weights that "
    "it has loaded"
)
ENDS_WITH_LOAD = (
    "the run ends without close(), but the cluster holds the weights that were "
    "loaded after the last step, and not that step's, because a load that "
    "includes tables takes effect at once"
)
ENDS_WITHOUT_CHANGES = (
    "the run ends without close(), so the cluster does not get the weights "
    "that this worker loaded or wrote after its last step"
)
LOAD_OVERTAKEN = (
    "a peer has loaded other weights than this worker, or has trained or "
    "written since. A load that includes tables reaches the cluster at once, "
    "so the tables and the dense layers may have parts of each worker's state. "
    "Load the same state on all workers, once they have all finished training"
)
_ROWS = "; the tables hold the rows that any worker wrote last"
_EXPORT_LATER = "Export the model after close(), or export a copy"
_NAMES_MAX = 8


def overtaken(has_tables: bool) -> str:
    return (
        "close() has not stored the weights that this worker loaded or wrote "
        "after its last step, because a peer has trained or written since. The "
        "cluster holds the peer's dense layers"
        + _ROWS * has_tables
        + ". Change the weights only once all workers have finished training"
    )


def conflict(winner: int, has_tables: bool) -> str:
    return (
        "the workers have loaded or written different weights after their "
        f"last step. The cluster holds the dense layers of worker {winner}"
        + _ROWS * has_tables
        + ". Load the same state on all workers"
    )


def trained_on(rank: int) -> str:
    return (
        f"worker {rank} stored the weights that it had loaded or written when "
        "it closed, but training went on. The cluster holds those weights with "
        "the later steps applied to them"
    )


def step_overwritten(steps: int) -> str:
    return (
        f"step {steps} was not saved, because the program has since written "
        "other weights, which may be temporary. The cluster keeps its last "
        "save; checkpoint() would store them"
    )


def written_in_export(names: Sequence[str]) -> str:
    return (
        f"the program has both written and exported {_listed(names)} after the "
        "last step. The cluster keeps the trained values, and not the written "
        f"ones. {_EXPORT_LATER}"
    )


def fusion_left_out(names: Sequence[str]) -> str:
    return (
        f"{_fusion(names)} The cluster keeps the trained values, and not the "
        f"written ones. {_EXPORT_LATER}"
    )


def fusion_not_stored(names: Sequence[str], steps: int) -> str:
    return (
        f"{_fusion(names)} This worker has no copy of the trained values, so "
        f"it does not store the dense layers of step {steps}. The cluster "
        f"keeps their last save, if there is one. {_EXPORT_LATER}"
    )


def obstructed(obstacle: Obstacle, name: str, steps: int) -> str:
    if obstacle is Obstacle.REPLACED:
        return (
            f"step {steps} was not saved, because {name!r} was renamed, "
            "restored or deleted"
        )
    cause = "the process group is gone"
    if obstacle is Obstacle.TOO_LARGE:
        cause = "above 1 GiB, they need checkpoint()"
    return f"the dense layers of {name!r} were not stored: {cause}"


def non_finite_change(parameter: str) -> FailedPrecondition:
    return FailedPrecondition(
        f"{parameter} holds a NaN or an infinity, so the cluster keeps the "
        "weights of the last step",
        action="save the model",
        hint="load a checkpoint",
    )


def not_publishable(name: str) -> FailedPrecondition:
    return FailedPrecondition(
        "this worker's parameters are not the cluster's: they were changed "
        "after the last step, or the model was replaced",
        action=f"publish model {name}",
        hint="call publish() directly after step()",
    )


def _fusion(names: Sequence[str]) -> str:
    return (
        f"after the last step, the program has written {_listed(names)} in "
        "place and has removed layers, as fusing does."
    )


def _listed(names: Sequence[str]) -> str:
    more = len(names) - _NAMES_MAX
    shown = ", ".join(names[:_NAMES_MAX]) or "weights"
    return f"{shown} and {more} more" if more > 0 else shown
