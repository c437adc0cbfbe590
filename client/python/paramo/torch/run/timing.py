"""Tells a run's job where the time goes, and why no step ends."""

from __future__ import annotations

import contextlib
import os
import threading
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from torch import Tensor, distributed, nn

from paramo.cluster import Cluster
from paramo.errors import FailedPrecondition
from paramo.internal import Link, Membership
from paramo.job import Job
from paramo.listing import Listing
from paramo.step_meter import Phase, StepMeter
from paramo.torch.team import (
    count_collectives,
    has_process_group,
    launcher_rank,
)

_WATCH_SECONDS = 1.0


class RunName(NamedTuple):
    """Names a run in the coordinator's history. Either name may be empty."""

    model: str
    label: str
    begins_run: bool = False  # no earlier start of the run has taken a step
    id: int = 0  # that the model stores for a run with a label


class Timing:
    """The connection times its pulls and pushes, and this adds the rest.

    A thread looks at the model's mode and the worker's place once a second,
    which costs the steps nothing and also works while the loop is blocked.

    Attributes:
        name: is given to each job that the run begins to use.
        rank: returns the rank that the program uses, if it has one.
        collectives: returns the calls of `torch.distributed` so far, if any.
    """

    def __init__(
        self, cluster: Cluster, module: nn.Module | None, name: RunName
    ) -> None:
        self.name = name
        self._batch_examples = 0  # that the loop has received since a step
        self._link = Link(cluster)
        self._module = module
        self.rank: Callable[[], int | None] = partial(_own_rank, self._link)
        self.collectives: Callable[[], int | None] = count_collectives
        self._job: Job | None = None  # from the first step on
        self._was_training = False  # the model's mode at the last step
        self._watcher: threading.Thread | None = None
        self._closed = threading.Event()

    def meter(self) -> StepMeter | None:
        member = Membership(self._job) if self._job else self._link.member
        return member.meter if member else None

    def waiting(self) -> Phase:
        """Counts a block as a wait for other workers."""
        return Phase(self.meter(), "wait")

    def saving(self) -> contextlib.AbstractContextManager[None]:
        meter = self.meter()
        return meter.saving() if meter else contextlib.nullcontext()

    def note_start(self) -> None:
        if meter := self.meter():
            meter.note_start()

    def use(self, job: Job | None) -> None:
        """Takes the run's job or listing, before each step."""
        is_new = job is not self._job
        self._job = job
        if is_new and job and any(self.name):
            Membership(job).name_run(*self.name)
        if is_new and isinstance(job, Listing):
            self.note_start()
            self._link.time_calls_with(self.meter())

    def note_batch(self, examples: int) -> None:
        """Counts a batch of `batches` toward the next step."""
        self._batch_examples += examples

    def take_examples(self, given: int | None) -> int:
        """Returns the examples of the step that begins, or 0 if unknown.

        Args:
            given: the argument of `step`. That is a weight, whose default is 1.
        """
        counted = self._batch_examples
        self._batch_examples = 0
        return counted or (0 if given in (None, 1) else int(given or 0))

    def after_step(self, loss: Any, examples: int) -> None:
        """A job has recorded the step with its push, but a listing has not."""
        if isinstance(self._job, Listing):
            self._job.count_step(_loss_on_host(loss), examples)
        self._was_training = self._module is not None and self._module.training
        if self._watcher is None:
            self._look()
            self._watcher = threading.Thread(
                target=_watch,
                args=(weakref.WeakMethod(self._look), self._closed),
                name="paramo-timing",
                daemon=True,
            )
            self._watcher.start()

    def close(self) -> None:
        self._closed.set()
        if self._watcher and self._watcher is not threading.current_thread():
            self._watcher.join()

    def _look(self) -> None:
        if not (meter := self.meter()):
            return
        module = self._module  # its truth value may call `len`
        if self._was_training and module is not None and not module.training:
            meter.evaluators.add(id(self))
        else:
            meter.evaluators.discard(id(self))
        meter.publish()
        meter.report_place(self.rank(), self.collectives())


def _watch(look: weakref.WeakMethod[Any], closed: threading.Event) -> None:
    """Also ends with a run that the program has dropped without closing it."""
    # The program may close the cluster or destroy its process group meanwhile.
    with contextlib.suppress(FailedPrecondition, ValueError):
        while not closed.wait(_WATCH_SECONDS) and (method := look()):
            method()
            del method


def _own_rank(link: Link) -> int | None:
    if member := link.shared:
        return launcher_rank(member.workers)
    if has_process_group():
        return distributed.get_rank()
    rank = os.getenv("RANK", "")
    return int(rank) if rank.isdecimal() and int(rank) < 1 << 32 else None


def _loss_on_host(loss: Any) -> float | None:
    """Reading a loss from a GPU would wait for that device."""
    if isinstance(loss, Tensor):
        return loss.item() if loss.is_cpu and loss.numel() == 1 else None
    return float(loss) if isinstance(loss, (int, float)) else None
