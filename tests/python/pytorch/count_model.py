"""Worker processes of a model in which each weight counts one example."""

import contextlib
import ctypes
import dataclasses
import os
import re
import signal
import sys
import time
import warnings

import torch
from support.processes import fork_context
from torch import nn

import paramo
import paramo.torch
from paramo import _core

WAIT = 300  # seconds; only a hang takes that long
SPREAD = 64  # puts the dense counters into several blocks, and so shards
BALLAST = 100_000  # rows of 256 bytes, so that a push takes many requests
PARTITIONS = 3
PUBLISH_STEPS = 12
EXPIRED = 3  # the exit status of a worker whose job has given up on it
# Seconds before a step without credit. Each such step waits longer, so that a
# slow start of a peer uses up little of the run.
_PAUSE, _PAUSE_MAX = 0.2, 2.0
_EXPIRY = re.compile(
    "declared dead|a member|was removed|left its job|incarnation"
)
POLICIES = {"bsp": paramo.BSP(), "ssp": paramo.SSP(2), "async": paramo.Async()}
PLACEMENTS = (*POLICIES, "hybrid", "replicate")

context = fork_context("paramo.torch")


class Counter(nn.Module):
    def __init__(self, examples, has_tables, initial=0):
        super().__init__()
        counts = torch.full((examples, 1), float(initial))
        self.table = nn.Embedding(examples, 1, _weight=counts)
        self.dense = nn.Parameter(counts.repeat(1, SPREAD))
        if has_tables:
            self.ballast = nn.Embedding(BALLAST, 64, device="meta")

    def forward(self, ids):
        return -(self.table(ids).sum() + self.dense[ids, 0].sum())

    def counts(self):
        """Returns [2, examples]: those of the table and of the dense layer."""
        with torch.no_grad():
            rows = self.table(torch.arange(len(self.dense)))[:, 0]
            return torch.stack([rows, self.dense[:, 0]]).round().int()


