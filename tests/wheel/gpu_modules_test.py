"""Loads the wheel's GPU modules beside PyTorch's CUDA libraries.

deploy/dev/check_wheel runs this with PyTorch for CUDA 12 and for CUDA 13. Its
sandbox has no driver, so a module that loads reports exactly that.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import torch

import paramo
from paramo.check_gpu.jobs import write_data, write_job

NO_DRIVER = "no NVIDIA driver is installed"
PACKAGE = Path(paramo.__file__).parent

LOAD_MODULES = """
from paramo.check_gpu import runtime
runtime.load_cuda()
runtime.load_nccl()
"""
USE_TORCH = """
import torch
assert torch.ones(2, 2).mm(torch.ones(2, 2)).sum() == 8
"""


def run(*command):
    assert "LD_LIBRARY_PATH" not in os.environ
    return subprocess.run(command, capture_output=True, text=True, timeout=600)


def test_the_check_finds_the_libraries_that_came_with_pytorch():
    done = run(sys.executable, "-m", "paramo.check_gpu")
    assert done.returncode == 1 and NO_DRIVER in done.stdout, done
    lines = [line.split() for line in done.stdout.splitlines() if line]
    paths = [Path(words[1]) for words in lines if words[0] == "Library"]
    folders = {path.name: path.parent for path in paths}
    assert folders.pop("libparamo_cuda.so") == PACKAGE / "bin"
    assert folders.pop("libparamo_nccl.so") == PACKAGE
    major = torch.version.cuda.partition(".")[0]
    assert set(folders) == {f"libcublas.so.{major}", "libnccl.so.2"}
    for folder in folders.values():
        assert folder.is_relative_to(PACKAGE.parent / "nvidia")


@pytest.mark.parametrize(
    "program",
    [LOAD_MODULES + USE_TORCH, USE_TORCH + LOAD_MODULES],
    ids=["before", "after"],
)
def test_the_modules_load_before_and_after_pytorch(program):
    done = run(sys.executable, "-c", program)
    assert done.returncode == 0, done.stderr


def test_the_worker_loads_its_module(tmp_path):
    write_data(tmp_path)
    job = write_job(tmp_path, "mlp")
    done = run("paramo-worker", f"--job={job}", "--reference", "--device=cuda")
    assert done.returncode == 1 and NO_DRIVER in done.stderr, done


def test_a_group_loads_its_module():
    with (
        paramo.connect(paramo.LocalCluster()) as cluster,
        cluster.group("g", 1) as group,
        pytest.raises(paramo.FailedPrecondition, match=NO_DRIVER),
    ):
        paramo.Nccl(group)
