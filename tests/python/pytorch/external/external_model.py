"""One model under each of PyTorch's wrappers, and in one plain process."""

import contextlib
import copy

import paramo
import paramo.torch as remote
import torch
import torch.distributed.checkpoint as dcp
from torch import distributed, nn
from torch.distributed import pipelining
from torch.distributed.algorithms._checkpoint import checkpoint_wrapper
from torch.distributed.checkpoint import state_dict as states
from torch.distributed.fsdp import fully_shard
from torch.distributed.tensor import parallel
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader

BATCH, ROWS = 8, 32  # the batch is that of all workers
EXAMPLES = torch.randint(
    ROWS, (48, 4), generator=torch.Generator().manual_seed(0)
)
STEPS = EXAMPLES.split(BATCH)
EPOCH = EXAMPLES[: 4 * BATCH]  # of the runs that take two epochs
EPOCH_STEPS = EPOCH.split(BATCH)


class Net(nn.Module):
    """Scores an example's last id. A pipeline stage lacks some modules."""

    def __init__(self, is_tied=True):
        super().__init__()
        torch.manual_seed(0)
        self.items = nn.Embedding(ROWS, 4)
        self.body = nn.Sequential(nn.Linear(4, 8), nn.Tanh(), nn.Linear(8, 4))
        self.head, self.is_tied = nn.Linear(4, 4), is_tied

    def forward(self, hidden=None, ids=None):
        if self.body is not None:
            hidden = self.body(self.items(ids[:, :3])).mean(1)
        if self.head is None:
            return hidden
        scores = self.head(hidden)
        return scores * self.items(ids[:, 3]) if self.is_tied else scores


def loss_of(scores, _=None):
    return (scores.float().sum(1) - 1).square().mean()


def lease_of(kills):
    """Only a run that is killed needs its leases to expire."""
    return 0.5 if kills else 60


def is_last_rank():
    return distributed.get_rank() == distributed.get_world_size() - 1


def plain_optimizer(model):
    """The epsilon keeps rounding errors of tiny gradients small."""
    plain = torch.optim.Adagrad(model.parameters(), 0.1, eps=1e-3)
    return plain, torch.optim.lr_scheduler.ExponentialLR(plain, 0.9)


def one_process(*runs, is_tied=True, after_backward=None):
    """Trains lists of batches; each has a new schedule. Returns the weights."""
    model, moments = Net(is_tied), None
    for batches in runs:
        plain, scheduler = plain_optimizer(model)
        plain.state.update(moments or {})
        for ids in batches:
            plain.zero_grad()
            if ids is not None:  # otherwise the step is skipped
                loss_of(model(ids=ids)).backward()
                if after_backward:
                    after_backward(model)
            plain.step()
            scheduler.step()
        moments = plain.state
    return model.state_dict()


def stored_weights(address, name, is_tied=True, **options):
    """Returns those that `attach` gives the plain model."""
    model = Net(is_tied)
    with (
        paramo.connect(address) as cluster,
        remote.attach(model, name, cluster=cluster, **options),
        torch.no_grad(),
    ):
        weights = {k: x.clone() for k, x in model.named_parameters() if x.ndim}
        return weights | {"items.weight": model.items(torch.arange(ROWS)) + 0}


