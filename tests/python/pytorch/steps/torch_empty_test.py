"""A call without ids has a gradient without rows, which SparseAdam counts."""

import contextlib

import pytest
from support.rank_pool import RankPool

import paramo

torch = pytest.importorskip("torch")

from torch import distributed, nn  # noqa: E402

import paramo.torch as remote  # noqa: E402

# The numbers of examples and of coupons in each step, for two ranks.
SIZES = [
    [(2, 2), (2, 1)],
    [(2, 0), (2, 0)],
    [(2, 0), (2, 2)],
    [(0, 0), (0, 0)],
    [(2, 0), (0, 0)],
    [(0, 0), (2, 3)],
]
PLACEMENTS = {
    "servers": {"sync": paramo.BSP()},
    "averaged": {"sync": paramo.BSP()},
    "hybrid": {"dense": "allreduce"},
    "external": {"dense": "external"},
}


@pytest.fixture(scope="module")
def ranks(tmp_path_factory):
    pool = RankPool(tmp_path_factory.mktemp("ranks"), __name__)
    yield pool
    pool.close()


def make_model():
    torch.manual_seed(0)
    return nn.ModuleList(nn.EmbeddingBag(4, 2, sparse=True) for _ in range(2))


def sparse_adam(model):
    return torch.optim.SparseAdam(model.parameters(), 0.1, eps=0.1)


def loss_of(model, examples, coupons):
    ids = torch.arange(examples)
    outputs = model[0](ids, ids), model[1](torch.arange(coupons), ids * 0)
    return sum(outputs).sin().sum()


def train(address, name, placement):
    model = make_model()
    with paramo.connect(address) as cluster, contextlib.ExitStack() as stack:
        given = model, sparse_adam(model), cluster
        options = PLACEMENTS[placement]
        optimizer = remote.distribute(*given, name=name, workers=2, **options)
        stack.enter_context(optimizer)
        for sizes in SIZES:
            optimizer.zero_grad()
            loss_of(model, *sizes[distributed.get_rank()]).backward()
            if placement == "averaged":
                optimizer.average_gradients()
            optimizer.step()
            assert all(x.weight.grad is not None for x in model)
        return torch.tensor([x.weight.tolist() for x in model])


@pytest.mark.parametrize("placement", PLACEMENTS)
def test_two_ranks_match_pytorch(ranks, address, name, placement):
    optimizer = sparse_adam(plain := make_model())
    for sizes in SIZES:
        optimizer.zero_grad()
        sum(loss_of(plain, *x) / 2 for x in sizes).backward()
        optimizer.step()
    for found in ranks.run(2, train, address, name, placement):
        torch.testing.assert_close(found, torch.stack(list(plain.parameters())))
