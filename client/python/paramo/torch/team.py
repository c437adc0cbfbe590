"""The workers that train together: one, a job's or a process group's."""

from __future__ import annotations

import contextlib
import io
import math
import os
import time
import weakref
from collections.abc import Callable
from typing import Any, TypeVar

import numpy as np
import torch
from torch import Tensor, distributed

from paramo.cluster import Cluster
from paramo.errors import DeadlineExceeded, NotFound, Unavailable
from paramo.internal import Link, Membership
from paramo.job import Job
from paramo.table import Table
from paramo.torch.cpu_group import CpuGroup, count_calls
from paramo.torch.messages import invalid, warn
from paramo.torch.private import collectives_of, tree_map_only
from paramo.torch.registry import registry

T = TypeVar("T")
Task = Callable[[], object]

# The stored tables of unfinished jobs have this width and these keys.
_MARK_DIM = 1024
_MARK_KEY = (1 << 62) + 1
# A worker's mark has three numbers, each as two 16-bit halves: the step after
# its last empty one, that of its first late load, and its session. Each rank
# has a row for its empty steps, and the rows for `post_step` follow those.
_MARK_FIELDS = 3
_SESSIONS = 1 << 32
# How long a worker waits for its peers before it reads their marks. A load
# takes an empty step for each table, so one is often followed by another.
PATIENCE_SECONDS = 1.0
PATIENCE_SECONDS_MIN = 0.05
_PATIENCE_SECONDS_MAX = 16.0
# The empty steps of each job, and the step at which it refused a change.
_empty_steps = weakref.WeakKeyDictionary[Job, int]()
_refused_at = weakref.WeakKeyDictionary[Job, int]()
# The workers of each job that announced its last empty step.
_assigners = weakref.WeakKeyDictionary[Job, int]()
# The empty step of the first load after a batch: of this worker, and of any.
_own_late_load = weakref.WeakKeyDictionary[Job, int]()
_any_late_load = weakref.WeakKeyDictionary[Job, float]()


class Team:
    """A worker without peers, and the interface of the other teams.

    Attributes:
        is_exclusive: they are the ranks of a run with dense="external".
        keeps_rows: the tables ignore a checkpoint that the program loads.
        pauses_for_snapshots: a snapshot waits until the workers have paused.
        snapshots: takes them for `state_dict`, if the workers share them.
    """

    is_exclusive = keeps_rows = pauses_for_snapshots = False
    snapshots: Any = None

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    @property
    def rank(self) -> int | None:
        """None for a worker without peers."""
        return None

    @property
    def size(self) -> int:
        return 1

    @property
    def own_rank(self) -> int:
        """As the program knows it, so that 0 is the leader."""
        return self.rank or 0

    @property
    def is_leader(self) -> bool:
        return not self.own_rank

    @property
    def is_rejoining(self) -> bool:
        """Whether the peers may be training, and so reach no setup barrier."""
        member = Link(self._cluster).shared
        return member is not None and member.is_rejoining

    @property
    def has_joined_late(self) -> bool:
        """Whether it has taken its state from a group that was training."""
        return False

    def may_have_started(self) -> bool:
        """Whether a peer can be past its setup while this worker is not."""
        return os.getenv("WORLD_SIZE", "1") != "1"

    def awaits_setup(self) -> bool:
        """Whether the peers, if there are any, write nothing during `once`."""
        return not self.may_have_started()

    def has_lost_worker(self) -> bool:
        """Whether one has left or died since they began."""
        return False

    def start(self, begin: Task) -> None:
        """Runs `begin` on each worker that must read the stored model."""
        begin()

    def once(self, task: Task) -> None:
        """Runs `task` on the leader while the other workers wait."""
        task()

    def write_alike(self, table: str, task: Task) -> None:
        """Follows `prepare_assign`. The `task` of any one worker suffices."""
        task()

    def write_once(self, table: str, task: Task) -> None:
        """As `write_alike`, but only one of the workers that have the table of
        this name runs `task`, while the others wait."""
        self.once(task)

    def write_together(self, table: str, task: Task) -> bool:
        """As `write_once`, for a change that every worker must follow. Returns
        False, without running `task`, if a live worker omits the call."""
        if has_all := self.load_together():
            self.write_once(table, task)
        return has_all

    def agree_on(self, table: str, question: Callable[[], T]) -> T:
        """Returns what the cluster answers to the workers that have a table."""
        return question()

    def load_together(self) -> bool:
        """Whether all workers are known to have called `prepare_assign`."""
        return True

    def gather(self, value: Any) -> list[Any]:
        """Returns the live workers' values (containers of tensors) by rank."""
        return [value]

    def launch_marks(self, own: T) -> list[T]:
        """Returns the mark of each rank that restarts together with this one.

        All workers that begin a run call it. See run/launch.py.
        """
        return [own]

    def allow_loads(self) -> None:
        """Accepts a load before the first step, unless peers are training.

        A restart repeats the script's set-up of a table, which must not count.
        A new run's load counts, and so does an own or a whole checkpoint.
        """

    def prepare_assign(self) -> bool:
        """Orders a change of weights. Returns False if it must be left out."""
        return True

    def prepare_usual(self) -> bool:
        """As `prepare_assign`, for a write that follows every step. A peer that
        sits out the step, or is closing, does not make that write."""
        return self.prepare_assign()

    def prepare_load(self, has_read: bool) -> tuple[bool, bool]:
        """Returns the result of `prepare_assign`, and whether a loading worker
        is known to have taken a batch. `has_read` says so for this worker."""
        return self.prepare_assign(), has_read

    def assign(self, task: Task) -> None:
        """Assigns values that each worker has computed from the current."""
        if self.prepare_assign():
            task()


