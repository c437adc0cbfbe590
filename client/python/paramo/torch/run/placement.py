"""Defines what a run needs from the place where its dense layers live.

The defaults suit one worker whose dense layers stay in its process.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

import torch
from torch import Tensor

from paramo.cluster import Cluster
from paramo.internal import Link
from paramo.job import Job
from paramo.rules import Rule
from paramo.torch.data.pace import Pace
from paramo.torch.data.stored import StoredKeeper
from paramo.torch.messages import invalid
from paramo.torch.model import finite
from paramo.torch.model.bound import BoundModel
from paramo.torch.run.facts import Saved, Survey
from paramo.torch.run.plan import StartPlan
from paramo.torch.run.save_facts import Outcome, SaveFacts
from paramo.torch.run.save_plan import SavePlan
from paramo.torch.run.state import RunState
from paramo.torch.run.step import PROCEED, Step, Verdict, rejection
from paramo.torch.step.pending import PendingStep
from paramo.torch.step.pipeline import Push
from paramo.torch.table.checkpoints.model_load import ModelLoad
from paramo.torch.team import Team, has_process_group, team_of


class _Part:
    def __init__(self, state: RunState) -> None:
        self._state = state

    @property
    def team(self) -> Team:
        return team_of(self._state.cluster)


class StartPlacement(_Part):
    """Takes part in the start, which calls the methods in the order given here.

    `Team.start` chooses the workers that go from `survey` to `renew`.
    """

    def blocks(self, cluster: Cluster) -> bool:
        """Returns whether it keeps a run of its name out of that connection."""
        return False

    def needs_job(self) -> bool:
        """Returns whether `join` or `begin` enters a job for the tables."""
        return False

    def fits_job(self, job: Job) -> bool:
        """Returns whether it can go on in the job of an earlier run."""
        return False

    def join(self, cleanup: contextlib.ExitStack) -> None:
        """Joins the peers. `cleanup` gets the error with which the run ends."""

    def make_pace(self, model: BoundModel) -> Pace:
        pipeline = self._state.pipeline
        progress = self._state.progress
        return Pace(pipeline, progress, StoredKeeper(pipeline, model))

    def survey(self) -> Survey:
        raise NotImplementedError

    def is_trained(self) -> bool:
        """Returns whether the model has trained. It may read all tables."""
        return True

    def has_dense_layers(self) -> bool:
        """Returns whether a resume takes the dense layers from the cluster."""
        model = self._state.model
        return bool(model and any(True for _ in model.parts.dense()))

    def reset(self, plan: StartPlan) -> None:
        """Discards the stored dense layers, on one worker."""
        raise NotImplementedError

    def server_rules(self) -> Mapping[Tensor, Rule]:
        """Returns the rule of each dense parameter that the servers update."""
        return {}

    def before_new_rules(self, plan: StartPlan) -> None:
        """Prepares for new tensors on the servers, with a new run's options."""

    def can_load(self, plan: StartPlan, training: Any) -> bool:
        """Returns whether it can take the state that workers have saved."""
        return False

    def reload(self) -> None:
        """Reads the model again, after any worker's reset or adaptation."""

    def find_saved(self, plan: StartPlan) -> Saved | None:
        """Describes the stored dense layers, or leaves that to `begin`."""
        return Saved() if plan.keeps else None

    def load(self, plan: StartPlan) -> None:
        """Sets the dense layers and the progress, and binds the tables."""
        raise NotImplementedError

    def renew(self) -> None:
        """Saves the state with which a new run begins, on one worker."""
        raise NotImplementedError

    def begin(self, cleanup: contextlib.ExitStack) -> None:
        """Ends the start, on every worker."""


class StepPlacement(_Part):
    """Supplies the phases of a step, which `Stepper` orders."""

    def before_step(self) -> None:
        """Runs before the notice of the start, and before all other phases."""

    def reduce(self, step: Step) -> tuple[Push | None, Verdict]:
        """Completes the gradients, and returns what to push, if anything."""
        self._state.pipeline.tables.bind()
        model = self._state.model
        verdict = rejection(finite.check_gradients(model) if model else None)
        examples = 1 if step.examples is None else step.examples
        return Push(examples, verdict.updates), verdict

    def review(self, pending: PendingStep) -> Verdict:
        """Judges the prepared push, whose gradients may have been rejected."""
        return rejection(pending.rejection, pending.is_refused)

    def agree(self, step: Step, unsent: bool, has_gradients: bool) -> Verdict:
        """Waits until the peers have reached the same point of the step.

        Args:
            unsent: the push has not been sent, because the update comes first.
            has_gradients: no earlier phase has rejected the dense gradients.
        """
        return PROCEED

    def confirm(self, is_taken: bool, has_gradients: bool) -> Verdict:
        """Tells the peers whether this worker takes the step, once its push is
        sent. It follows each call of `agree`."""
        return PROCEED

    def apply(self, step: Step) -> Any:
        """Updates the dense layers, and returns the optimizer's result."""
        raise NotImplementedError

    def after_undo(self) -> None:
        """Notes that the dense layers are as they were before `apply`."""

    def count(self) -> None:
        self._state.progress.steps += 1

    def skip(self) -> None:
        """Takes the place of `count` for a step that does not count."""

    def cancel_backward(self) -> None:
        """Abandons the work of a backward pass that has raised an error."""

    def mean(self, values: Tensor, weight: float) -> Tensor:
        """Averages float64 values over the workers that call at this point."""
        return weighted_mean(self.team.gather((values, weight)), values)


