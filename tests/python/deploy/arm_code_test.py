"""The code that differs by architecture compiles for 64-bit Arm.

The cross compiler reads the host's headers of Abseil, Highway and ISA-L, which
are the same on both architectures. deploy/dev/arm builds and runs the rest.
"""

import os
import platform
import re
import shutil
import subprocess
from pathlib import Path

import pytest

SOURCE = Path(os.environ["PARAMO_SOURCE"])
COMPILER = ("g++" if platform.machine() == "aarch64"
            else "aarch64-conda-linux-gnu-g++")
SPECIFIC = re.compile(
    r"__builtin_(ia32|cpu)|intrin\.h>|<arm_|\basm\b|__asm|\bhn::")
# These define a name that another of the files also defines.
SECOND_UNIT = ["common/codec/f16.cc", "common/codec/int8.cc",
               "common/ranking/scorer.cc"]

if not shutil.which(COMPILER):
    pytest.skip(f"{COMPILER} is not installed", allow_module_level=True)


def find_specific_files():
    """Returns the files with intrinsics, Highway or a test of the processor."""
    return [str(path.relative_to(SOURCE))
            for folder in ("client", "common", "server", "worker")
            for path in sorted((SOURCE / folder).rglob("*"))
            if path.suffix in (".cc", ".h")
            and SPECIFIC.search(path.read_text())]


def compile_for_arm(files, *options):
    """Compiles the files as one unit, which parses their headers only once.

    It generates code, because GCC checks an intrinsic only when inlining it.
    """
    toolchain = SOURCE / "deploy/packaging/cmake/paramo_toolchain.cmake"
    [flags] = re.findall(r"add_compile_options\((-march=arm.*)\)",
                         toolchain.read_text())
    subprocess.run(
        [COMPILER, "-std=c++23", *flags.split(), *options, "-I.",
         "-idirafter/usr/include", "-S", "-o", os.devnull, "-xc++", "-"],
        input="".join(f'#include "{file}"\n' for file in files),
        text=True, cwd=SOURCE, check=True)


def test_the_specific_files_compile():
    files = find_specific_files()
    assert {"common/hash/crc32c.cc", "server/table/index.h"} <= set(files)
    compile_for_arm([file for file in files if file not in SECOND_UNIT])
    compile_for_arm(SECOND_UNIT)


def test_the_reductions_compile_for_a_processor_with_sve():
    compile_for_arm(["common/update/finite.cc"], "-march=armv9-a+crypto")
