"""Decides when a run with dense layers on the servers saves its other state."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from paramo._core import fault_point
from paramo.torch import peers
from paramo.torch.data.receipts import recorded_steps
from paramo.torch.model.bound import BoundModel
from paramo.torch.model.decision import Action
from paramo.torch.model.statistics import FiniteStatistics
from paramo.torch.model.store import EXTRAS
from paramo.torch.servers.extras import Extras


class Saves:
    """The first worker saves. Another one takes over if the saves stop.

    Attributes:
        steps: of the model, over all its runs.
        is_first: this is the model's first optimizer.
        leads: whether this worker has the lowest rank that took the last step,
            while others may sit out steps.
    """

    def __init__(
        self,
        model: BoundModel | None,
        every: int | None,
        name: str | None,
        extras: Extras,
    ) -> None:
        """`name` is None for the model's first optimizer, which alone records
        the steps."""
        self._model, self._every, self.is_first = model, every, name is None
        self._extras, self._extras_record = extras, EXTRAS + (name or "first")
        self._are_extras_due = False
        self.statistics = FiniteStatistics(model.parts.tensors if model else {})
        self.steps = self._own_steps = self._missed = 0
        self.leads: Callable[[], bool] = lambda: False

    def start(self, action: Action, is_held: bool, adapts: bool) -> None:
        """Continues from the last save, or makes the first one.

        Args:
            is_held: the model's values must not be written before a step.
        """
        if (model := self._model) is None:
            return
        job = model.cluster._job
        self.statistics.check()
        if action.keeps:
            run = model.store.run()
            self.steps = run.get("step", 0)
            if job and run.get("job") == job.name:
                since = job._joined().first_clock - run["job_step"]
                self.steps += max(since, 0)
            if self.is_first:
                recorded = recorded_steps(model.cluster, model.name)
                self.steps = max(self.steps, recorded)
            names = [self._extras_record] if self._extras.objects else []
            for data in model.store.read(names).values() if names else ():
                self._extras.load(data, self.steps, adapts)
        elif not is_held and self.is_first and peers.is_first(model.cluster):
            model.save({**self._run(), "phase": None}, has_stepped=False)

    def before_step(self) -> None:
        """The loop has by now updated the extras for the last step."""
        self.statistics.check()
        if (model := self._model) is None or not self._extras.objects:
            return
        is_wrong = self._extras.observe(self.steps)
        if self._are_extras_due or (
            is_wrong and (peers.is_first(model.cluster) or self.leads())
        ):
            self._save_extras(model)

    def miss_step(self) -> None:
        """The peers have taken a step without this worker."""
        self.steps += 1
        self._missed += 1

    def share_extras(self) -> None:
        """Saves them for the peers that have missed the last step."""
        if self._model and self._extras.objects:
            self._save_extras(self._model)

    def catch_up(self) -> None:
        missed, self._missed = self._missed, 0
        if missed and self._model and self._extras.objects:
            name = self._extras_record
            data = self._model.store.read([name]).get(name)
            self._extras.follow(data, self.steps - missed, self.steps)

    def after_step(self) -> None:
        self.steps += 1
        self._own_steps = own = self._own_steps + 1
        if (model := self._model) is None:
            return
        model.values.forget_loads()
        if self._every and self.steps % self._every == 0:
            self.save(thorough=False)
        elif self._every and own < self._every and own & (own - 1) == 0:
            # Running statistics change most in the first steps.
            if peers.is_first(model.cluster):
                model.save(self._run(), thorough=False, if_changed=True)

    def save(self, thorough: bool = True, is_forced: bool = False) -> None:
        if (model := self._model) is None:
            return
        if not (is_forced or peers.is_first(model.cluster)):
            behind = self.steps - model.store.run().get("step", 0)
            if not self._every or behind < 2 * self._every:
                return
        self.statistics.check()
        self.catch_up()
        fault_point("run.save.writing")
        model.save(self._run(), thorough=thorough)
        fault_point("run.save.written")
        self._are_extras_due = True
        if thorough and self._extras.objects:
            self._save_extras(model)

    def _save_extras(self, model: BoundModel) -> None:
        records = {self._extras_record: self._extras.save(self.steps)}
        model.store.write(records, run=self._run())
        self._are_extras_due = False

    def _run(self) -> dict[str, Any]:
        if not (self._model and self.is_first):
            return {}
        job = self._model.cluster._job
        job = job if job and job._core else None
        return {
            "step": self.steps,
            "job": job.name if job else None,
            "job_step": job.step if job else None,
        }
