"""Says once what a start has taken, and from where."""

from __future__ import annotations

import sys

from torch.optim import Optimizer

from paramo.torch.data.position import Position
from paramo.torch.run.plan import Action, StartPlan
from paramo.torch.table.role import Origin

CLUSTER, SCRIPT = "from the cluster", "from the script"
CHECKPOINT, NEW = "from the checkpoint", "new"
MIXED = "the tables' from the cluster, and the dense layers' {}"
_BEGINNING = "the beginning of the data"
_REPLACES_MODULE = (
    "; they replace the module's values, even any that the script has loaded "
    "before this start"
)


class StartNotice:
    """Collects the sources until the first step, because a program loads its
    checkpoint after the start. One worker then prints them.

    Attributes:
        weights, moments, position, rate: each one's source, as it is printed.
        has_weights: the program has loaded rows since the start.
    """

    def __init__(
        self,
        name: str,
        label: str | None,
        optimizer: Optimizer,
        progress: Position,
    ) -> None:
        self._name, self._label, self._progress = name, label, progress
        self._optimizer = optimizer
        self._script_rates = self._rates()
        self.weights = self.rate = SCRIPT
        self.moments = SCRIPT if _has_moments(optimizer) else NEW
        self.position = _BEGINNING
        self._origin = ""  # of the last checkpoint that has named one
        self.has_weights = self._speaks = self._is_due = False
        self._stored_steps: int | None = None  # if the start has resumed
        self._hint = ""

    def note_plan(self, plan: StartPlan, speaks: bool) -> None:
        """Called before the placement loads the model, and corrects these."""
        self._speaks, self._is_due = speaks, plan.survey.is_stored
        if plan.action is Action.RESET:
            self.weights = f"{SCRIPT}; they replace the stored model"
        elif plan.keeps:
            self.weights, self.moments = CLUSTER + _REPLACES_MODULE, CLUSTER
            self.position = _BEGINNING if plan.renews else CLUSTER
            self._stored_steps = 0
            if not plan.is_requested:
                self._hint = 'To start anew, pass existing="reset".'

    def note_start(self) -> None:
        """Called at the end of the start."""
        if self._rates() != self._script_rates:
            self.rate = CLUSTER
        if self._stored_steps is not None:
            self._stored_steps = self._progress.steps

    def note_weights(self, origin: Origin | None) -> None:
        """The program has loaded the weights of a checkpoint."""
        self.has_weights = self._is_due = True
        if origin:
            model = origin.get("model", self._name)
            run = f" of run {origin['run']!r}" if origin.get("run") else ""
            other = f" of the other model {model!r}" * (model != self._name)
            self._origin = f"{run}{other} at step {origin['steps']}"
        self.weights, self._hint = f"from a checkpoint{self._origin}", ""
        if self._stored_steps:
            self.weights += (
                f"; they replace the cluster's of step {self._stored_steps}"
            )

    def note_origin(self, origin: Origin) -> None:
        """Takes it from the optimizer's state, for a model's state without."""
        has_weights, weights = self.has_weights, self.weights
        self.note_weights(origin)
        if not has_weights:
            self.has_weights, self.weights = False, weights

    def cancel(self) -> None:
        """Prints nothing, because the run has failed before its first step."""
        self._speaks = False

    def note_moments(self, has_position: bool, has_rate: bool) -> None:
        """The program has loaded the optimizer's state of a checkpoint."""
        self._is_due, self._hint, self.moments = True, "", CHECKPOINT
        self.position = CHECKPOINT if has_position else self.position
        self.rate = CHECKPOINT if has_rate else self.rate

    def note_new_run(self) -> None:
        """A checkpoint of another run has given this run its start."""
        self.position, self.rate = _BEGINNING, SCRIPT

    def show(self) -> None:
        """Prints the notice at most once. A new model without a checkpoint has
        nothing to report."""
        speaks, self._speaks = self._speaks, False
        if not (speaks and self._is_due):
            return
        run = f"run {self._label!r} of " if self._label else ""
        rates = ", ".join(f"{x:.3g}" for x in dict.fromkeys(self._rates()))
        lines = [
            f"paramo: {run}model {self._name!r} starts at step "
            f"{self._progress.steps}. {self._hint}".rstrip(),
            f"  weights: {self.weights}",
            f"  moments: {self.moments}",
            f"  position: {self.position}",
            f"  learning rate: {rates or 'none'}, {self.rate}",
        ]
        print("\n".join(lines), file=sys.stderr, flush=True)

    def _rates(self) -> list[float]:
        rates = (group.get("lr") for group in self._optimizer.param_groups)
        return [float(rate) for rate in rates if rate is not None]


def _has_moments(optimizer: Optimizer) -> bool:
    return any(
        x.get("momentum_buffer") is not None or float(x.get("step", 0)) > 0
        for x in optimizer.state.values()
        if isinstance(x, dict)
    )
