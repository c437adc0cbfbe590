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
ENDS_WITH_LOAD = (
    "the run ends without close(), but the cluster holds the weights that were "
    "loaded or written after the last step, and not that step's, because a "
    "change that includes tables takes effect at once"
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
_CAUSE = (
    "The stored model keeps the names, shapes and types with which it was "
    "trained, so it cannot hold a narrowing cast, quantization, fusing, a new "
    "or removed tensor, or a module that replaces a table"
)
_REMEDY = (
    "export a copy of the module, or export after close(). Make pruning or a "
    "parametrization permanent with prune.remove or remove_parametrizations. "
    "Add tensors before distribute, and give a cache persistent=False. Change "
    "a table in place, as with weight.copy_(values)"
)


def untrained(names: Sequence[str]) -> str:
    return (
        "this worker has taken no step, so close() does not store the weights "
        f"that it has loaded or written: {_listed(names)}"
    )


def not_stored(names: Sequence[str]) -> str:
    """Completes a message that gives the cause."""
    return f". Left out: {_listed(names)}" if names else ""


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


def left_out(names: Sequence[str]) -> str:
    return (
        "the cluster keeps the trained weights, and not the module's "
        f"{_listed(names)}. {_CAUSE}. To avoid this warning, {_REMEDY}"
    )


def version_would_differ(name: str, names: Sequence[str]) -> FailedPrecondition:
    return FailedPrecondition(
        f"a version would lack the module's {_listed(names)}. {_CAUSE}",
        action=f"publish model {name}",
        hint=f"publish before that change; or {_REMEDY}",
    )


def overwritten(names: Sequence[str], steps: int) -> FailedPrecondition:
    return FailedPrecondition(
        f"this worker cannot store the dense layers of step {steps}, because "
        f"the program has overwritten {_listed(names)} in place and has "
        "changed the module's structure, as fusing does. The cluster keeps a "
        "peer's dense layers or the last save",
        action="save the model",
        hint="export a copy of the module, or export after close()",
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
        hint="call publish() directly after step(); or make the change on all "
        "workers, and call cluster.models.publish after close()",
    )


def outvoted(name: str, winner: int) -> FailedPrecondition:
    return FailedPrecondition(
        "the workers have loaded or written different weights after their last "
        f"step, and the new version has those of worker {winner}",
        action=f"publish model {name}",
        hint="load the same state on all workers, and publish again",
    )


def _listed(names: Sequence[str]) -> str:
    return ", ".join(names) or "weights"