class ProcessTeam(Team):
    """The ranks of the default process group of `torch.distributed`."""

    @property
    def rank(self) -> int:
        return distributed.get_rank()

    @property
    def size(self) -> int:
        return distributed.get_world_size()

    def awaits_setup(self) -> bool:
        return True

    def once(self, task: Task) -> None:
        self._barrier()
        if self.is_leader:
            task()
        self._barrier()

    def gather(self, value: Any) -> list[Any]:
        # A pickled GPU tensor would be loaded onto the sender's GPU.
        on_host = tree_map_only(Tensor, Tensor.cpu, value)
        values = CpuGroup.of().gather(on_host)
        Link(self._cluster).note_barrier()
        return values

    def launch_marks(self, own: T) -> list[T]:
        return self.gather(own)

    def assign(self, task: Task) -> None:
        self.once(task)

    def _barrier(self) -> None:
        CpuGroup.of().barrier()
        Link(self._cluster).note_barrier()


class JobTeam(Team):
    """The members of a job, which numbers them in order of arrival."""

    def __init__(self, cluster: Cluster, member: Membership) -> None:
        self._cluster = cluster
        self._member = member
        self._job = member.job

    @property
    def rank(self) -> int:
        return self._job.rank

    @property
    def size(self) -> int:
        return self._member.workers

    @property
    def own_rank(self) -> int:
        """That of the launcher, or else of the job."""
        own = launcher_rank(self._member.workers)
        return self.rank if own is None else own

    def may_have_started(self) -> bool:
        return self.is_rejoining

    def launch_marks(self, own: T) -> list[T]:
        if has_process_group() and distributed.get_world_size() == self.size:
            return CpuGroup.of().gather(own)
        return [own]

    def has_lost_worker(self) -> bool:
        live = len(self._live_ranks())
        return self._job.phase == "running" and live < self.size

    def once(self, task: Task) -> None:
        try:
            self._member.meet("torch-before", self.is_leader)
        except DeadlineExceeded as error:
            error.hint = f"start all {self.size} workers, or change workers="
            raise
        if self.is_leader:
            task()
        self._member.meet("torch-after", self.is_leader)

    def gather(self, value: Any) -> list[Any]:
        job = self._job
        mailbox = Link(self._cluster).mailbox(job.name)
        patience = PATIENCE_SECONDS
        while True:
            stream = io.BytesIO()
            torch.save((job.step, value), stream)
            mailbox.write(job.rank, stream.getvalue())
            if (step := self._await_mail(patience)) is None:
                break
            self.catch_up(step)
            patience = PATIENCE_SECONDS_MIN
        messages = mailbox.read(range(self._member.workers))
        job.barrier("mail-read")
        mailbox.delete(job.rank)
        loaded = (
            torch.load(io.BytesIO(messages[x]), "cpu", weights_only=True)
            for x in sorted(messages)
        )
        # A crashed worker may have left a message of an earlier step.
        return [value for step, value in loaded if step == job.step]

    def prepare_usual(self) -> bool:
        return self.prepare_assign(is_usual=True)

    def prepare_assign(self, is_usual: bool = False) -> bool:
        """Ends an empty step, which the following assign waits for.

        Otherwise a slow peer could pull the assigned weights and modify them
        again. Unlike a barrier, this also works if only one worker assigns. A
        worker that has just rejoined its training peers must not assign.
        """
        job = self._job
        workers = self._member.workers
        if _refused_at.get(job) == job.step:
            return False
        empty = _empty_steps.get(job, 0)
        is_new = 0 < self._member.first_clock == job.step - empty
        _empty_steps[job] = empty + 1
        count = _assigners[job] = self._end_empty_step()
        if count >= workers:
            return True
        shared = registry(self._cluster)
        if is_new and any(x.dense.moved() for x in shared.pipelines):
            shared.lone_assigners = count
            _refused_at[job] = job.step
            warn(
                f"this worker rejoined job {job.name!r} while its peers train, "
                "so the weights that it loads or sets before its first step "
                "are ignored; load them before distribute instead"
            )
            return False
        if self._member.policy == "bsp" and self._has_training_peer(count):
            shared.lone_assigners = count
            dense = (x.dense for x in shared.pipelines)
            if not is_usual or any(x.moved(ignores_own=True) for x in dense):
                warn(
                    f"only {count} of {workers} workers load or change weights "
                    "in this step. The change reaches all of them, and "
                    "overwrites the steps that the others take meanwhile; make "
                    "it on every worker, or on rank 0 before distribute"
                )
        return True

    def prepare_load(self, has_read: bool) -> tuple[bool, bool]:
        """A mark has a step and not a flag, because a fast worker may write its
        next mark before a peer has read this one."""
        job = self._job
        step = self._job.step + 1
        _own_late_load[job] = (_own_late_load.get(job) or step) * has_read
        is_accepted = self.prepare_assign()
        is_late = self.load_together() and _any_late_load[job] <= step
        return is_accepted, has_read or is_late

    def write_once(self, table: str, task: Task) -> None:
        """Under BSP, a worker knows whether the others will meet it."""
        if self._member.policy == "bsp" and not self.load_together():
            task()
        else:
            self.once(task)

    def write_together(self, table: str, task: Task) -> bool:
        """Without BSP, a worker that does not make the call lets the barrier
        pass only by leaving."""
        job = self._job
        expected = self._live_ranks()
        is_bsp = self._member.policy == "bsp"
        if is_bsp and _assigners[job] < len(expected):
            return False
        job.barrier("write-before")
        live = self._live_ranks()
        if not is_bsp and live != expected:
            return False
        if self.rank == min(live):
            task()
        job.barrier("write-after")
        return True

    def load_together(self) -> bool:
        has_all = _assigners.get(self._job, 0) >= self.size
        return has_all and self._member.policy == "bsp"

    def post_step(self) -> None:
        """Tells the peers that this worker meets nobody in the present step,
        because it did so before an empty step that they have not taken."""
        self._write_mark(self.size + self.rank, self._job.step + 1)

    def step_of_waiting_peer(self, lead: int = 1) -> int | None:
        """Returns the step that a peer has reached through a change of weights,
        if it lies at least `lead` steps ahead. Under BSP that peer waits for
        this worker's step."""
        if self._member.policy != "bsp":
            return None
        sessions = self._member.sessions(fetch=False)[1]
        live = {x.id % _SESSIONS for x in sessions if x.is_live}
        # The table exists once a worker has taken an empty step. The caller's
        # own timeout covers an outage.
        with (
            contextlib.suppress(NotFound, DeadlineExceeded, Unavailable),
            Link(self._cluster).outside_job(),
        ):
            table = self._cluster.table(f"{self._job.name}.exchange")
            for step, _, session in _read_marks(table, 2 * self.size):
                if step >= self._job.step + lead and session in live:
                    return step
        return None

    def catch_up(self, step: int) -> None:
        """Takes the empty steps that a peer has taken without this worker."""
        job = self._job
        for pipeline in registry(self._cluster).pipelines:
            pipeline.steps.drain()
        _empty_steps[job] = _empty_steps.get(job, 0) + step - job.step
        self._member.skip_to(step)

    def _await_mail(self, patience: float) -> int | None:
        """Returns None once all workers have written their messages, or else
        the result of `step_of_waiting_peer`."""
        if self._member.policy != "bsp":
            self._job.barrier("mail-written")
            return None
        deadline = time.monotonic() + self._job._timeout
        while (left := deadline - time.monotonic()) > patience:
            with contextlib.suppress(DeadlineExceeded, Unavailable):
                self._job.barrier("mail-written", patience)
                return None
            if step := self.step_of_waiting_peer():
                return step
            patience = min(2 * patience, _PATIENCE_SECONDS_MAX)
        self._job.barrier("mail-written", max(left, PATIENCE_SECONDS_MIN))
        return None

    def _live_ranks(self) -> set[int]:
        sessions = self._member.sessions(fetch=True)[1]
        return {x.rank for x in sessions if x.is_live}

    def _has_training_peer(self, assigners: int) -> bool:
        """Returns False if the others have left without a further step."""
        live = len(self._live_ranks())
        pipelines = registry(self._cluster).pipelines
        return assigners < live or any(x.dense.moved() for x in pipelines)

    def _end_empty_step(self) -> int:
        """Returns the number of workers that have announced one too."""
        job = self._job
        step = job.step + 1
        table = self._write_mark(job.rank, step)
        self._member.skip_to(step)
        marks = _read_marks(table, self.size)
        _any_late_load[job] = min(late or math.inf for _, late, _ in marks)
        return sum(last >= step for last, _, _ in marks)

    def _write_mark(self, row: int, step: int) -> Table:
        job = self._job
        name = f"{job.name}.exchange"
        table = Link(self._cluster).create_table(name, _MARK_DIM, seed=1)
        sessions = self._member.sessions(fetch=False)[1]
        own = (x.id for x in sessions if x.is_live and x.rank == job.rank)
        fields = step, _own_late_load.get(job, 0), next(own, 0) % _SESSIONS
        halves = [half for x in fields for half in divmod(x, 1 << 16)]
        mark = np.zeros((1, table.dim), np.float32)
        mark[0, : len(halves)] = halves
        table.assign([_MARK_KEY + row], mark)
        return table


