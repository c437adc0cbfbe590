"""Changes that a script makes after `distribute`, against plain PyTorch."""

import pytest

import paramo

torch = pytest.importorskip("torch")
from torch import nn  # noqa: E402

import paramo.torch as remote  # noqa: E402

pytestmark = pytest.mark.filterwarnings("ignore:Sparse invariant")
IDS = torch.tensor([1, 2])
PLACEMENTS = pytest.mark.parametrize("dense", ["servers", "allreduce"])


def make_model():
    torch.manual_seed(0)
    return nn.Sequential(nn.Embedding(5, 2), nn.Linear(2, 2), nn.Linear(2, 1))


def train(model, optimizer, steps=2):
    for _ in range(steps):
        model.zero_grad()
        model(IDS).square().sum().backward()
        optimizer.step()


def add_last_layer(model, optimizer):
    optimizer.add_param_group({"params": list(model[2].parameters())})


def adagrad_takes_new_groups():
    model = make_model()
    optimizer = torch.optim.Adagrad(model[:2].parameters())
    add_last_layer(model, optimizer)
    try:
        train(model, optimizer, steps=1)
    except KeyError:
        return False
    return True


@PLACEMENTS
def test_a_group_that_new_runs_add_keeps_its_moments(cluster, name, dense):
    """The third run does not add the group, and the fourth adds it late."""
    if dense == "allreduce" and not adagrad_takes_new_groups():
        pytest.skip("this PyTorch's Adagrad cannot step an added group")
    plain = make_model()
    oracle = torch.optim.Adagrad(plain.parameters(), 0.1)
    for run, added_at in enumerate([1, 0, None, 1]):
        model = make_model()
        with remote.distribute(
            model,
            torch.optim.Adagrad(model[:2].parameters(), 0.1),
            cluster,
            name=name,
            dense=dense,
            run=str(run),
            existing="resume",
        ) as optimizer:
            plain[2].requires_grad_(False)
            for step in range(2):
                if step == added_at:
                    add_last_layer(model, optimizer)
                    plain[2].requires_grad_()
                train(model, optimizer)
                train(plain, oracle)
            torch.testing.assert_close(model(IDS), plain(IDS))


@PLACEMENTS
@pytest.mark.parametrize("set_to_none", [False, True])
def test_sparse_adam_counts_the_steps_of_a_skipped_table(
    cluster, name, dense, set_to_none
):
    def build():
        torch.manual_seed(0)
        model = nn.ModuleList(nn.Embedding(5, 2, sparse=True) for _ in "ab")
        return model, torch.optim.SparseAdam(model.parameters(), 0.1)

    def run(model, optimizer):
        for step, first in enumerate([1, 0, 1, 1, 0, 1, 0]):
            ids = IDS + step % 3
            sum(x(ids).square().sum() for x in model[first:]).backward()
            optimizer.step()
            optimizer.zero_grad(set_to_none)
        return [x(torch.arange(5)).detach().clone() for x in model]

    model, plain = build()
    with remote.distribute(
        model, plain, cluster, name=name, dense=dense
    ) as optimizer:
        torch.testing.assert_close(run(model, optimizer), run(*build()))


def test_what_a_table_cannot_follow_is_reported(cluster, name):
    model = make_model()
    weights = make_model().state_dict()
    plain = torch.optim.SGD(model.parameters(), 0.1)
    with remote.distribute(model, plain, cluster, name=name) as optimizer:
        model[0].max_norm = None
        for option in ("max_norm", "scale_grad_by_freq"):
            with pytest.raises(paramo.InvalidArgument, match=option):
                setattr(model[0], option, 1)
        model.load_state_dict(weights, assign=True)
        with pytest.raises(paramo.InvalidArgument, match="leave out assign="):
            train(model, optimizer)
        model.zero_grad()
