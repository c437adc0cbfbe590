"""What a run needs from the place where its dense layers live."""

from __future__ import annotations

import contextlib
import enum
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor
from torch.optim import Optimizer

from paramo.cluster import Cluster
from paramo.errors import ParamoError
from paramo.internal import Link
from paramo.rules import Rule
from paramo.torch.data.pace import Pace
from paramo.torch.data.position import Position
from paramo.torch.data.stored import StoredKeeper
from paramo.torch.messages import invalid
from paramo.torch.model import finite
from paramo.torch.model.bound import BoundModel
from paramo.torch.run.plan import StartPlan, Survey
from paramo.torch.run.state import RunState
from paramo.torch.step.flight import Flight
from paramo.torch.step.pipeline import Push
from paramo.torch.team import Team, has_process_group, team_of

# Sends a step's push, unless it is sent. It may first call `apply`.
Send = Callable[[], None]


@dataclass
class Step:
    """One call of `step`.

    Attributes:
        found_inf, grad_scale: what a `GradScaler` has left to the optimizer.
        result: of the closure.
        updates: the dense layers take this step.
        updates_first: they do so before the push, which cannot be undone.
        is_refused: the tables or the dense layers have not taken it, so the
            others do not take it either, and it is not counted.
        warning, error: is given or raised once the step is counted.
    """

    closure: Callable[[], Any] | None = None
    examples: int | None = None
    loss: Any = None
    found_inf: Any = None
    grad_scale: Any = None
    result: Any = None
    updates: bool = True
    updates_first: bool = False
    is_refused: bool = False
    warning: str | None = None
    error: BaseException | None = None

    def reject(self, error: ParamoError | None) -> None:
        """Skips the update, if there is an error."""
        if error:
            self.error, self.updates = error, False

    def unscale(self, optimizer: Optimizer) -> bool:
        """Does GradScaler's part of a step; returns False to skip the step."""
        if self.found_inf is not None and bool(self.found_inf):
            return False
        if self.grad_scale is not None:
            inverse = 1 / float(self.grad_scale)
            for group in optimizer.param_groups:
                for parameter in group["params"]:
                    if (grad := parameter.grad) is not None:
                        grad.mul_(inverse)
        return True


class Purpose(enum.Enum):
    """Of a save that the program has asked for."""

    CHECKPOINT = enum.auto()
    PUBLISH = enum.auto()
    CLOSE = enum.auto()
    SNAPSHOT = enum.auto()  # which only this worker may be taking