class SavePlacement(_Part):
    """Saves and loads the state that the workers hold, and times a stop.

    `decide_save` chooses what a save stores. `Saver` calls the methods from
    `describe` to `elect` in the order given here, if the plan needs them.

    Attributes:
        last_plan: is set when the worker leaves.
    """

    last_plan: SavePlan

    def describe(self, facts: SaveFacts) -> SaveFacts:
        """Adds the changes since the last step, without asking a peer."""
        return facts

    def inspect(self, facts: SaveFacts) -> SaveFacts:
        """Adds the facts that need the cluster or the peers."""
        self._state.pipeline.steps.drain()
        return facts

    def upload(self, plan: SavePlan) -> Outcome | None:
        """Sends the changed dense parameters to the servers."""
        return None

    def elect(
        self, plan: SavePlan, write: Callable[[], None]
    ) -> Outcome | None:
        """Calls `write` on the worker that saves."""
        if self.team.is_leader:
            write()
        return None

    def save(self) -> None:
        """Writes the state, and returns once it is stored."""
        raise NotImplementedError

    def save_last_step(self) -> None:
        """As `save`, but without the loads and writes since the last step."""
        self.save()

    def paused(self) -> contextlib.AbstractContextManager[None]:
        """Lets snapshots proceed while this worker waits between two steps."""
        return contextlib.nullcontext()

    def flush(self, is_stopping: bool) -> None:
        """Completes the work that the last save must include."""

    @contextlib.contextmanager
    def after_error(self, error: BaseException) -> Iterator[None]:
        """Shows the state of the last step to the block, which saves it."""
        yield

    def save_last(self) -> Outcome | None:
        """Carries out `last_plan` without the peers, which other saves need."""
        return None

    def agrees_to_stop(self, is_idle: bool) -> bool:
        """Returns whether SIGTERM can take effect between these steps."""
        return True

    def stops_at_forward(self) -> bool:
        """Returns whether a stop outside `batches` waits for the next forward
        pass, which shows that the loop has stepped all its other objects."""
        return self._state.policy.stops_at_forward and bool(self._state.extras)

    def stop_clock(self) -> int | None:
        """Returns a count of steps that is the same on all workers, so that
        they can stop together. Without one, each stops by itself."""
        member = Link(self._state.cluster).shared
        if member and member.is_bsp and member.token:
            return member.job.step
        return self._state.progress.steps if has_process_group() else None

    def state_dict(self) -> dict[str, Any]:
        """Returns the state that neither the model nor the optimizer has."""
        return {}

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        """Loads the result of `state_dict`, on every worker."""

    def check_reads(self) -> None:
        """Until the next step, another run may train the model."""

    def note_load(self, tensors: Collection[Tensor]) -> None:
        """Precedes the load of one module's dense parameters and buffers."""

    def join_load(self, load: ModelLoad) -> None:
        """Takes part in the load of a model that has tables."""

    def before_load(self) -> None:
        """Prepares for the moments that the program loads into the tables."""


class Placement(StartPlacement, StepPlacement, SavePlacement):
    """Combines the three parts. A new placement subclasses it. In `join`, it
    may leave `survey` to `renew`, and the phases of a step, to helpers."""

    startup: StartPlacement | None = None
    stepping: StepPlacement | None = None

    def renew(self) -> None:
        self.save()


def weighted_mean(parts: list[tuple[Tensor, float]], own: Tensor) -> Tensor:
    """Leaves out values of weight 0, which may be NaN. `own` is the default."""
    if any(values.numel() != own.numel() for values, _ in parts):
        raise invalid(
            "the workers' values have different sizes",
            "pass tensors of one shape to mean()",
        )
    terms = [x.view(own.shape) * weight for x, weight in parts if weight > 0]
    total = sum(weight for _, weight in parts if weight > 0)
    return torch.stack(terms).sum(0) / total if terms else own


def average(
    mean: Callable[[Tensor, float], Tensor], value: Any, weight: float
) -> Any:
    """Applies `Placement.mean` to a number or a tensor, and keeps its type."""
    own = torch.as_tensor(value, dtype=torch.float64, device="cpu").detach()
    own = mean(own, float(weight))
    if not isinstance(value, Tensor):
        return own.tolist()
    dtype = value.dtype if value.is_floating_point() else torch.float64
    return own.to(value.device, dtype)
