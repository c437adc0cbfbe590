"""The programs and the package on emulated processors without AVX2."""

import os
import platform
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

MESSAGE = "this processor lacks AVX2 or FMA; Paramo needs both"

if platform.machine() != "x86_64":
    pytest.skip("the check is for x86-64", allow_module_level=True)
if not shutil.which("qemu-x86_64"):
    pytest.skip("qemu-user is not installed", allow_module_level=True)


def emulate(processor, *command):
    return subprocess.run(
        ["qemu-x86_64", "-cpu", processor, *command],
        capture_output=True,
        text=True,
        timeout=120,
    )


def print_version(processor, program):
    path = Path(os.environ["PARAMO_BIN"], program)
    return emulate(processor, path, "--version")


# Some faults need a processor without any AVX, such as the first two. qemu64 is
# what a virtual machine of QEMU has by default.
@pytest.mark.parametrize(
    "suffix, processor",
    [
        ("", "Nehalem"),
        ("-coordinator", "qemu64"),
        ("-serve", "Nehalem"),
        ("-server", "qemu64"),
        ("-worker", "Nehalem"),
        ("", "max,-avx2"),
        ("", "max,-fma"),
    ],
)
def test_a_program_says_what_the_processor_lacks(suffix, processor):
    done = print_version(processor, f"paramo{suffix}")
    assert done.returncode == 1
    assert done.stderr.startswith(f"paramo{suffix}: {MESSAGE}")


def test_a_program_starts_on_a_sufficient_processor():
    assert print_version("max", "paramo").returncode == 0


def test_the_import_raises_the_same_message():
    done = emulate("qemu64", sys.executable, "-S", "-c", "import paramo")
    assert done.returncode == 1
    assert f"\nImportError: {MESSAGE}" in done.stderr