class Placement:
    """`Run` calls the methods of each group in the order given here.

    The defaults suit one worker whose dense layers stay in its process.
    """

    def __init__(self, state: RunState) -> None:
        self._state = state

    @property
    def team(self) -> Team:
        return team_of(self._state.cluster)

    # The start. `Team.start` chooses the workers that go from survey to load.

    def join(self, cleanup: contextlib.ExitStack) -> None:
        """Joins the peers. `cleanup` gets the error with which the run ends."""

    def make_pace(self, model: BoundModel) -> Pace:
        pipeline, progress = self._state.pipeline, self._state.progress
        return Pace(pipeline, progress, StoredKeeper(pipeline, model))

    def survey(self) -> Survey:
        raise NotImplementedError

    def has_dense_layers(self) -> bool:
        """Whether a resume takes the dense layers from the surveyed model."""
        model = self._state.model
        return bool(model and any(True for _ in model.parts.dense()))

    def reset(self, plan: StartPlan) -> None:
        """Discards the stored dense layers, on one worker."""
        raise NotImplementedError

    def server_rules(self) -> Mapping[Tensor, Rule]:
        """Returns the rule of each dense parameter that the servers update."""
        return {}

    def before_new_rules(self, plan: StartPlan) -> None:
        """A new run may replace the servers' tensors, for its options."""

    def can_load(self, plan: StartPlan, training: Any) -> bool:
        """Whether it can take the training state that workers have saved."""
        return False

    def reload(self) -> None:
        """Follows a reset or an adaptation, which a peer may have made."""

    def load(self, plan: StartPlan) -> None:
        """Sets the dense layers and the progress, and binds the tables."""
        raise NotImplementedError

    def renew(self) -> None:
        """Saves the state with which a new run begins, on one worker."""
        self.save()

    def begin(self, cleanup: contextlib.ExitStack) -> None:
        """Ends the start, on every worker."""

    # A step.

    def before_step(self) -> None:
        """Precedes the notice of the start, and all other parts of a step."""

    def reduce(self, step: Step) -> Push | None:
        """Completes the gradients. Returns what to push, if anything."""
        self._state.pipeline.tables.bind()
        if self._state.model:
            step.reject(finite.check_gradients(self._state.model))
        return Push(1 if step.examples is None else step.examples, step.updates)

    def agree(self, step: Step, flight: Flight, send: Send) -> None:
        """Calls `send`, and waits for the pushes as the update requires."""
        step.reject(flight.rejection)
        send()
        if not step.updates_first:
            step.is_refused = not flight.acknowledge()

    def apply(self, step: Step) -> bool:
        """Returns whether the step now counts, even if its push fails.

        It changes nothing unless the step `updates`.
        """
        raise NotImplementedError

    def count(self, step: Step) -> None:
        self._state.progress.steps += 1

    def after_undo(self) -> None:
        """The dense layers are again as they were before `apply`."""

    def skip(self, step: Step) -> None:
        """Takes the place of `count` for a step whose push has failed."""

    def save_periodically(self) -> None:
        """Called after each step until it restarts the interval."""
        self._state.interval.restart()
        self.save()

    def agrees_to_stop(self, is_idle: bool) -> bool:
        """Whether a pending SIGTERM can take effect between these steps."""
        return True

    def stops_at_forward(self) -> bool:
        """Whether a stop outside `batches` waits for the next forward pass,
        which shows that the loop has stepped all its other objects."""
        return self._state.policy.stops_at_forward and bool(self._state.extras)

    def stop_clock(self) -> int | None:
        """Returns a count of steps that is the same on all workers, so that
        they can stop together. Without one, each stops by itself."""
        member = Link(self._state.cluster).shared
        if member and member.is_bsp and member.token:
            return member.job.step
        return self._state.progress.steps if has_process_group() else None

    # A save that the program has asked for.

    def can_save(self, purpose: Purpose) -> bool:
        """Whether this worker's state belongs to the cluster's values."""
        self._state.pipeline.steps.drain()
        return True

    @contextlib.contextmanager
    def saving(self, purpose: Purpose) -> Iterator[bool]:
        """Yields whether this worker is the one that saves."""
        yield self.team.is_leader

    def save(self) -> None:
        raise NotImplementedError

    def save_last(self) -> None:
        """Saves the last whole step without the peers, if saves need them."""

    def paused(self) -> contextlib.AbstractContextManager[None]:
        """Lets snapshots proceed while this worker waits between two steps."""
        return contextlib.nullcontext()

    # Other calls of the program.

    def blocks(self, cluster: Cluster) -> bool:
        """Whether it keeps another run of its name out of that connection."""
        return False

    def mean(self, values: Tensor, weight: float) -> Tensor:
        """Averages float64 values over the workers that call at this point."""
        return weighted_mean(self.team.gather((values, weight)), values)

    def state_dict(self) -> dict[str, Any]:
        """Returns its state that neither model nor optimizer has."""
        return {}

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        """Called on every worker."""

    def cancel_backward(self) -> None:
        """Abandons the work of a backward pass that has raised an error."""

    def before_load(self) -> None:
        """The program loads moments into the tables."""

    def takes_position(self, loaded: Position) -> bool:
        """Whether the run continues at the position of a loaded state."""
        return True

    def flush(self, is_stopping: bool) -> None:
        """Completes the work that the last save must include."""

    @contextlib.contextmanager
    def after_error(self, error: BaseException) -> Iterator[None]:
        """An exception has ended the loop. The block saves the last step."""
        yield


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
