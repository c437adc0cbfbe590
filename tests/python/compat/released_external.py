"""The runs with dense="external" in RELEASE-external.tar.xz.

The archive has a checkpoint of each style in CHECKPOINTS, and a snapshot of the
cluster, in which those runs are one step further. The snapshot also has a run
that `paramo job stop` has ended. Two ranks wrote all of them.
Committed archives depend on everything defined here and in released_runs.py.
"""

import contextlib
import os
import tempfile
from pathlib import Path

import released_runs as runs
import torch
import torch.distributed.checkpoint as dcp
from support.jobs import cli
from support.rank_pool import RankPool
from support.waiting import TIMEOUT, wait_until
from torch import distributed, nn
from torch.distributed import fsdp
from torch.distributed.checkpoint import state_dict as states
from torch.nn.parallel import DistributedDataParallel

import paramo
import paramo.torch

# Each is the name of a model and of its checkpoint.
CHECKPOINTS = ["save-inline", "save-snapshots", "dcp-inline", "dcp-snapshots"]
STOPPED = "stopped"
# A checkpoint contains this URL. It is relative, so that the archive works in
# any directory.
ROW_STORE = "rows"
HASHED_KEYS = torch.arange(runs.ROWS) << 40
HASHED_START = 0.5


class Net(runs.Net):
    """Adds a table with hashed keys, which a checkpoint stores differently.

    Without `table_options`, a plain embedding takes its place.
    """

    def __init__(self, seed, **table_options):
        super().__init__(seed)
        if table_options:
            init = paramo.Constant(HASHED_START)
            rule = paramo.Adagrad(**runs.ADAGRAD)
            self.keys = HASHED_KEYS
            self.tags = paramo.torch.Embedding(
                None, runs.DIM, rule=rule, init=init, **table_options
            )
        else:
            self.keys = torch.arange(runs.ROWS)
            self.tags = nn.Embedding(runs.ROWS, runs.DIM)
            nn.init.constant_(self.tags.weight, HASHED_START)

    def rows(self):
        return super().rows() * self.tags(self.keys)


class Run(contextlib.ExitStack):
    """One rank's part of a run, under DDP or FSDP2."""

    def __init__(self, directory, address, name, label, seed, sharded=False):
        super().__init__()
        os.chdir(directory)
        self.name = name
        cluster = self.enter_context(paramo.connect(address))
        store = {"snapshots": ROW_STORE} if name.endswith("snapshots") else {}
        self.model = Net(seed, cluster=cluster, name=f"{name}-tags", **store)
        if sharded:
            mesh = distributed.init_device_mesh("cpu", (2,))
            fsdp.fully_shard(self.model.head, mesh=mesh)
        plain, self.scheduler = runs.plain_optimizer(self.model)
        self.optimizer = paramo.torch.distribute(
            self.model,
            plain,
            cluster,
            name=name,
            run=label,
            existing="resume",
            dense="external",
            scheduler=self.scheduler,
            tables=["items"],
            table_options={"items": store},
            lease=TIMEOUT,
        )
        self.push(self.optimizer)
        self._module = self.model
        if not sharded:
            self._module = DistributedDataParallel(self.model)

    def train(self, *after_step):
        parts = self._module, self.optimizer, self.scheduler
        return runs.train(*parts, *after_step)

    def save(self):
        if self.name.startswith("dcp"):
            dcp.save(self._distributed_state(), checkpoint_id=self.name)
        elif distributed.get_rank() == 0:
            state = self.model.state_dict(), self.optimizer.state_dict()
            torch.save(state, f"{self.name}.pt")

    def load(self):
        if self.name.startswith("dcp"):
            state = self._distributed_state()
            dcp.load(state, checkpoint_id=self.name)
            states.set_state_dict(
                self.model,
                self.optimizer,
                model_state_dict=state["model"],
                optim_state_dict=state["optimizer"],
            )
        else:
            model, optimizer = torch.load(f"{self.name}.pt", weights_only=True)
            self.model.load_state_dict(model)
            self.optimizer.load_state_dict(optimizer)

    def _distributed_state(self):
        found = states.get_state_dict(self.model, self.optimizer)
        return dict(zip(("model", "optimizer"), found, strict=True))


def write(directory):
    with (
        tempfile.TemporaryDirectory() as root,
        contextlib.closing(RankPool(Path(root), __name__)) as ranks,
        paramo.LocalCluster(shards=1) as local,
        paramo.connect(local) as cluster,
    ):
        for name in CHECKPOINTS:
            ranks.run(2, _save_and_fail, directory, local.address, name)
        ranks.run(2, _stop, directory, local.address)
        cluster.snapshot("external", directory / "cluster")


def _save_and_fail(directory, address, name):
    def after_step():
        if run.optimizer.steps > runs.STORED_STEPS:
            raise runs.Interrupted
        if run.optimizer.steps == runs.STORED_STEPS:
            run.save()

    sharded = name.startswith("dcp")
    with (
        contextlib.suppress(runs.Interrupted),
        Run(directory, address, name, "monday", 0, sharded) as run,
    ):
        run.train(after_step)


def _stop(directory, address):
    def after_step():
        """The ranks take one more step after the command."""
        optimizer = run.optimizer
        if optimizer.steps == runs.STORED_STEPS - 1 and optimizer.rank == 0:
            job = optimizer._paramo_run.job
            cli(address, "job", "stop", job.name)
            wait_until(lambda: job.phase == "stopped")

    with (
        contextlib.suppress(paramo.torch.RunStopped),
        Run(directory, address, STOPPED, "monday", 0) as run,
    ):
        run.train(after_step)