class Stack(contextlib.ExitStack):
    """A rank's model, wrappers and optimizer.

    `kind` is "ddp", "fsdp" or "hsdp", with "-dense" if the wrapper covers only
    the dense layers, or else "tp", "pp" or "pp-tied". On four ranks, the last
    three have two workers, under FSDP2.
    """

    def __init__(self, kind, address, name, make=plain_optimizer, **options):
        super().__init__()
        self.kind, self.is_pipelined = kind, kind.startswith("pp")
        self.model = self.module = Net(is_tied=kind != "pp")
        self._shard(distributed.get_world_size())
        self.plain, self.scheduler = make(self.model)
        self.cluster = self.enter_context(paramo.connect(address))
        options = {"tables": ["items"], "lease": 60, **options}
        self.optimizer = remote.distribute(
            self.model,
            self.plain,
            self.cluster,
            name=name,
            dense="external",
            scheduler=self.scheduler,
            **options,
        )
        self.push(self.optimizer)
        self._wrap()

    def loader(self, batch=BATCH, examples=EXAMPLES):
        size = self.optimizer.size
        sampler = remote.Sampler(examples, batch // size, shuffle=False)
        return DataLoader(examples, batch_sampler=sampler)

    def own(self, ids):
        return ids.chunk(self.optimizer.size)[self.optimizer.rank]

    def backward(self, ids, scale=lambda loss: loss):
        if not self.is_pipelined:
            scale(loss_of(self.module(ids=ids))).backward()
        elif self.model.head is None:
            self._schedule.step(ids, ids=ids)
        else:
            self._schedule.step(target=ids, ids=ids)

    def step(self, ids):
        self.optimizer.zero_grad()
        self.backward(ids)
        self.optimizer.step()
        if self.scheduler:
            self.scheduler.step()

    def save(self, folder, save=dcp.save):
        return save(self._state(), checkpoint_id=folder)

    def load(self, folder):
        dcp.load(state := self._state(), checkpoint_id=folder)
        states.set_state_dict(
            self.model,
            self.optimizer,
            model_state_dict=state["model"],
            optim_state_dict=state["optimizer"],
            options=self._options(),
        )

    def weights(self):
        full = states.StateDictOptions(full_state_dict=True)
        found = states.get_model_state_dict(self.model, options=full)
        if self.model.items is not None:
            found["items.weight"] = self.model.items(torch.arange(ROWS))
        return copy.deepcopy({k: x.detach() + 0 for k, x in found.items()})

    def _options(self):
        flatten = self.is_pipelined  # the stages' groups have the same keys
        return states.StateDictOptions(flatten_optimizer_state_dict=flatten)

    def _state(self):
        parts = self.model, self.optimizer
        found = states.get_state_dict(*parts, options=self._options())
        return dict(zip(("model", "optimizer"), found, strict=True))

    def _shard(self, size):
        model, kind = self.model, self.kind
        if kind.startswith("ddp"):
            return
        if kind.startswith("fsdp"):
            mesh = distributed.init_device_mesh("cpu", (size,))
        else:
            self._grid = grid = distributed.init_device_mesh(
                "cpu", (size // 2, 2), mesh_dim_names=("outer", "inner")
            )
            mesh = grid if kind.startswith("hsdp") else grid["outer"]
        if kind == "tp":
            plan = {
                "0": parallel.ColwiseParallel(),
                "2": parallel.RowwiseParallel(),
            }
            parallel.parallelize_module(model.body, grid["inner"], plan)
        elif self.is_pipelined and grid["inner"].get_local_rank():
            model.body = None
            model.items = model.items if model.is_tied else None
        elif self.is_pipelined:
            model.head = None
        if kind.endswith("sdp-dense"):
            model.body = checkpoint_wrapper.checkpoint_wrapper(model.body)
            fully_shard(model.body, mesh=mesh)
            fully_shard(model.head, mesh=mesh)
        elif kind.endswith("sdp") or size > 2:
            tables = {model.items.weight} if model.items else set()
            fully_shard(model, mesh=mesh, ignored_params=tables)

    def _wrap(self):
        model = self.model
        if self.kind == "ddp":
            self.module = DistributedDataParallel(model)
        elif self.kind == "ddp-dense":
            model.body = DistributedDataParallel(model.body)
            model.head = DistributedDataParallel(model.head)
        elif self.is_pipelined:
            index, group = self._grid.get_local_rank(1), self._grid.get_group(1)
            stage = pipelining.PipelineStage(
                model, index, 2, torch.device("cpu"), group=group
            )
            self._schedule = pipelining.Schedule1F1B(stage, 2, loss_fn=loss_of)
