"""Tables travel in groups, and their steps are planned once. Random sequences
of what a program may change must still give PyTorch's results."""

import copy
import os
import random

import pytest

import paramo

torch = pytest.importorskip("torch")

from torch import nn  # noqa: E402

import paramo.torch as remote  # noqa: E402

ROWS = 11


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


def make_tables():
    return nn.ModuleList(
        [
            nn.EmbeddingBag(ROWS, 2, mode="sum"),
            nn.EmbeddingBag(ROWS, 2, mode="mean", padding_idx=1),
            nn.EmbeddingBag(ROWS, 3, mode="max"),
            nn.Embedding(ROWS, 2),
            nn.Embedding(ROWS, 3, padding_idx=0),
            nn.EmbeddingBag(ROWS, 2, mode="sum"),
        ]
    )


class Program:
    """Draws the same actions for a seed, whichever optimizer it has."""

    def __init__(self, tables, optimizer, seed):
        self.tables, self.optimizer = tables, optimizer
        self.random, self.results, self.hooks = random.Random(seed), [], []
        self.ids = torch.Generator().manual_seed(seed)
        self.has_selected = False

    def outputs(self):
        """Mostly makes the calls of the last pass, so that they are grouped."""
        draw, size = self.random.random, self.random.choice([4, 4, 4, 3])
        tables = [x for x in self.tables if draw() < 0.9]
        tables += [x for x in self.tables if draw() < 0.15] + [self.tables[0]]
        outputs = []
        for table in tables:
            shape = (size, 2) if isinstance(table, nn.EmbeddingBag) else (size,)
            ids = torch.randint(ROWS, shape, generator=self.ids)
            is_weighted = table is self.tables[5] and draw() < 0.3
            weights = {"per_sample_weights": ids / 8} if is_weighted else {}
            outputs.append(table(ids, **weights))
        for output in outputs:
            if draw() < 0.1 and output.requires_grad:
                output.register_hook(lambda grad: grad / 2)
        return outputs

    def loss(self, outputs):
        used = [x for x in outputs if self.random.random() < 0.85]
        return torch.cat([*used, outputs[-1]], 1).sin().sum()

    def backward(self):
        self.loss(self.outputs()).backward()

    def two_losses(self):
        outputs = self.outputs()
        self.loss(outputs).backward(retain_graph=True)
        self.loss(outputs).backward()

    def select_all_once(self):
        """Ends the sharing of nodes, so that a pass may select one table."""
        if not self.has_selected:
            self.has_selected = True
            weights = [x for x in self.tables.parameters() if x.requires_grad]
            self.loss(self.outputs()).backward(inputs=weights)

    def one_gradient(self):
        self.select_all_once()
        weight, loss = self.tables[0].weight, self.loss(self.outputs())
        self.results.append(torch.autograd.grad(loss, weight)[0].tolist())

    def one_input(self):
        self.select_all_once()
        self.loss(self.outputs()).backward(inputs=[self.tables[0].weight])

    def predict(self):
        with torch.no_grad():
            self.results.append(self.loss(self.outputs()).item())

    def read_gradient(self):
        grad = self.random.choice(self.tables).weight.grad
        self.results.append(0.0 if grad is None else grad.sum().item())

    def clip(self):
        nn.utils.clip_grad_norm_(self.tables.parameters(), 1)

    def freeze(self):
        weight = self.random.choice(self.tables[1:]).weight
        weight.requires_grad_(not weight.requires_grad)

    def hook(self):
        weight = self.random.choice(self.tables).weight
        if self.hooks:
            self.hooks.pop().remove()
        elif weight.requires_grad:
            self.hooks.append(weight.register_hook(lambda grad: grad * 2))

    def change_option(self):
        group = self.random.choice(self.optimizer.param_groups)
        group["lr"] = self.random.choice([0.01, 0.02, 0.04])
        group["maximize"] = self.random.random() < 0.3

    def regroup(self):
        first, second = self.optimizer.param_groups
        first["params"][-1], second["params"][-1] = (
            second["params"][-1],
            first["params"][-1],
        )

    def step(self):
        self.backward()
        self.optimizer.step()
        if self.random.random() < 0.9:
            self.optimizer.zero_grad(set_to_none=self.random.random() < 0.9)

    def run(self, count):
        rare = [
            *(self.backward, self.two_losses, self.one_gradient),
            *(self.one_input, self.predict, self.read_gradient, self.clip),
            *(self.freeze, self.hook, self.change_option, self.regroup),
        ]
        for _ in range(count):
            is_rare = self.random.random() < 0.5
            (self.random.choice(rare) if is_rare else self.step)()
        return self.results, [x.weight.tolist() for x in self.tables]


def sgd(tables):
    groups = [{"params": x.parameters()} for x in (tables[:3], tables[3:])]
    return torch.optim.SGD(groups, 0.02)


@pytest.mark.parametrize("dense", ["servers", "allreduce"])
def test_random_programs_match_pytorch(client, name, dense):
    seed = int(os.getenv("PARAMO_SEED") or random.randrange(2**32))
    print("PARAMO_SEED", seed)
    torch.manual_seed(seed)
    plain = make_tables()
    tables = copy.deepcopy(plain)
    expected = Program(plain, sgd(plain), seed).run(120)
    with remote.distribute(
        tables, sgd(tables), client, name=name, dense=dense, tables=["*"]
    ) as optimizer:
        found = Program(tables, optimizer, seed).run(120)
    torch.testing.assert_close(found, expected, rtol=1e-3, atol=1e-3)


def test_the_outputs_of_a_group_share_a_node(client, name):
    tables, ids = make_tables(), torch.tensor([[1, 2], [3, 4]])
    with remote.distribute(
        tables, sgd(tables), client, name=name, tables=["*"]
    ):
        for nodes, size in [(6, 2), (2, 2), (2, 1)]:  # bags, and sequences
            outputs = [table(ids[:size]) for table in tables]
            assert len({x.grad_fn for x in outputs}) == nodes
            sum(x.sum() for x in outputs).backward()


def test_one_hashed_weight_of_a_group_can_be_an_input(client, name):
    tables = nn.ModuleList(
        remote.Embedding(None, 2, cluster=client, name=f"{name}-{i}")
        for i in range(2)
    )
    plain, ids = torch.optim.SGD(tables.parameters(), 1), torch.tensor([-5])
    with remote.distribute(tables, plain, client, name=name) as optimizer:
        for _ in range(2):
            optimizer.zero_grad()
            loss = sum([table(ids) for table in tables]).sum()
            loss.backward(inputs=[tables[1].weight])
            assert tables[0].weight.grad is None
            assert tables[1].weight.grad.sum() == 2


def test_a_rejection_names_the_table_within_its_group(client, name):
    tables = nn.ModuleList(nn.Embedding(ROWS, 2, sparse=True) for _ in range(3))
    plain = torch.optim.SGD(tables.parameters(), 1)
    with remote.distribute(tables, plain, client, name=name) as optimizer:
        for factor in (1, 1, torch.inf):
            optimizer.zero_grad()
            first, second, third = (x(torch.arange(3)) for x in tables)
            (first + second * factor + third).sum().backward()
            if factor == 1:
                optimizer.step()
        with pytest.raises(paramo.InvalidArgument, match=r"rows\.1\b|1\.w"):
            optimizer.step()
