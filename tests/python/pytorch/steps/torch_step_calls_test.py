"""The functions that a step calls, which measure its cost on any machine.

A limit is about 5% above the count with the PyTorch of deploy/test. Lower it
after an improvement, and raise it only for a reason that every step should pay.
"""

import warnings
from unittest import mock

import pytest

import paramo
from paramo import _core
from paramo.step_meter import StepMeter

torch = pytest.importorskip("torch")

from support.step_calls import WIDTH, Recommender, count_calls  # noqa: E402
from torch import distributed, nn  # noqa: E402

from paramo.torch import distribute  # noqa: E402
from paramo.torch.step import key_predictor  # noqa: E402
from paramo.torch.step.expected import Expected  # noqa: E402

FEW, MANY, STEPS = 2, 22, 12
# The options, and the limits for a step without tables and for each table.
SETTINGS = {
    "servers": ({}, 970, 52),
    "job": ({"sync": paramo.BSP()}, 995, 52),
    "hybrid": ({"dense": "allreduce"}, 2210, 61),
    "external": ({"dense": "external"}, 1290, 59),
}


@pytest.fixture(scope="module", autouse=True)
def process_group():
    store = distributed.HashStore()
    distributed.init_process_group("gloo", store=store, rank=0, world_size=1)
    yield
    distributed.destroy_process_group()


@pytest.fixture(autouse=True)
def one_summary(monkeypatch):
    """Summaries follow the clock, so a busy machine has one in every step."""
    summarize = StepMeter.summarize
    monkeypatch.setattr(
        StepMeter, "summarize", lambda self: self._summary or summarize(self)
    )


def costs(address, name, make, options, prefetches=True):
    """Returns the calls of a step without tables, and those of each table."""
    counts = []
    for tables in (FEW, MANY):
        model, batches = make(tables)
        plain = torch.optim.Adagrad(model.parameters())
        with (
            paramo.connect(address) as client,
            distribute(
                model, plain, client, name=f"{name}-{tables}", **options
            ) as optimizer,
        ):
            batches = optimizer.prefetch(batches) if prefetches else batches
            counts.append(count_calls(model, optimizer, batches))
    each = (counts[1] - counts[0]) / (MANY - FEW)
    return counts[0] - FEW * each, each


def with_modules(tables):
    return Recommender(tables), list(torch.randint(50, (STEPS, tables, 8)))


@pytest.mark.skipif(
    torch.__version__ < "2.14", reason="the limits include PyTorch's own calls"
)
@pytest.mark.parametrize("prefetches", [False, True])
@pytest.mark.parametrize("setting", SETTINGS)
def test_a_step_has_few_calls(address, name, setting, prefetches):
    options, fixed_max, each_max = SETTINGS[setting]
    fixed, each = costs(address, name, with_modules, options, prefetches)
    assert fixed <= fixed_max and each <= each_max, (fixed, each)


def test_a_dense_parameter_on_the_servers_has_few_calls(address, name):
    class Deep(nn.Module):
        def __init__(self, count):
            super().__init__()
            self.weights = nn.ParameterList(
                torch.zeros(2) for _ in range(count)
            )
            self.listed = tuple(self.weights)

        def forward(self, _):
            return torch.cat(self.listed).sum()

    def make(count):
        return Deep(count), range(STEPS)

    _, each = costs(address, name, make, {}, prefetches=False)
    assert each <= 12, each


def test_the_native_plans_are_made_again_only_after_a_change(address, name):
    model, batches = with_modules(3)
    plain = torch.optim.Adagrad(model.parameters())
    with (
        paramo.connect(address) as client,
        distribute(model, plain, client, name=name) as optimizer,
        mock.patch.object(_core, "StepPlan", wraps=_core.StepPlan) as plans,
        mock.patch.object(key_predictor, "Expected", wraps=Expected) as made,
    ):
        counts = []
        for step, batch in enumerate(optimizer.prefetch(batches)):
            group = optimizer.param_groups[0]
            group["lr"] *= 0.9
            group["maximize"] = step >= 6
            model(batch).backward()
            optimizer.step()
            optimizer.zero_grad()
            counts.append(plans.call_count)
    assert counts[1:] == [counts[1]] * 5 + [counts[1] + 1] * 6
    assert made.call_count == 2  # an empty one, and that of the three tables


@pytest.mark.filterwarnings("ignore:.*(TorchScript|deprecated)")
def test_a_collection_has_fewer_calls_than_its_modules(address, name):
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        torchrec = pytest.importorskip("torchrec")

    class Model(nn.Module):
        def __init__(self, names):
            super().__init__()
            self.bags = torchrec.EmbeddingBagCollection(
                [
                    torchrec.EmbeddingBagConfig(50, WIDTH, x, feature_names=[x])
                    for x in names
                ]
            )

        def forward(self, features):
            return self.bags(features).values().square().mean()

    def make(tables):
        names = [f"f{i}" for i in range(tables)]
        lengths = torch.ones(8 * tables, dtype=torch.int64)
        return Model(names), [
            torchrec.KeyedJaggedTensor(names, ids, lengths=lengths)
            for ids in torch.randint(50, (STEPS, 8 * tables))
        ]

    _, each = costs(address, name, make, {"tables": ["*"]})
    assert each <= 31, each
