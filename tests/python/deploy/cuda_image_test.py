"""The Dockerfile's target `cuda` builds, and its modules can be loaded."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.dockerfile import BUILD, Image

MODULES = [path.name for path in BUILD.glob("bin/libparamo_*.so")
           if "parquet" not in path.name]

if os.geteuid() != 0 or not shutil.which("busybox") or not MODULES:
    pytest.skip("this image needs root, busybox and a build with CUDA",
                allow_module_level=True)


@pytest.fixture
def image(tmp_path: Path) -> Iterator[Image]:
    yield Image(tmp_path, nvcc=True)
    shutil.rmtree(tmp_path)  # The CUDA libraries take 800 MB.


def test_the_modules_find_their_libraries(image: Image) -> None:
    image.apply("cuda")
    assert "--job" in image.run(*image.command)

    # Stands in for a driver, which the container runtime may mount there.
    [runtime] = image.rootfs.glob("usr/lib/libcudart.so.*")
    (image.rootfs / "usr/lib64").mkdir()
    runtime.rename(image.rootfs / "usr/lib64" / runtime.name)
    [loader] = image.rootfs.glob("lib*/ld-linux*")
    for module in MODULES:
        assert f"/usr/lib64/{runtime.name}" in image.run(
            f"/{loader.relative_to(image.rootfs)}", "--list",
            f"/usr/bin/{module}")
