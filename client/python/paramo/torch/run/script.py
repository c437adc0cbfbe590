"""Says when a resumed run does not do what its script asks for."""

from __future__ import annotations

import numbers
from collections.abc import Mapping
from typing import Any

from torch.optim.lr_scheduler import LRScheduler

from paramo.instances import instances_of
from paramo.torch.messages import NEW_RUN, invalid, say, warn
from paramo.torch.model.extras import count_of, is_scheduler
from paramo.torch.run.facts import Kind
from paramo.torch.run.state import RunState

_LENGTHS = "T_max", "total_iters", "total_steps"  # of PyTorch's schedulers


class Script:
    """Construct it before the run loads a save.

    Attributes:
        reads_steps, reads_epoch: the program may use them to end its loop.
    """

    def __init__(self, state: RunState) -> None:
        self._state = state
        self._scheduler = state.extras.get("scheduler")
        # The options of a checkpoint that it has loaded are not the script's.
        self._given = {} if state.progress.steps else self._options()
        self.effective = self._given  # for the next run's `compare`
        self.reads_steps = self.reads_epoch = self.publishes = False

    def compare(self, stored: Mapping[str, str], takes_rate: bool) -> None:
        """Takes the options with which the resumed state began.

        A loop may change them, so their values in the save prove nothing.

        Args:
            takes_rate: a saved scheduler sets "lr", but not "initial_lr".
        """
        now = self._options()
        # OneCycleLR computes its next rate from the script's options.
        if takes_rate and "max_lr" not in self._state.optimizer.param_groups[0]:
            now |= {k: x for k, x in stored.items() if k.split()[0] == "lr"}
        kept = {
            key: stored[key]
            for key in self._given.keys() & stored.keys() & now.keys()
            if self._given[key] not in (stored[key], now[key])
        }
        self.effective = self._given | kept
        if kept:
            ignored = (f"{x} = {self._given[x]}" for x in sorted(kept))
            warn(
                f"{self._state.name!r} resumes with the options of its save, "
                f"and ignores {', '.join(ignored)}. {NEW_RUN}"
            )

    def check_restart(self) -> None:
        """Called before the first step of a restart.

        Raises:
            InvalidArgument: a scheduler would repeat its schedule.
        """
        state = self._state
        facts = state.decision.plan.facts
        given = [x for key, x in state.extras.items() if is_scheduler(x, key)]
        if facts.states or facts.early.has_state:
            return
        is_new = facts.has_new_scheduler and not state.decision.plan.adapts
        repeats = is_new and not any(map(count_of, given))
        if repeats or (not given and self._repeats_schedule()):
            count = "run_steps" if state.label else "steps"
            raise invalid(
                f"{state.name!r} restarts at step {state.progress.steps}, but "
                "its optimizer has a scheduler that would start anew",
                'pass that scheduler as scheduler=, with existing="adapt", and '
                "then make up its steps, as in `while scheduler.last_epoch < "
                "optimizer.epoch: scheduler.step()`, or up to "
                f"optimizer.{count} if it steps with each batch. Or load a "
                "checkpoint of the optimizer and the scheduler",
            )

    def check_schedule(self) -> None:
        """Called before the first step of a resumed run without a label."""
        count = count_of(self._scheduler) or 0
        ends = (getattr(self._scheduler, x, None) for x in _LENGTHS)
        is_over = any(isinstance(end, int) and count >= end for end in ends)
        groups = self._state.optimizer.param_groups
        if count > 0 and all(
            not x["lr"] or (is_over and x["lr"] < x.get("initial_lr", 0))
            for x in groups
        ):
            warn(
                f"{self._state.name!r} resumes a schedule that has finished, "
                f"at a rate of {float(groups[0]['lr']):.3g}. {NEW_RUN}"
            )

    def note_idle(self, label: str | None, cause: str) -> None:
        """Called if the run ends without a step or a loop over batches."""
        name = self._state.name
        progress = self._state.progress
        if label:
            cause = cause or (
                "optimizer.steps counts all runs of the model, and "
                "optimizer.run_steps only this one"
            )
            warn(
                f"run {label!r} of {name!r} took no step, so it stays "
                f"unfinished. {cause}"
            )
        elif self.reads_epoch and progress.epoch:
            warn(
                f"{name!r} resumed at epoch {progress.epoch}, and nothing was "
                f"trained. {cause or NEW_RUN}"
            )
        elif self.reads_steps and progress.steps:
            notice = f"{name!r} resumed at step {progress.steps}"
            say(f"{notice}, and nothing was trained. {NEW_RUN}")

    def _repeats_schedule(self) -> bool:
        """A loop may also set "initial_lr" itself, or advance its scheduler.
        The latter is right only if the rate has not resumed."""
        group = self._state.optimizer.param_groups[0]
        may_advance = self._state.decision.plan.facts.kind is Kind.SERVERS
        return "initial_lr" in group and any(
            not (may_advance and count_of(x))
            for x in instances_of(LRScheduler)
            if hasattr(x, "optimizer") and x.optimizer.param_groups[0] is group
        )

    def _options(self) -> dict[str, str]:
        groups = self._state.optimizer.param_groups
        found: dict[str, Any] = {}
        for index, group in enumerate(groups):
            place = f" of group {index}" * (len(groups) > 1)
            own = group | {"lr": group.get("initial_lr", group.get("lr"))}
            own.pop("initial_lr", None)
            found |= {f"{key}{place}": x for key, x in own.items()}
        if self._scheduler is not None:
            for key, x in self._scheduler.state_dict().items():
                if not (key.startswith("_") or key == "last_epoch"):
                    found[f"{key} of the scheduler"] = x
        return {key: repr(x) for key, x in found.items() if _is_option(x)}


def _is_option(value: Any) -> bool:
    is_pair = isinstance(value, tuple) and len(value) == 2
    parts = value if is_pair else [value]
    return all(isinstance(x, numbers.Real) for x in parts)
