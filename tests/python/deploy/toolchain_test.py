"""An old compiler, CMake or C++ library is refused with the remedy."""

import os
import re
import subprocess
import sys
from pathlib import Path

SOURCE = Path(os.environ["PARAMO_SOURCE"])
OLD_COMPILER = "/usr/bin/g++"


def refusal(*command: str | Path, **environment: str) -> list[str]:
    done = subprocess.run(
        command, env=os.environ | environment, text=True, capture_output=True
    )
    assert done.returncode == 1, done.stderr
    return done.stderr.splitlines()


def test_the_demo_refuses_an_old_compiler() -> None:
    (line,) = refusal(SOURCE / "deploy/demo", CXX=OLD_COMPILER)
    assert "must be GCC 16 or later; run deploy/toolchain" in line


def test_the_demo_refuses_an_old_cmake(tmp_path: Path) -> None:
    (tmp_path / "cmake").write_text("#!/bin/sh\necho cmake version 4.3.12\n")
    (tmp_path / "cmake").chmod(0o755)
    path = f"{tmp_path}:{os.environ['PATH']}"
    (line,) = refusal(SOURCE / "deploy/demo", PATH=path)
    assert "must be CMake 4.4 or later; run deploy/toolchain" in line


def test_a_stock_machine_gets_the_readmes_command() -> None:
    (line,) = refusal(SOURCE / "deploy/demo", PATH="/usr/bin:/bin", CXX="")
    assert "run deploy/toolchain" in line
    commands = line.split("so first run: ")[1].replace("sudo ", "")
    readme = (SOURCE / "README.md").read_text().replace("sudo ", "")
    for command in commands.replace("aarch64", "64").split(" && "):
        assert command in readme


def test_cmake_refuses_an_old_compiler(tmp_path: Path) -> None:
    lines = refusal(
        "cmake", "-GNinja", SOURCE, f"-B{tmp_path}", CXX=OLD_COMPILER
    )
    (line,) = (x for x in lines if "needs GCC 16 or later" in x)
    assert "Run deploy/toolchain" in line


def test_the_import_refuses_an_old_library() -> None:
    files = subprocess.check_output(["dpkg", "-L", "libstdc++6"], text=True)
    (library,) = re.findall(r".*\.so\.6\.0\.\d+$", files, re.MULTILINE)
    *_, line = refusal(
        sys.executable, "-S", "-c", "import paramo", LD_PRELOAD=library
    )
    assert line.startswith("ImportError: this Python loads an older C++")
    assert "libstdcxx>=16" in line
