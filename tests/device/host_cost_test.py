"""The transfers, copies and waits of a whole worker's steps on the emulator."""

import runpy
from pathlib import Path

import pytest

from paramo.check_gpu import jobs

BENCH = runpy.run_path(
    str(Path(__file__).parents[1] / "bench/python/gpu_host_bench.py")
)
BATCH = 512
ROWS = 8 * BATCH
# The index of a feature's row, its value and its field, for 39 features.
BATCH_BYTES = BATCH * 39 * 12


@pytest.fixture(scope="module")
def count(local, tmp_path_factory):
    """Returns the counts of a step, which are those of a run over its steps."""
    folder = tmp_path_factory.mktemp("clicks")
    jobs.write_clicks(folder, ROWS)

    def count(model, device="cuda", **options):
        job = jobs.write_click_job(
            folder, BENCH["MODELS"][model], BATCH, epochs=1, **options
        )
        totals, log = BENCH["run_worker"](job, device, local.address)
        step = {name: total * BATCH / ROWS for name, total in totals.items()}
        step["copied_bytes"] = BENCH["timing"].read_costs(log)[1]
        return step | {"log": log}

    return count


# With a bound on the norm, weights and embeddings have a table each.
TWO_TABLES = {"rule": "adagrad", "lr": 0.05, "clipping": {"norm": 1e9}}


# The start and the evaluation add less than one step to the eight of a run.
@pytest.mark.parametrize(
    "model, options, uploads, downloads",
    [
        ("logistic", {}, 5, 2),
        ("deepfm", {}, 7, 3),
        ("deepfm", {"optimizer": TWO_TABLES}, 7, 3),
        ("deepfm", {"strategy": "hybrid", "sync": "bsp"}, 7, 3),
        ("wide", {}, 7, 3),
    ],
)
def test_emulated_step_has_few_transfers_and_no_copies(
    count, model, options, uploads, downloads
):
    step = count(model, **options)
    assert int(step["uploads"]) == uploads
    assert int(step["downloads"]) == int(step["waits"]) == downloads
    assert step["copied_bytes"] == 0
    # Beyond the batch, each value that goes up returns as a gradient.
    extra = step["uploaded_bytes"] - step["downloaded_bytes"]
    assert (
        0.5 * BATCH_BYTES
        < extra
        < 1.1 * BATCH_BYTES + (step["downloaded_bytes"] / 8)
    )
    assert "worker for each GPU" not in step["log"]


def test_emulated_halves_are_widened_once(count):
    plain = count("deepfm")
    halves = count("deepfm", tables={"push_codec": "f16"})
    downloaded = plain["downloaded_bytes"]
    assert halves["downloaded_bytes"] == pytest.approx(downloaded / 2, rel=0.02)
    assert halves["copied_bytes"] == pytest.approx(downloaded, rel=0.02)
    assert int(halves["waits"]) == 3


def test_emulated_gpus_share_the_pinned_rows_and_get_advice(count):
    step = count("deepfm", "cuda:0,1,2,3")
    assert step["copied_bytes"] == 0
    assert int(step["downloads"]) == 4 + 1  # the losses, and the summed rest
    # The all-reduce adds a wait. Opening and closing a GPU add one each.
    assert int(step["waits"] - 4 * 2 * BATCH / ROWS) == 4 + 1 + 1
    assert step["log"].count("start a worker for each GPU") == 1
