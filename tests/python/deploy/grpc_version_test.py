"""A build warns about a gRPC that cannot turn its EventEngine off."""

import os
import re
import subprocess
from pathlib import Path

import pytest

PACKAGING = Path(os.environ["PARAMO_SOURCE"], "deploy/packaging")


def check(version: str) -> str:
    """Returns the warning as one line, or an empty string."""
    script = PACKAGING / "cmake/paramo_grpc_version.cmake"
    command = ["cmake", f"-DgRPC_VERSION={version}", "-P", script]
    result = subprocess.run(command, capture_output=True, text=True, check=True)
    return " ".join(result.stderr.split())


@pytest.mark.parametrize("version", ["1.86.0", "1.100.1"])
def test_a_release_without_the_switch_warns(version: str) -> None:
    warning = check(version)
    assert f"gRPC {version} lacks the switch" in warning
    assert "doubles the CPU time and latency of small requests" in warning


@pytest.mark.parametrize("version", ["1.51.1", "1.85.5"])
def test_an_earlier_release_does_not_warn(version: str) -> None:
    assert check(version) == ""


def test_the_wheels_release_has_the_switch() -> None:
    packages = (PACKAGING / "portable/conda.txt").read_text()
    [version] = re.findall(r"^libgrpc=(.*)", packages, re.MULTILINE)
    assert check(version) == ""
