"""The functions that a step calls, which measure its cost on any machine.

A limit is about 5% above the count with the PyTorch of deploy/test. Lower it
after an improvement, and raise it only for a reason that every step should pay.
"""

import warnings

import pytest

import paramo
from paramo.step_meter import StepMeter

# PyTorch 2.4 makes other calls of its own, and cannot use dense="external".
torch = pytest.importorskip("torch", minversion="2.5")

from support.step_calls import WIDTH, Recommender, count_calls  # noqa: E402
from torch import distributed, nn  # noqa: E402

from paramo.torch import distribute  # noqa: E402

FEW, MANY, STEPS = 2, 22, 12
# The options, and the limits for a step without tables and for each table.
SETTINGS = {
    "servers": ({}, 1260, 56),
    "job": ({"sync": paramo.BSP()}, 1280, 56),
    "hybrid": ({"dense": "allreduce"}, 2420, 62),
    "external": ({"dense": "external"}, 1390, 60),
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


@pytest.mark.parametrize("prefetches", [False, True])
@pytest.mark.parametrize("setting", SETTINGS)
def test_a_step_has_few_calls(address, name, setting, prefetches):
    options, fixed_max, each_max = SETTINGS[setting]
    fixed, each = costs(address, name, with_modules, options, prefetches)
    assert fixed <= fixed_max and each <= each_max, (fixed, each)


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
    assert each <= 37, each
