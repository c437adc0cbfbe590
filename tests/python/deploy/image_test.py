"""The Dockerfile's default target builds, and its programs start."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from support.dockerfile import Image, read_stages

if os.geteuid() != 0 or not shutil.which("busybox"):
    pytest.skip("an image needs root and busybox", allow_module_level=True)


def test_the_default_target_runs_the_programs(tmp_path: Path) -> None:
    image = Image(tmp_path)
    image.apply(list(read_stages())[-1])
    assert "certs" in image.run(*image.command)
    assert image.run("id", "-un") == "paramo\n"
    for program in ("coordinator", "server", "worker"):
        assert "Usage" in image.run(f"paramo-{program}", "--help")
    image.run("touch", "/tmp/a", "/var/tmp/a", "/var/lib/paramo/a")


def test_the_cuda_target_refuses_a_base_without_cuda(tmp_path: Path) -> None:
    image = Image(tmp_path)
    with pytest.raises(subprocess.CalledProcessError) as failure:
        image.apply("cuda")
    assert "needs a BASE with the CUDA toolkit" in failure.value.stderr
