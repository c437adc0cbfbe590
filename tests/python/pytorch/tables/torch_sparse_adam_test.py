"""Tables under SparseAdam move as local embeddings do."""

import copy
import warnings
from concurrent.futures import ThreadPoolExecutor

import paramo
import pytest

torch = pytest.importorskip("torch", reason="torch is not installed")
remote = pytest.importorskip("paramo.torch")
nn = torch.nn

ROWS = 6
# The ids that each step looks up in "a" and in "b". Row 5 is first used late,
# and "b" has no gradient in some steps.
STEPS = [([0, 1], [0]), ([1, 1], []), ([2, 0], []), ([0], [1, 2]),
         ([1], [0]), ([3], []), ([5], [5]), ([0, 5], [2])]


@pytest.fixture(autouse=True)
def no_differences():
    with warnings.catch_warnings():
        warnings.simplefilter("error", remote.DifferenceWarning)
        yield


def make_model():
    weight = torch.linspace(-1, 1, 2 * ROWS).reshape(ROWS, 2)
    return nn.ModuleDict({key: nn.Embedding.from_pretrained(
        weight.clone(), freeze=False, sparse=True) for key in "ab"})


def make_optimizer(model):
    # A large eps shows whether it is outside the correction.
    return torch.optim.SparseAdam(model.parameters(), lr=0.1, betas=(0.8, 0.9),
                                  eps=0.05)


def distributed(cluster, name, **options):
    model = make_model()
    return model, remote.distribute(model, make_optimizer(model), cluster,
                                    name=name, **options)


def loss_of(model, step):
    return sum((model[key](torch.tensor(ids)) - 2).square().sum()
               for key, ids in zip("ab", step, strict=True) if ids)


def train(model, optimizer, steps):
    for step in steps:
        optimizer.zero_grad()
        loss_of(model, step).backward()
        optimizer.step()


def weights(model):
    with torch.no_grad():
        return [model[key](torch.arange(ROWS)) for key in "ab"]


def trained_locally(steps):
    model = make_model()
    optimizer = make_optimizer(model)
    train(model, optimizer, steps)
    return model, optimizer


def assert_trained(model):
    torch.testing.assert_close(weights(model),
                               weights(trained_locally(STEPS)[0]))


@pytest.mark.parametrize("sync", [None, paramo.BSP()])
def test_a_resumed_table_continues_its_count(cluster, name, sync):
    for existing, steps in (("reset", STEPS[:2]), ("reset", STEPS[:4]),
                            ("resume", STEPS[4:])):
        model, optimizer = distributed(cluster, name, existing=existing,
                                       sync=sync)
        with optimizer:
            train(model, optimizer, steps)
    assert_trained(model)


def test_state_dicts_pass_between_pytorch_and_tables(cluster, name):
    local, local_optimizer = trained_locally(STEPS[:3])
    model, optimizer = distributed(cluster, name)
    with optimizer:
        train(model, optimizer, STEPS[:5])
        model.load_state_dict(local.state_dict())
        optimizer.load_state_dict(local_optimizer.state_dict())
        train(model, optimizer, STEPS[3:6])
        saved = optimizer.state_dict()
        local.load_state_dict(model.state_dict())
    assert [saved["state"][i]["step"] for i in (0, 1)] == [6, 3]
    local_optimizer.load_state_dict(saved)
    train(local, local_optimizer, STEPS[6:])
    assert_trained(local)


def test_a_warm_optimizer_brings_its_count(cluster, name):
    model, optimizer = trained_locally(STEPS[:3])
    with remote.distribute(model, optimizer, cluster, name=name) as optimizer:
        train(model, optimizer, STEPS[3:])
    assert_trained(model)


@pytest.mark.parametrize("in_snapshot", [False, True])
def test_hashed_tables_save_their_count(cluster, name, tmp_path, in_snapshot):
    def start(prefix):
        model = nn.ModuleDict({key: remote.Embedding(
            None, 2, cluster=cluster, name=f"{prefix}.{key}",
            init=paramo.Zeros(),
            snapshots=str(tmp_path) if in_snapshot else None) for key in "ab"})
        return model, remote.DistributedOptimizer(make_optimizer(model),
                                                  cluster, name=prefix)

    model, optimizer = start(name)
    with optimizer:
        train(model, optimizer, STEPS[:4])
        saved = copy.deepcopy((model.state_dict(), optimizer.state_dict()))
        train(model, optimizer, STEPS[4:])
    other, optimizer = start(f"{name}-other")
    with optimizer:
        other.load_state_dict(saved[0])
        optimizer.load_state_dict(saved[1])
        train(other, optimizer, STEPS[4:])
    torch.testing.assert_close(weights(other), weights(model), rtol=0, atol=0)


def test_bsp_workers_share_the_count(address, name):
    # Each worker has a gradient for "b" in other steps.
    shares = [STEPS, STEPS[::-1]]

    def work(steps):
        with paramo.connect(address) as cluster:
            model, optimizer = distributed(cluster, name, sync=paramo.BSP(),
                                           workers=2)
            with optimizer:
                train(model, optimizer, steps)
                return weights(model)

    local = make_model()
    optimizer = make_optimizer(local)
    for both in zip(*shares, strict=True):
        optimizer.zero_grad()
        (sum(loss_of(local, step) for step in both) / 2).backward()
        optimizer.step()
    with ThreadPoolExecutor(2) as pool:
        for result in pool.map(work, shares):
            torch.testing.assert_close(result, weights(local))


def test_a_table_of_release_0_2_keeps_its_rule(cluster, name):
    # A stored table of that release has the rule of Adam for SparseAdam.
    for kind in (torch.optim.Adam, torch.optim.SparseAdam):
        rows = remote.Embedding(ROWS, 1, cluster=cluster, name=name,
                                init=paramo.Zeros())
        with remote.DistributedOptimizer(
                kind(rows.parameters(), lr=0.1), cluster, name=name,
                existing="reset" if kind is torch.optim.Adam else "resume",
        ) as optimizer:
            rows(torch.tensor([0])).sum().backward()
            with pytest.warns(remote.DifferenceWarning, match="bias correct"):
                optimizer.step()
    # With a constant gradient, each step of Adam moves by the rate.
    assert cluster.table(name).pull([0]).item() == pytest.approx(-0.2)
