"""Modules that share a table by its name train as a tied weight does."""

import copy
from functools import partial

import pytest
from support import young_cluster
from support.jobs import run_workers

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")
remote = pytest.importorskip("paramo.torch")
nn, optim, close = torch.nn, torch.optim, torch.testing.assert_close

young_clusters, address, cluster = young_cluster.FIXTURES

START = torch.linspace(-1, 1, 12).view(6, 2).cos()
BATCHES = list(
    torch.randint(6, (6, 2, 4, 3), generator=torch.Generator().manual_seed(0))
)
ADAGRAD = partial(optim.Adagrad, lr=0.1, initial_accumulator_value=0.01)
POLICIES = {
    "alone": {},
    "async": {"sync": paramo.Async()},
    "ssp": {"sync": paramo.SSP(1)},
    "bsp": {"sync": paramo.BSP()},
    "hybrid": {"dense": "allreduce"},
}


class Ranker(nn.Module):
    def __init__(self, sparse=False, **table):
        super().__init__()
        own = {"_weight": START.clone(), "sparse": sparse, **table}
        kinds = remote if table else nn
        self.sequence = kinds.Embedding(6, 2, **own)
        self.bag = kinds.EmbeddingBag(6, 2, mode="sum", **own)
        if not table:
            self.bag.weight = self.sequence.weight

    def forward(self, batch, uses_sequence=True):
        recent = self.sequence(batch[0]).mean(1) if uses_sequence else 1
        return (recent * self.bag(batch[1]) - 1).square().mean()


def train(model, optimizer, batches=BATCHES, clip=lambda: None):
    for step, batch in enumerate(batches):
        optimizer.zero_grad()
        model(batch, uses_sequence=step != 2).backward()
        clip()
        optimizer.step()
    return model.sequence(torch.arange(6)).detach().clone()


def in_pytorch(make, **options):
    model = Ranker(**options)
    return train(model, make(model.parameters()))


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("prefetches", [False, True])
def test_a_row_takes_one_step(client, name, policy, prefetches):
    model = Ranker(cluster=client, name=f"{name}-items", existing="resume")
    with remote.distribute(
        model,
        ADAGRAD(model.parameters()),
        client,
        name=name,
        **POLICIES[policy],
    ) as optimizer:
        batches = optimizer.prefetch(BATCHES) if prefetches else BATCHES
        close(train(model, optimizer, batches), in_pytorch(ADAGRAD))


def test_sparse_adam_counts_one_step(client, name):
    make = partial(optim.SparseAdam, lr=0.1)
    model = Ranker(True, cluster=client, name=name, existing="resume")
    with remote.distribute(
        model, make(model.parameters()), client, name=name
    ) as optimizer:
        close(train(model, optimizer), in_pytorch(make, sparse=True))


def test_twins_with_different_rates_keep_them(client, name):
    def make(model):
        bag = {"params": [model.bag.weight], "lr": 0.3}
        return optim.SGD([{"params": [model.sequence.weight]}, bag], 0.1)

    model = Ranker(cluster=client, name=name, existing="resume")
    with remote.distribute(model, make(model), client, name=name) as optimizer:
        trained = train(model, optimizer, BATCHES[:1])
    plain = Ranker()
    plain.bag.weight = copy.deepcopy(plain.bag.weight)
    moved = train(plain, make(plain), BATCHES[:1]) - START
    close(trained, plain.bag.weight + moved)


@pytest.mark.parametrize("policy", ["bsp", "hybrid"])
def test_two_workers_average_and_clip_the_sum(address, name, policy):
    def work(client, rank):
        model = Ranker(cluster=client, name=f"{name}-items", existing="resume")
        with remote.distribute(
            model,
            ADAGRAD(model.parameters()),
            client,
            name=name,
            workers=2,
            **POLICIES[policy],
        ) as optimizer:

            def clip():
                optimizer.average_gradients()
                optimizer.clip_grad_norm_(0.1)

            halves = [x.chunk(2, 1)[rank] for x in BATCHES]
            return train(model, optimizer, halves, clip)

    plain = Ranker()
    clip = partial(nn.utils.clip_grad_norm_, plain.bag.weight, 0.1)
    expected = train(plain, ADAGRAD(plain.parameters()), clip=clip)
    for trained in run_workers(address, 2, work):
        close(trained, expected)


@pytest.mark.parametrize("has_hook", [False, True])
@pytest.mark.parametrize("policy", ["alone", "hybrid"])
def test_pytorch_clips_the_sum(client, name, policy, has_hook):
    def clipped(model, optimizer):
        norms = []

        def clip():
            norms.append(nn.utils.clip_grad_norm_(model.parameters(), 0.1))

        if has_hook:  # autograd then accumulates that module's gradient
            model.bag.weight.register_hook(lambda grad: grad)
        return train(model, optimizer, clip=clip), norms

    model = Ranker(cluster=client, name=f"{name}-items", existing="resume")
    plain = Ranker()
    with remote.distribute(
        model,
        ADAGRAD(model.parameters()),
        client,
        name=name,
        **POLICIES[policy],
    ) as optimizer:
        close(
            clipped(model, optimizer),
            clipped(plain, ADAGRAD(plain.parameters())),
        )
