"""The Dockerfile's default target builds, and its programs start."""

import os
import shutil
import subprocess

import pytest
from support.dockerfile import Image, read_stages

if os.geteuid() != 0 or not shutil.which("busybox"):
    pytest.skip("an image needs root and busybox", allow_module_level=True)


@pytest.fixture(scope="module")
def image(tmp_path_factory: pytest.TempPathFactory) -> Image:
    """The stage `runtime`. Neither target adds a file to it."""
    return Image(tmp_path_factory.mktemp("image"))


def test_the_default_target_runs_the_programs(image: Image) -> None:
    image.apply(list(read_stages())[-1])
    assert "certs" in image.run(*image.command)
    assert image.run("id", "-un") == "paramo\n"
    for program in ("coordinator", "server", "worker"):
        assert "Usage" in image.run(f"paramo-{program}", "--help")
    image.run("touch", "/tmp/a", "/var/tmp/a", "/var/lib/paramo/a")


def test_the_cuda_target_refuses_a_base_without_cuda(image: Image) -> None:
    with pytest.raises(subprocess.CalledProcessError) as failure:
        image.apply("cuda")
    assert "needs a BASE with the CUDA toolkit" in failure.value.stderr
