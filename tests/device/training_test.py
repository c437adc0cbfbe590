"""Whole training runs of paramo-worker on devices, compared with the CPU."""

import os
import re
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest

from paramo.check_gpu import jobs, training

WORKER = os.path.join(os.environ["PARAMO_BIN"], "paramo-worker")


@pytest.fixture(autouse=True)
def data(tmp_path, monkeypatch):
    """Writes synthetic data of every format to the working directory."""
    monkeypatch.chdir(tmp_path)
    jobs.write_data(tmp_path)


def write_job(model, **options):
    jobs.write_job(Path.cwd(), model, **options)


def run(device, *flags, program=WORKER, **environment):
    return subprocess.run(
        [program, "--job", "job.yaml", "--device", device, *flags],
        env=os.environ | environment,
        capture_output=True,
        text=True,
        timeout=120,
    )


def train(devices, *flags):
    """Runs a worker for each device, and returns all final weights."""

    def work(device):
        return training.train(Path("job.yaml"), device, *flags)

    with ThreadPoolExecutor(len(devices)) as pool:
        weights = max(pool.map(work, devices), key=len)
    assert weights.size
    return weights


def all_gpus(cuda):
    return "cuda:" + ",".join(map(str, range(min(cuda.gpus, 3))))


@pytest.mark.parametrize(
    "model, extra",
    [
        *((model, "") for model in jobs.MODELS),
        ("mlp", "averaging: {local_steps: 3}"),
        ("mlp", "strategy: allreduce"),
        ("deepfm", "strategy: hybrid"),
    ],
)
def test_training_matches_the_cpu_reference(cuda, local, model, extra):
    write_job(model, workers=2, extra=extra)
    actual = train(["auto", all_gpus(cuda)], "--address", local.address)
    expected = train(["cpu"], "--reference")
    np.testing.assert_allclose(actual, expected, atol=training.DIFFERENCE_MAX)


# With a bound on the norm, weights and embeddings have a table each.
@pytest.mark.parametrize("clipping", ["value", "norm"])
def test_second_day_with_l2_matches_the_cpu(cuda, local, clipping):
    """The rows' tags and the model's keys must have the same order."""
    days = [Path.cwd() / "first", Path.cwd() / "second"]
    for folder, rows in zip(days, [300, 200], strict=True):
        folder.mkdir()
        jobs.write_clicks(folder, rows)

    def train_on(device):
        for folder in days:
            job = jobs.write_click_job(
                folder,
                {"kind": "deepfm", "dim": 4, "hidden": [8], "l2": 3},
                batch=100,
                optimizer={"rule": "sgd", "lr": 0.1, "clipping": {clipping: 9}},
                tables={"prefix": f"days{clipping}{device}"},
            )
            weights = training.train(job, device, "--address", local.address)
        return weights

    np.testing.assert_allclose(
        train_on("cuda"), train_on("cpu"), atol=training.DIFFERENCE_MAX
    )


def test_a_missing_gpu_is_named(cuda):
    write_job("mlp")
    done = run("cuda:99", "--reference")
    assert done.returncode == 1 and "there is no GPU 99" in done.stderr


@pytest.mark.parametrize(
    "model, extra",
    [("mlp", ""), ("deepfm", ""), ("mlp", "strategy: allreduce")],
)
def test_emulated_failure_stops_only_its_worker(local, model, extra):
    write_job(model, workers=2, extra=extra)
    with ThreadPoolExecutor() as pool:
        survivor = pool.submit(train, ["cpu"], "--address", local.address)
        for flags in [("--address", local.address), ("--reference",)]:
            done = run("cuda:1", *flags, EMULATOR_FAIL_CALL="500")
            assert done.returncode == 1
            error = done.stderr.splitlines()[-1]
            assert "GPU 1: " in error and "emulated error" in error
        assert np.isfinite(survivor.result()).all()


def test_emulated_failure_at_start_makes_auto_use_the_cpu():
    write_job("mlp")
    done = run("auto", "--reference", EMULATOR_FAIL_CALL="2")
    assert done.returncode == 0
    assert "computing on the CPU: emulated error" in done.stderr


def test_hostonly_worker_says_why_it_cannot_use_cuda():
    write_job("mlp")
    hidden = {"LD_LIBRARY_PATH": "", "CUDA_VISIBLE_DEVICES": ""}
    for program, causes in [
        (WORKER, ["driver", "build the target"]),
        (shutil.copy(WORKER, "."), ["build the target paramo_cuda"]),
    ]:
        done = run("cuda", "--reference", program=program, **hidden)
        assert done.returncode == 1
        assert any(cause in done.stderr for cause in causes), done.stderr
        done = run("auto", "--reference", program=program, **hidden)
        assert done.returncode == 0 and "computing on the CPU" in done.stderr


def test_hostonly_worker_loads_no_nvidia_library():
    write_job("mlp")
    loaded = run("cpu", "--reference", LD_DEBUG="libs").stderr
    assert "libopenblas" in loaded
    assert not any(
        name in loaded for name in ["libcuda", "libcublas", "libnccl"]
    )


def test_real_module_needs_no_memory_pool_like_the_emulated_one():
    """The emulator refuses pools, but does not run the code that nvcc built."""
    module = Path(WORKER).with_name("libparamo_cuda.so")
    if not module.exists():
        pytest.skip("built without CUDA")
    imports = subprocess.check_output(["nm", "-Du", module], text=True)
    if "cudaMalloc" not in imports:
        pytest.skip("the module contains the whole CUDA runtime")
    assert not re.findall(r"cuda\w*(?:Pool|MallocAsync|FreeAsync)", imports)


@pytest.mark.parametrize(
    "device",
    ["gpu", "0", "cuda:", "cuda:-1", "cuda:0,", "cuda:1,1", "cuda:99999999999"],
)
def test_hostonly_worker_rejects_a_malformed_device(device):
    write_job("mlp")
    done = run(device, "--reference")
    assert done.returncode != 0 and "--device: " in done.stderr
