"""Makes targets of a build again, for a pack. Writes nothing into the build.

    relink.py BUILD FOLDER TARGET...

A program goes to FOLDER/bin. It gets the shared gRPC, because a static copy in
each program (paramo_quick_start.cmake) would double the size of the programs.
The target paramo_python goes to FOLDER/python/paramo, and is compiled for the
Python that runs this file. Both repeat the build's own commands, with ccache.
"""

import re
import shlex
import subprocess
import sys
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

# As for the wheel. The distribution's release may be too old for this Python.
PYBIND11 = "pybind11>=3.1"
PYTHON_HEADERS = re.compile(r"/.*/include/python3\.\d+")
# Inputs of link commands.
MODULE_CODE = re.compile(r".*\.o|.*libparamo_python_cold\.a")
STATIC_GRPC = re.compile(
    r"/.*/lib(grpc.*|gpr|upb|address_sorting|re2|protobuf|absl_.*)\.a"
)


def main(build: Path, folder: Path, targets: list[str]) -> None:
    for target in targets:
        lines = subprocess.check_output(
            ["ninja", "-t", "commands", target], cwd=build, text=True
        ).splitlines()
        if target == "paramo_python":
            objects = compile_module(lines, build, folder / "compiled")
            suffix = sysconfig.get_config_var("EXT_SUFFIX")
            module = folder / f"python/paramo/_core{suffix}"
            command = link_command(lines[-1], MODULE_CODE, module, *objects)
        else:
            program = folder / "bin" / target
            command = link_command(lines[-1], STATIC_GRPC, program)
        subprocess.check_call(command, cwd=build)


def compile_module(lines: list[str], build: Path, folder: Path) -> list[Path]:
    if not (folder / "pybind11").exists():
        pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "-q"]
        subprocess.check_call([*pip, "install", "-t", folder, PYBIND11])
    sources = [x for x in lines if " -c " in x and PYTHON_HEADERS.search(x)]
    # The fully optimized objects come first; see client/python/CMakeLists.txt.
    sources.sort(key=lambda line: "paramo_python_cold" in line)
    objects = [folder / f"{number}.o" for number in range(len(sources))]
    run = partial(subprocess.check_call, cwd=build)
    with ThreadPoolExecutor() as pool:
        list(pool.map(run, map(compile_command, sources, objects)))
    return objects


def compile_command(line: str, output: Path) -> list[str]:
    words = shlex.split(line)
    for flag, suffix in ("-o", ".o"), ("-MT", ".o"), ("-MF", ".d"):
        words[words.index(flag) + 1] = str(output.with_suffix(suffix))
    headers = sysconfig.get_path("include")
    words = [headers if PYTHON_HEADERS.fullmatch(x) else x for x in words]
    return [*words, "-isystem", str(output.parent / "pybind11/include")]


def link_command(
    line: str, left_out: re.Pattern[str], *output_and_objects: Path
) -> list[str]:
    words = [
        word
        for word in shlex.split(line.split(" && ")[1])  # ": && COMMAND && :"
        if not left_out.fullmatch(word) and "--dependency-file" not in word
    ]
    at = words.index("-o") + 1
    words[at : at + 1] = map(str, output_and_objects)
    return words


if __name__ == "__main__":
    build_folder, pack_folder = (Path(x).resolve() for x in sys.argv[1:3])
    try:
        main(build_folder, pack_folder, sys.argv[3:])
    except subprocess.CalledProcessError as error:
        sys.exit(f"paramo: {error.cmd[0]} failed; is the build up to date?")