def _read_marks(table: Table, rows: int) -> list[list[int]]:
    marks = table.pull(np.arange(rows) + _MARK_KEY, codec="f32")
    halves = marks[:, : 2 * _MARK_FIELDS].astype(np.int64)
    fields: list[list[int]] = (halves[:, ::2] << 16 | halves[:, 1::2]).tolist()
    return fields


def team_of(cluster: Cluster) -> Team:
    """Returns the team that trains a connection's tables at the moment."""
    team: Team | None = registry(cluster).team
    if team is None and (member := Link(cluster).shared):
        return JobTeam(cluster, member)
    return team or (ProcessTeam if uses_ddp(cluster) else Team)(cluster)


def has_process_group() -> bool:
    return (
        distributed.is_available()
        and distributed.is_initialized()
        and distributed.get_world_size() > 1
    )


def count_collectives() -> int | None:
    """Counts the calls that this rank has begun in the default group, and in
    Paramo's own group of all ranks."""
    group = distributed.is_available() and distributed.group.WORLD
    count = collectives_of(group) if group and group.size() > 1 else None
    return None if count is None else count + count_calls(group)


def uses_ddp(cluster: Cluster) -> bool:
    return has_process_group() and Link(cluster).member is None


def await_process_group(cluster: Cluster, job: str, workers: int) -> None:
    """Lets the ranks of a process group resume their job at the same step.

    They restart together, so the job's live members are dead predecessors. A
    rank that joined beside one would begin later than its peers, and they would
    wait for it in a collective.
    """
    if has_process_group() and distributed.get_world_size() == workers:
        Link(cluster).await_leases(job)
        CpuGroup.of().barrier()


def count_workers(workers: int | None) -> int:
    """Returns `workers=`, whose default is the size of the process group, or
    else $WORLD_SIZE. Some platforms count pods in that variable.

    Raises:
        InvalidArgument: the two defaults disagree.
    """
    if workers is not None:
        return workers
    text = os.getenv("WORLD_SIZE", "")
    launched = max(int(text), 1) if text.isdecimal() else None
    if not (distributed.is_available() and distributed.is_initialized()):
        return launched or 1
    size = distributed.get_world_size()
    if launched not in (None, size):
        raise invalid(
            f"$WORLD_SIZE is {launched}, but the process group has {size}",
            f"pass workers={size}, or however many workers train this model",
        )
    return size


def launcher_rank(workers: int) -> int | None:
    """Returns the rank in the process group, or else $RANK, if the launcher has
    started this many workers."""
    if has_process_group() and distributed.get_world_size() == workers:
        return distributed.get_rank()
    rank = os.getenv("RANK", "")
    is_known = rank.isdecimal() and os.getenv("WORLD_SIZE") == str(workers)
    return int(rank) if is_known else None
