"""The model of the life-cycle tests, and its oracle in plain PyTorch."""

import copy
import dataclasses

import torch
from torch import nn

import paramo
import paramo.torch

ITEMS, DIM = 12, 3
USERS = torch.tensor([10**15 + 7, -3, 2**40, 99, 5])  # hashed keys
FREEZABLE = ("items", "first", "norm", "tied", "unused")
TOLERANCES = {"rtol": 2e-3, "atol": 2e-4}


class Net(nn.Module):
    """Has a table, hashed keys, BatchNorm, a tied and an unused layer."""

    def __init__(self, seed, users=None):
        super().__init__()
        self.items = nn.Embedding(ITEMS, DIM)
        self.first = nn.Linear(2, DIM, bias=False)
        self.norm = nn.BatchNorm1d(DIM)
        self.tied, self.twin = nn.Linear(DIM, DIM), nn.Linear(DIM, DIM)
        self.twin.weight = self.tied.weight
        self.unused = nn.Linear(DIM, 1)
        self.users = nn.Embedding(len(USERS), DIM)
        random = torch.Generator().manual_seed(seed)
        for parameter in self.parameters():
            parameter.data.normal_(0, 0.5, generator=random)
        self.register_buffer("scale", torch.rand(DIM, generator=random) + 0.5)
        self.is_hashed = users is not None
        if users is not None:
            self.users = users

    def forward(self, batch):
        """Returns the mean loss."""
        items, users, features, labels = batch
        keys = USERS[users] if self.is_hashed else users
        rows = self.items(items) + self.users(keys)
        hidden = self.norm(self.first(features)) * self.scale + rows
        output = self.twin(self.tied(hidden).tanh()).sum(1)
        return nn.functional.mse_loss(output, labels)

    def values(self):
        """Returns all parameters and buffers, with the hashed rows by index."""
        found = {
            name: tensor.detach().clone()
            for name, tensor in (
                *self.named_parameters(),
                *self.named_buffers(),
            )
            if not (self.is_hashed and name == "users.weight")
        }
        if self.is_hashed:
            with torch.no_grad():
                found["users.weight"] = self.users(USERS).clone()
        return found

    def freeze(self, names):
        for name in FREEZABLE:
            getattr(self, name).requires_grad_(name not in names)


def _is_close(found, expected):
    """Makes the check of `assert_close` at a tenth of its cost."""
    if isinstance(expected, dict):
        return found.keys() == expected.keys() and all(
            _is_close(found[key], x) for key, x in expected.items()
        )
    is_alike = (found.shape, found.dtype) == (expected.shape, expected.dtype)
    return is_alike and torch.allclose(found, expected, **TOLERANCES)


def assert_same(found, expected, what):
    if not _is_close(found, expected):
        torch.testing.assert_close(
            found, expected, **TOLERANCES, msg=lambda text: f"{what}: {text}"
        )


def batch_of(seed, worker):
    """Workers share the features, so that their statistics are the same."""
    shared = torch.Generator().manual_seed(seed)
    own = torch.Generator().manual_seed(2 * seed + worker + 1)
    return (
        torch.randint(ITEMS, (4,), generator=own),
        torch.randint(len(USERS), (4,), generator=own),
        torch.randn(4, 2, generator=shared),
        torch.randn(4, generator=own),
    )


def optimizer_of(model, kind, rate):
    if kind == "sgd":
        return torch.optim.SGD(model.parameters(), rate)
    return torch.optim.Adagrad(model.parameters(), rate, eps=1e-2)


@dataclasses.dataclass
class Oracle:
    """What a model in the cluster must be, and how its program is set up."""

    model: Net
    optimizer: torch.optim.Optimizer
    placement: str
    kind: str
    users: str  # the name that the program gives to the hashed table
    rate: float = 0.05
    frozen: frozenset = frozenset()
    steps: int = 0
    checkpoint: tuple | None = None  # of the workers, and of the oracle
    runs: list = dataclasses.field(default_factory=list)  # as `show` has them
    existing: str | None = None  # the argument of the last labelled run

    @property
    def label(self):
        return self.runs[-1]["name"] if self.runs else None

    @property
    def is_restartable(self):
        return bool(self.runs) and not self.runs[-1]["finished"]

    def begin_run(self, label, existing):
        run = {"name": label, "first_step": self.steps, "last_step": None}
        self.runs.append(run | {"finished": False})
        self.existing = existing

    def close_run(self):
        for run in self.runs[-1:]:
            run["last_step"] = self.steps
            run["finished"] = self.steps > run["first_step"]

    def step(self, seed, workers):
        self.optimizer.zero_grad()
        before = copy.deepcopy(self.model.norm.state_dict())
        for worker in range(workers):
            for name, buffer in self.model.norm.named_buffers():
                buffer.data = before[name].clone()
            (self.model(batch_of(seed, worker)) / workers).backward()
        self.optimizer.step()
        self.steps += 1

    def set_up(self, model, optimizer):
        model.freeze(self.frozen)
        optimizer.param_groups[0]["lr"] = self.rate

    def forget_moments(self):
        self.optimizer = optimizer_of(self.model, self.kind, self.rate)

    def take_users(self, other):
        """Takes the rows and moments of a table that both models use."""
        own, shared = self.model.users.weight, other.model.users.weight
        own.data.copy_(shared.data)
        if moments := other.optimizer.state.get(shared):
            self.optimizer.state[own] = copy.deepcopy(moments)


def attached_values(cluster, name, model):
    """`attach` has no hashed keys, so those rows come from their table."""
    found = model.values()
    entry = cluster.models.show(name)["entries"]["users.weight"]
    if entry["placement"] == "table":
        rows = cluster.table(entry["table"]).pull(USERS.numpy().view("uint64"))
        found["users.weight"] = torch.from_numpy(rows)
    return found


def stored_values(address, name):
    model = Net(0)
    with paramo.connect(address) as cluster:
        with paramo.torch.attach(model, name, cluster):
            return attached_values(cluster, name, model)


def build(cluster, oracle, seed, snapshots=None):
    """Returns a new model for a worker's program."""
    if oracle.placement == "replicate":
        return Net(seed)
    users = paramo.torch.Embedding(
        None, DIM, cluster=cluster, name=oracle.users, snapshots=snapshots
    )
    return Net(seed, users)
