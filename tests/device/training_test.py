"""Whole training runs of paramo-worker on devices, compared with the CPU."""

import os
import shutil
import struct
import subprocess
import uuid
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

WORKER = os.path.join(os.environ["PARAMO_BIN"], "paramo-worker")
MODELS = {
    "mlp": ("format: idx, dir: .", "layers: [16, 12, 3]"),
    "softmax": ("format: idx, dir: .", "layers: [16, 3]"),
    "logistic": ("format: libsvm, file: clicks.svm", ""),
    "deepfm": (
        "format: csv, file: clicks.csv, label: click, numeric: [price], "
        "categorical: [user, item]",
        "dim: 4, hidden: [8]",
    ),
    "link": ("format: debgraph, file: Packages", "dim: 4"),
}


@pytest.fixture(autouse=True)
def data(tmp_path, monkeypatch):
    """Writes synthetic data of every format to the working directory."""
    monkeypatch.chdir(tmp_path)
    random = np.random.default_rng(1)
    for name in ["train", "t10k"]:
        images = random.integers(0, 256, (601, 16), np.uint8)
        labels = images[:, :3].argmax(axis=1).astype(np.uint8)
        (tmp_path / f"{name}-images-idx3-ubyte").write_bytes(
            struct.pack(">4I", 0x803, 601, 4, 4) + images.tobytes()
        )
        (tmp_path / f"{name}-labels-idx1-ubyte").write_bytes(
            struct.pack(">2I", 0x801, 601) + labels.tobytes()
        )
    pairs = random.integers(1, 40, (700, 2))
    (tmp_path / "clicks.svm").write_text(
        "".join(f"{int(a > b)} {a}:1 {40 + b}:0.5\n" for a, b in pairs)
    )
    (tmp_path / "clicks.csv").write_text(
        "click,user,item,price\n"
        + "".join(f"{int(a > b)},u{a},i{b},{b / 40}\n" for a, b in pairs)
    )
    (tmp_path / "Packages").write_text(
        "".join(
            f"Package: p{i}\nDepends: p{a}, p{b}\n\n"
            for i, (a, b) in enumerate(pairs[:300])
        )
    )


def write_job(model, workers=1, extra=""):
    data, options = MODELS[model]
    with open("job.yaml", "w") as file:
        file.write(
            f"version: 1\njob: j{uuid.uuid4().hex}\nepochs: 2\n"
            f"workers: {workers}\ndata: {{{data}, global_batch: 60}}\n"
            f"model: {{kind: {model}, {options}}}\n"
            f"optimizer: {{rule: sgd, lr: 0.3}}\n{extra}\n"
        )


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
        done = run(device, "--save-weights", "weights.npz", *flags)
        assert done.returncode == 0, done.stderr
        assert ("computing on cuda" in done.stderr) == (device != "cpu")

    with ThreadPoolExecutor(len(devices)) as pool:
        list(pool.map(work, devices))
    with np.load("weights.npz") as saved:
        os.remove("weights.npz")
        return np.concatenate(
            [
                array.ravel()
                for name, array in saved.items()
                if array.dtype == np.float32 and not name.endswith("_slots")
            ]
        )


def all_gpus(cuda):
    return "cuda:" + ",".join(map(str, range(min(cuda.gpus, 3))))


@pytest.mark.parametrize(
    "model, extra",
    [
        *((model, "") for model in MODELS),
        ("mlp", "averaging: {local_steps: 3}"),
        ("mlp", "strategy: allreduce"),
        ("deepfm", "strategy: hybrid"),
    ],
)
def test_training_matches_the_cpu_reference(cuda, local, model, extra):
    write_job(model, workers=2, extra=extra)
    actual = train(["auto", all_gpus(cuda)], "--address", local.address)
    np.testing.assert_allclose(actual, train(["cpu"], "--reference"), atol=2e-5)


@pytest.mark.parametrize("codec", ["f16", "bf16"])
def test_push_codec_rounds_as_on_the_cpu(cuda, local, codec):
    def weights(device):
        write_job("softmax", extra=f"tables: {{push_codec: {codec}}}")
        return train([device], "--address", local.address)

    on_cpu = weights("cpu")
    rounding = np.abs(on_cpu - train(["cpu"], "--reference")).mean()
    assert 1e-6 < rounding < 1e-3
    assert np.abs(weights("cuda") - on_cpu).mean() < rounding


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


@pytest.mark.parametrize(
    "device",
    ["gpu", "0", "cuda:", "cuda:-1", "cuda:0,", "cuda:1,1", "cuda:99999999999"],
)
def test_hostonly_worker_rejects_a_malformed_device(device):
    write_job("mlp")
    done = run(device, "--reference")
    assert done.returncode != 0 and "--device: " in done.stderr
