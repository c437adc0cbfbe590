"""Two ranks with the settings of a GPU job, in a group like NCCL's."""

import sys

import pytest
from support.combinations import covering_pairs
from support.manual_blocks import find_program, read
from support.processes import write_torch_python
from support.rank_pool import RankPool

torch = pytest.importorskip("torch")
import device_job  # noqa: E402
from counting_device import DEVICE, needs_counts  # noqa: E402
from device_group import BACKEND  # noqa: E402

import paramo.torch as remote  # noqa: E402
from paramo.check_gpu import pytorch  # noqa: E402

SWITCH = [False, True]


@pytest.fixture(scope="module")
def ranks(tmp_path_factory):
    if BACKEND == "nccl" and torch.cuda.device_count() < 2:
        pytest.skip("it needs two GPUs")
    folder = tmp_path_factory.mktemp("ranks")
    pool = RankPool(folder, "device_job", backend=BACKEND)
    yield pool
    pool.close()


@covering_pairs(
    placement=[*device_job.WRAPS, "ddp", "fsdp", "fsdp-policy", "fsdp-offload"],
    precision=["bfloat16", "float16"],
    checkpoints=["async", "full", "broadcast"],
    clips=SWITCH,
    accumulates=SWITCH,
    recomputes=SWITCH,
    compiles=SWITCH,
    is_meta=SWITCH,
    prefetches=SWITCH,
)
def test_a_job_equals_the_same_one_without_paramo(
    ranks, address, name, tmp_path, placement, precision, checkpoints, clips,
    accumulates, recomputes, compiles, is_meta, prefetches,
):  # fmt: skip
    """It trains, returns to a checkpoint, trains on, and publishes."""
    settings = device_job.Settings(
        placement, precision, checkpoints, clips, accumulates, recomputes,
        compiles, is_meta, prefetches,
    )  # fmt: skip
    if BACKEND == "nccl" and placement == "fsdp-offload" and clips:
        pytest.skip("PyTorch needs a backend for the CPU to clip these shards")
    call = device_job.run_both, settings, address, name, tmp_path
    results = ranks.run(2, *call)
    # FSDP2's policy rounds a plain embedding before it pools or sums.
    limit = 2e-3 if placement == "fsdp-policy" else 1e-4
    for found, expected in results:
        torch.testing.assert_close(found, expected, rtol=0, atol=limit)
    served, (weights, _) = device_job.Net(), results[0][0]
    for key, initial in served.state_dict().items():
        assert (weights[key] - initial).abs().max() > 10 * limit
    (plain := device_job.Net()).load_state_dict(weights)
    ids = torch.arange(device_job.ROWS)[:, None].expand(-1, 3)
    with remote.attach(served, name, version=1, store=tmp_path / "store"):
        torch.testing.assert_close(served(ids), plain(ids))


@needs_counts
@pytest.mark.parametrize("dense", ["external", "servers"])
def test_paramo_leaves_the_default_group_alone(ranks, address, name, dense):
    found = ranks.run(2, device_job.use_everything, dense, address, name)
    assert found == [(0, 0.5)] * 2


@needs_counts
@pytest.mark.parametrize(("placement", "waits"), [("ddp", 1), ("fsdp", 4)])
def test_events_time_the_collectives(ranks, address, name, placement, waits):
    found = ranks.run(2, device_job.time_waits, placement, address, name)
    assert min(found) >= 60 * waits


@needs_counts
@pytest.mark.parametrize(
    ("page", "mark"),
    [
        ("start/from_ddp", 'dense="external"'),
        ("start/from_ddp", 'dense="allreduce"'),
        ("train/external", "fully_shard"),
    ],
)
def test_the_guides_choose_the_device(ranks, address, tmp_path, page, mark):
    code = find_program(read(f"docs/{page}.md"), mark)
    found = ranks.run(2, device_job.run_guide, code, address, tmp_path)
    assert found == [("[0, 1, 2, 3]\n", {DEVICE.type})] * 2


@pytest.mark.parametrize("placement", pytorch.PLACEMENTS)
def test_the_check_for_users_passes(ranks, address, placement):
    call = pytorch.compare, placement, DEVICE.type, address
    assert max(ranks.run(2, *call)) < pytorch.DIFFERENCE_MAX


def test_the_check_for_users_starts_its_ranks(address, monkeypatch, tmp_path):
    monkeypatch.setattr(sys, "executable", write_torch_python(tmp_path / "py"))
    assert "2 ranks" in pytorch.check_placement("external", address, 2, "cpu")
