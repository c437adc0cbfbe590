"""Lightning, Accelerate, Transformers and the optimizers of TorchRec."""

from importlib.util import find_spec

import pytest
from support.rank_pool import RankPool

torch = pytest.importorskip("torch")
from external_model import (  # noqa: E402
    EPOCH_STEPS,
    one_process,
    stored_weights,
)

pytest_plugins = ["external_fixtures"]
pytestmark = pytest.mark.skipif(
    not find_spec("accelerate"), reason="the frameworks are not installed"
)


@pytest.fixture
def fresh_ranks(tmp_path_factory):
    """The frameworks keep their ranks in global variables."""
    # Accelerate would import the first one in each rank.
    modules = "torchdata.stateful_dataloader", "external_frameworks"
    if find_spec("torchrec"):
        modules += ("torchrec.optim",)
    pool = RankPool(tmp_path_factory.mktemp("ranks"), *modules)
    yield pool
    pool.close()


def train(framework, *arguments, kills):
    import external_frameworks

    getattr(external_frameworks, f"with_{framework}")(*arguments, kills)


def clip(model):
    torch.nn.utils.clip_grad_norm_(model.parameters(), 0.05)


def plain_torchrec():
    import external_frameworks

    return external_frameworks.plain_torchrec()


@pytest.mark.leases_expire
@pytest.mark.parametrize(
    ("framework", "before", "after"),
    [
        ("lightning", 4, 2),
        ("accelerate", 2, 4),
        ("transformers", 4, 2),
        ("torchrec", 4, 2),
    ],
)
def test_a_killed_run_restarts_at_another_size_and_equals_one_process(
    fresh_ranks, kill_and_restart, address, name, tmp_path,
    framework, before, after,
):  # fmt: skip
    if framework == "torchrec" and not find_spec("torchrec"):
        pytest.skip("TorchRec is not installed")
    call = train, framework, address, name, tmp_path
    kill_and_restart(fresh_ranks, before, after, *call)
    clips = clip if framework == "transformers" else None
    expected = dict(one_process(EPOCH_STEPS * 2, after_backward=clips))
    if framework == "torchrec":
        expected = dict(*fresh_ranks.run(1, plain_torchrec))
    torch.testing.assert_close(stored_weights(address, name), expected)
