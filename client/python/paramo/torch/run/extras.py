"""Saves the scheduler, scaler and `state=` of a run that has no replica."""

from __future__ import annotations

from typing import Any, NamedTuple

from paramo.torch.messages import invalid
from paramo.torch.model import extras, sharded_state
from paramo.torch.model.values import decode
from paramo.torch.run.state import RunState


class Course(NamedTuple):
    """A scheduler's count after `steps`, and what each step adds."""

    steps: int
    epoch: int
    rate: int


class Extras:
    """The servers' weights are always current, but a save may be old.

    A save therefore predicts the scheduler's count at later steps, as
    `base + rate * steps` with a rate of 0 or 1. The owner saves again whenever
    the prediction fails, and a load steps the scheduler up to it.

    Attributes:
        objects: by the name of their argument.
    """

    def __init__(self, state: RunState) -> None:
        self._optimizer = state.optimizer
        self.objects = state.extras
        self._scheduler: Any = state.extras.get("scheduler")
        self._epochs = state.epochs
        self._observed_start = state.epochs.start
        self._line: tuple[int, int] | None = None  # base and rate
        self._counts: list[int] = []  # before the last three steps
        self._rates: list[list[float]] = []  # likewise
        self._first_rates = extras.rates_of(state.optimizer.param_groups)
        self._has_own_rates = False

    @property
    def has_state(self) -> bool:
        """Whether there is anything to save."""
        return bool(self.objects) or self._keeps_rates()

    def observe(self, steps: int) -> bool:
        """Called before each step. Returns whether the last save is wrong."""
        count = extras.count_of(self._scheduler) or 0
        counts = self._counts = [*self._counts[-2:], count]
        rates = extras.rates_of(self._optimizer.param_groups)
        self._rates = [*(self._rates or [rates] * 2)[-2:], rates]
        start = self._observed_start
        self._observed_start = self._epochs.start
        if self._line and count == self._line[0] + self._line[1] * steps:
            # A rate that changes in every step is left to the periodic saves.
            has_jumped = self._rates[0] == self._rates[1] != rates
            is_kept = self._scheduler is not None or self._keeps_rates()
            is_new = has_jumped and is_kept
            return (is_new or start != self._epochs.start) and not self._line[1]
        rate = int(len(set(counts)) == len(counts) > 1 and self._can_step())
        self._line = count - rate * steps, rate
        return True

    def course(self, steps: int) -> Course | None:
        """Returns None unless stepping a scheduler can reproduce it."""
        if not (self._line and self._can_step()):
            return None
        base, rate = self._line
        epoch = base + rate * steps
        is_count = isinstance(epoch, int) and epoch >= 0
        return Course(steps, epoch, rate) if is_count else None

    def state(self, steps: int) -> dict[str, Any]:
        """Returns what a save encodes, without a copy."""
        return {
            "objects": {
                key: (type(extra).__name__, extra.state_dict())
                for key, extra in self.objects.items()
            },
            "rates": [group["lr"] for group in self._optimizer.param_groups],
            "has_own_rates": self._keeps_rates(),
            "line": self._line,
            "epoch_start": self._epochs.start,
            "steps": steps,
        }

    def load(
        self, data: bytes | None, noted: Course | None, steps: int, adapts: bool
    ) -> None:
        """Objects that the save lacks keep the program's state.

        Args:
            noted: the last course that a push has had.

        Raises:
            InvalidArgument: one has another class, unless the run `adapts`.
        """
        saved = decode(data) if data else {}
        if not saved or self._restore(saved, adapts):
            since = saved.get("steps", 0)
            self._advance(saved.get("line"), noted, since, steps)
            if self._can_step() and steps > 1 and not (self._line or (0, 0))[1]:
                # One step at the end of an epoch must not look like a rate.
                self._counts = [extras.count_of(self._scheduler) or 0] * 2
        self._epochs.start = saved.get("epoch_start")

    def has_schedule(self, data: bytes | None) -> bool:
        """Returns whether `load` would take the saved rates."""
        if not data or self._scheduler is None:
            return bool(data and self._takes_rates(decode(data)))
        kind, _ = decode(data)["objects"].get("scheduler", ("", None))
        return bool(kind == type(self._scheduler).__name__)

    def has_new_scheduler(self, data: bytes | None) -> bool:
        """Returns whether the run has a scheduler, but the save has none."""
        own = {k for k, x in self.objects.items() if extras.is_scheduler(x, k)}
        return bool(own) and not (data and own & decode(data)["objects"].keys())

    def load_all_but_schedule(self, data: bytes) -> None:
        """For a new run, whose schedulers and options are the script's."""
        for key, (kind, state) in decode(data)["objects"].items():
            own = self.objects.get(key)
            if own is not None and kind == type(own).__name__:
                if not extras.is_scheduler(own, key):
                    own.load_state_dict(
                        extras.with_own_options(own.state_dict(), state)
                    )

    def follow(
        self, data: bytes | None, noted: Course | None, since: int, steps: int
    ) -> None:
        """Catches up with the steps that the peers took after `since`."""
        saved = decode(data) if data else {}
        if since < saved.get("steps", since) <= steps:
            self._restore(saved, adapts=True)
            self._line = saved["line"]
            since = saved["steps"]
        if since < steps and self._scheduler is not None:
            self._advance(self._line, noted, since, steps)

    def _keeps_rates(self) -> bool:
        """Whether the loop has changed the rates without any scheduler."""
        groups = self._optimizer.param_groups
        if self._scheduler is not None or "initial_lr" in groups[0]:
            return False
        for group, first in zip(groups, self._first_rates, strict=False):
            self._has_own_rates |= float(group.get("lr") or 0) != first
        return self._has_own_rates

    def _takes_rates(self, saved: dict[str, Any]) -> bool:
        is_scheduled = "initial_lr" in self._optimizer.param_groups[0]
        is_plain = self._scheduler is None and not is_scheduled
        return is_plain and bool(saved.get("has_own_rates"))

    def _can_step(self) -> bool:
        has_count = extras.count_of(self._scheduler) is not None
        return has_count and extras.can_step(self._scheduler)

    def _advance(
        self, line: Any, noted: Course | None, since: int, steps: int
    ) -> None:
        """Steps the scheduler along the noted course, or along the `line` of
        step `since` if that is more recent."""
        if noted and since <= noted.steps <= steps and self._can_step():
            line = noted.epoch - noted.rate * noted.steps, noted.rate
        elif not (line and line[1]):
            return
        self._line = line
        extras.step_to(self._scheduler, line[0] + line[1] * steps)

    def _restore(self, saved: dict[str, Any], adapts: bool) -> bool:
        """Returns whether the save has the scheduler."""
        states = {}
        for key in sorted(self.objects.keys() & saved["objects"].keys()):
            kind, state = saved["objects"][key]
            if kind == (own := type(self.objects[key]).__name__):
                states[key] = state
            elif not adapts:
                raise invalid(
                    f"{key} is a {own} here and a {kind} in the cluster",
                    'pass a new run=, or existing="adapt", to start it anew',
                )
        for key, state in states.items():
            sharded_state.load(self.objects[key], state)
        if "scheduler" in states or self._takes_rates(saved):
            groups = self._optimizer.param_groups
            for group, rate in zip(groups, saved["rates"], strict=False):
                group["lr"] = rate
        return "scheduler" in states