@dataclasses.dataclass(frozen=True)
class Program:
    """A training script. Its optimizer adds 1 wherever there is a gradient."""

    name: str
    placement: str
    source: str = "sampler"
    staleness: int | None = None  # None: no prefetch
    accumulate: int | None = None
    averages: bool = False
    examples: int = 600
    batch: int = 3
    epochs: int = 1
    workers: int = 1
    lease: float = 2.0
    is_large: bool = False  # each step also pushes all of the ballast
    versions: str | None = None  # a store to which it publishes regularly
    run: str | None = None
    existing: str = "resume"
    initial: int = 0  # the counts in the script's own module

    def open(self, cluster, **options):
        has_tables = self.placement != "replicate"
        model = Counter(self.examples, has_tables, self.initial)
        plain = torch.optim.RMSprop(model.parameters(), 1, alpha=0, eps=1e-20)
        options = {"existing": self.existing, "timeout": WAIT, **options}
        options |= {"name": self.name, "workers": self.workers, "run": self.run}
        if self.placement in POLICIES:
            options |= {"sync": POLICIES[self.placement]}
        else:
            options |= {"lease": self.lease, "checkpoint_steps": 16}
        if self.placement == "replicate":
            return model, paramo.torch.replicate(
                model, plain, cluster, **options
            )
        options |= {"dense": "allreduce"} if self.placement == "hybrid" else {}
        options |= {"tables": ["table", "ballast"]}
        return model, paramo.torch.distribute(model, plain, cluster, **options)

    def read(self, partition, offset):
        """A record takes three bytes."""
        own = range(partition, self.examples, PARTITIONS)
        for number in range(offset // 3, len(own)):
            yield own[number], 3 * (number + 1)

    def batches(self, model, optimizer):
        if self.source == "stream":
            data = paramo.torch.Stream(
                range(PARTITIONS), self.read, self.batch, follow=False
            )
        else:
            sampler = paramo.torch.Sampler(self.examples, self.batch)
            data = torch.utils.data.DataLoader(
                range(self.examples), batch_sampler=sampler
            )
        if self.staleness is not None and self.placement != "replicate":
            data = optimizer.prefetch(
                data, staleness=self.staleness, keys=lambda x: {model.table: x}
            )
        for item in optimizer.batches(data, accumulate=self.accumulate):
            yield item if self.accumulate else [item]

    def train(self, model, optimizer, before_step=lambda batches: None):
        while optimizer.epoch < self.epochs:
            for batches in self.batches(model, optimizer):
                optimizer.zero_grad()
                for ids in batches[:-1]:
                    with optimizer.no_sync():
                        model(ids).backward()
                model(batches[-1]).backward()
                if self.averages:
                    optimizer.average_gradients()
                if self.is_large:
                    model.ballast(torch.arange(BALLAST)).sum().backward()
                before_step(batches)
                optimizer.step()
                if self.versions and optimizer.steps % PUBLISH_STEPS == 0:
                    optimizer.publish(self.versions)

    def counts(self, cluster, name=None):
        model = Counter(self.examples, self.placement != "replicate")
        paramo.torch.attach(model, name or self.name, cluster)
        return model.counts()


class Shared(ctypes.Structure):
    """Attributes:
    credit: the steps up to which the worker runs at full speed.
    went_back: it has lost steps that only killed workers had.
    """

    _fields_ = [
        (name, ctypes.c_int64)
        for name in ("steps", "credit", "is_open", "went_back")
    ]


class Worker:
    def __init__(self, address, program, faults=None):
        """`faults` then controls the worker's fault points."""
        self.shared = context.RawValue(Shared)
        self.process = context.Process(
            target=_work,
            args=(address, program, self.shared, faults and faults.directory),
            daemon=True,
        )
        self.process.start()

    def allow(self, steps):
        self.shared.credit = self.shared.steps + steps

    def send(self, number):
        with contextlib.suppress(ProcessLookupError):
            if self.process.is_alive():
                os.kill(self.process.pid, number)

    def join(self):
        self.process.join(WAIT)
        assert self.process.exitcode is not None
        return self.process.exitcode


def _work(address, program, shared, fault_directory):
    def before_step(_):
        # Without credit it only slows down, since peers may need its steps.
        began = time.monotonic()
        while time.monotonic() < began + min(
            _PAUSE * (shared.steps + 1 - shared.credit), _PAUSE_MAX
        ):
            time.sleep(_PAUSE / 3)
        shared.steps += 1

    def note(message, *_):
        shared.went_back |= "were ahead are gone" in str(message)

    os.environ["PARAMO_SHM"] = "off"  # as for a worker on another host
    if fault_directory:
        _core.enable_fault_points(str(fault_directory))
    signal.signal(signal.SIGINT, signal.default_int_handler)
    torch.set_num_threads(1)
    warnings.showwarning = note
    with paramo.connect(address, timeout=WAIT, deadline=WAIT) as cluster:
        try:
            model, optimizer = program.open(cluster)
            shared.is_open = True
            with optimizer:
                program.train(model, optimizer, before_step)
        except KeyboardInterrupt:
            sys.exit(128 + signal.SIGINT)
        except (paramo.FailedPrecondition, paramo.NotFound) as error:
            if "is finished" in error.message:
                return
            if "died during the start" in error.message:
                sys.exit(EXPIRED)
            if program.placement not in POLICIES or not _EXPIRY.search(
                str(error)
            ):
                raise
            sys.exit(EXPIRED)


def tear_push(faults, at_push, pid):
    """Kills a worker when only some shards have acknowledged its next push.

    `at_push` holds it at run.step.pushing, and is released.
    """
    with (
        faults.hold("client.push.odd_shards", pid=pid),
        faults.hold("client.push.partly_acknowledged", pid=pid) as torn,
    ):
        at_push.release()
        torn.kill()
