"""A language model with an n-gram table equals plain PyTorch in each stack."""

import math
from importlib.util import find_spec
from typing import NamedTuple

import pytest
from support.rank_pool import RankPool

pytest.importorskip("torch")
pytestmark = pytest.mark.skipif(
    not find_spec("accelerate"), reason="the frameworks are not installed"
)

# 16 heads x 2e8 rows x 4 floats = 48 GiB, with keys beyond 2^31.
HUGE = 2 * 10**8


class Case(NamedTuple):
    stack: str
    dtype: str
    is_reentrant: bool
    max_norm: float = 0.1  # below the norm of each step
    rows_per_head: int = HUGE
    has_snapshots: bool = True


CASES = {
    "ddp": Case("ddp", "bfloat16", is_reentrant=True),
    "fsdp": Case("fsdp", "float32", is_reentrant=True),
    # FSDP2 rounds each shard's norm to bfloat16, so clipping would differ.
    "fsdp-bf16": Case("fsdp", "bfloat16", False, max_norm=math.inf),
    "trainer": Case("trainer", "bfloat16", is_reentrant=False),
    # Transformers would save this table in parts, which it cannot resume from.
    "trainer-small": Case(
        "trainer", "float32", True, rows_per_head=100, has_snapshots=False
    ),
}


@pytest.fixture(scope="module")
def ranks(tmp_path_factory):
    # Accelerate and a checkpoint would import the others in each rank.
    modules = "language_model", "torchdata.stateful_dataloader", "fsspec"
    pool = RankPool(tmp_path_factory.mktemp("ranks"), *modules)
    yield pool
    pool.close()


def call(function, *arguments):
    """Only the ranks import Transformers."""
    import language_model

    return getattr(language_model, function)(*arguments)


def test_fully_shard_is_refused_before_it_allocates_a_part_of_the_table(ranks):
    for message in ranks.run(2, call, "shard_the_table"):
        assert "a sharded copy needs" in message
        assert "ignored_params" in message


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_it_trains_resumes_and_generates_as_plain_pytorch(
    ranks, address, name, tmp_path, case
):
    ranks.run(2, call, "compare_with_plain", case, address, name, tmp_path)
    if case.stack == "trainer":  # it keeps its ranks in global variables
        ranks.close()
