"""The manual's loop over epochs, which can fail before any statement."""

import os
import signal
import threading
import warnings
from pathlib import Path
from typing import Any, NamedTuple

import torch
from support.replicas import await_save
from torch import nn
from torch.optim import lr_scheduler

import paramo
import paramo.torch as remote
from paramo.torch.run import preemption

EPOCHS, BATCHES = 3, 3
IN_LOOP = "zero_grad", "backward", "step", "next batch"
OUTSIDE = "batches", "validate", "schedule", "next epoch"
# A kill takes dense layers on the workers back to their last save.
OPTIONS: dict[str, dict[str, Any]] = {
    "servers": {},
    "job": {"sync": paramo.BSP()},
    "hybrid": {"dense": "allreduce", "checkpoint_steps": 1},
    "replicate": {"checkpoint_steps": 1},
    "external": {"dense": "external"},
}


class Failure(NamedTuple):
    kind: str
    statement: str
    epoch: int
    batch: int | None = None

    def occur(self) -> None:
        if self.kind == "exception":
            raise MemoryError
        is_kill = self.kind == "kill"
        os.kill(os.getpid(), signal.SIGKILL if is_kill else signal.SIGTERM)
        if self.kind == "sigterm in a long statement":
            threading.Event().wait()


class Script:
    """Halves the rate after each epoch. `sizes` has each loop's batches."""

    def __init__(self, failure: Failure | None = None) -> None:
        torch.manual_seed(0)
        self.model = nn.Sequential(nn.Embedding(BATCHES, 2), nn.Linear(2, 1))
        self.optimizer: Any = torch.optim.SGD(self.model.parameters(), 0.1)
        self.scheduler = self.make_scheduler()
        self.sizes: list[int] = []
        self.epoch = 0
        self._failure = failure

    def make_scheduler(self) -> Any:
        return lr_scheduler.StepLR(self.optimizer, 1, 0.5)

    def start(
        self, placement: str, cluster: Any, name: str, loads: bool = True
    ) -> Any:
        """Without `loads`, external dense layers get no checkpoint."""
        is_plain = placement == "replicate"
        wrap: Any = remote.replicate if is_plain else remote.distribute
        options = {"name": name, "run": "a", "scheduler": self.scheduler}
        options |= OPTIONS[placement]
        if placement == "external" and not loads:
            options["keep_tables"] = True
        self.optimizer = wrap(self.model, self.optimizer, cluster, **options)
        return self.optimizer

    def run(self, placement: str, address: str, file: Path) -> Any:
        """Returns the last weights. The model has the name of `file`."""
        model, sampler = self.model, remote.Sampler(BATCHES, 1, shuffle=False)
        with (
            paramo.connect(address) as cluster,
            self.start(placement, cluster, file.name) as optimizer,
        ):
            if file.exists():
                weights, moments = torch.load(file)
                model.load_state_dict(weights)
                optimizer.load_state_dict(moments)
            elif placement == "external":
                self._save(file)
            self.before_loop()
            while (epoch := optimizer.epoch) < EPOCHS:
                self.epoch = epoch
                self._reach("batches", epoch)
                self.sizes.append(0)
                for [batch] in optimizer.batches(sampler):
                    self.sizes[-1] += 1
                    self.train(epoch, batch)
                if placement == "external":
                    self._save(file)
                self._reach("validate", epoch)
                with torch.no_grad():
                    model(torch.arange(BATCHES))
                self._reach("schedule", epoch)
                self.end_epoch()
                self._reach("next epoch", epoch)
            return model.state_dict()

    def run_plain(self) -> Any:
        for epoch in range(EPOCHS):
            self.epoch = epoch
            for batch in range(BATCHES):
                self.train(epoch, batch)
            self.end_epoch()
        return self.model.state_dict()

    def train(self, epoch: int, batch: int) -> None:
        self._reach("zero_grad", epoch, batch)
        self.optimizer.zero_grad()
        self._reach("backward", epoch, batch)
        (self.model(torch.tensor(batch)) - batch).square().sum().backward()
        self._reach("step", epoch, batch)
        self.optimizer.step()
        self.end_batch(epoch, batch)
        self._reach("next batch", epoch, batch)

    def before_loop(self) -> None:
        pass

    def end_batch(self, epoch: int, batch: int) -> None:
        pass

    def end_epoch(self) -> None:
        self.scheduler.step()

    def _save(self, file: Path) -> None:
        torch.save([self.model.state_dict(), self.optimizer.state_dict()], file)

    def _reach(self, statement: str, epoch: int, batch: Any = None) -> None:
        if self._failure and self._failure[1:] == (statement, epoch, batch):
            self._failure.occur()


class BatchSchedule(Script):
    """Halves the rate after each batch instead."""

    def end_batch(self, epoch: int, batch: int) -> None:
        self._reach("schedule", epoch, batch)
        self.scheduler.step()

    def end_epoch(self) -> None:
        pass


class Chained(Script):
    """A ChainedScheduler has no `last_epoch`."""

    def make_scheduler(self) -> Any:
        warm_up = lr_scheduler.LinearLR(self.optimizer, 0.1, total_iters=2)
        decay = lr_scheduler.ExponentialLR(self.optimizer, 0.8)
        return lr_scheduler.ChainedScheduler([warm_up, decay])


class ChainedByBatch(Chained, BatchSchedule):
    pass


class Stateless:
    """Like a scheduler of timm, it takes its position as an argument."""

    def __init__(self, optimizer: Any, decay: float = 0.5) -> None:
        self.optimizer = optimizer
        self.decay = decay
        for group in optimizer.param_groups:
            group.setdefault("initial_lr", group["lr"])

    def state_dict(self) -> dict[str, float]:
        return {"decay": self.decay}

    def load_state_dict(self, state: dict[str, float]) -> None:
        self.decay = state["decay"]

    def step(self, position: int) -> None:
        for group in self.optimizer.param_groups:
            group["lr"] = group["initial_lr"] * self.decay**position


class ByPosition(Script):
    """Tells its scheduler the next epoch, after each epoch."""

    def make_scheduler(self) -> Any:
        return Stateless(self.optimizer)

    def end_epoch(self) -> None:
        self.scheduler.step(self.epoch + 1)

    def _reach(self, statement: str, epoch: int, batch: Any = None) -> None:
        """A kill must not overtake a save in the background."""
        if self._failure and self._failure.kind == "kill":
            await_save(self.optimizer)
        super()._reach(statement, epoch, batch)


class ByBatchPosition(ByPosition):
    """Tells its scheduler the next step, after each batch."""

    def move_to(self, step: int) -> None:
        self.scheduler.step(step)

    def end_batch(self, epoch: int, batch: int) -> None:
        self._reach("schedule", epoch, batch)
        self.move_to(epoch * BATCHES + batch + 1)

    def end_epoch(self) -> None:
        pass


class FractionalEpochs(ByBatchPosition):
    def make_scheduler(self) -> Any:
        return lr_scheduler.CosineAnnealingWarmRestarts(self.optimizer, 4)

    def move_to(self, step: int) -> None:
        self.scheduler.step(step / BATCHES)


def main(script: type[Script], failure: Failure, *arguments: Any) -> None:
    warnings.simplefilter("error", remote.DifferenceWarning)
    if failure.kind == "sigterm in a long statement":
        preemption.GRACE_SECONDS = 0.01
    script(failure).run(*arguments)
