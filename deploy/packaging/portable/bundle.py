"""Copies the toolchain's shared libraries into an unpacked wheel.

    bundle.py TOOLCHAIN TREE

`auditwheel repair` alone is not enough. It never bundles libstdc++, of which
conda-forge's libraries need a later version than old systems have. It also
renames only files, so a process that has loaded another libstdc++, OpenSSL or
protobuf globally, as PyTorch does, would call a mixture of both copies.
"""

import os
import platform
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path

PRIVATE = "paramo_"
# A process must have only one unwinder, and shares NCCL with PyTorch.
NOT_BUNDLED = {"libgcc_s.so.1", "libnccl.so.2"}
# Where other packages of pip keep the libraries that our modules load.
NEIGHBOURS = {
    "libparamo_cuda.so": ["nvidia/cublas/lib", "nvidia/cu13/lib"],
    "libparamo_nccl.so": ["nvidia/nccl/lib"],
    "libparamo_parquet.so": ["pyarrow"],
}
TOOL_PREFIX = f"{platform.machine()}-conda-linux-gnu-"


def main(toolchain: Path, tree: Path) -> None:
    modules = sorted(tree.glob("paramo/*.so"))
    ours = modules + sorted(tree.glob("paramo/bin/*"))
    libraries = dependencies(ours, toolchain)
    folder = tree / "paramo.libs"
    folder.mkdir()
    copies = {name: folder / (PRIVATE + name) for name in libraries}
    for name, copy in copies.items():
        shutil.copy(libraries[name], copy)

    # Only the libraries that Python loads can meet another copy of themselves.
    symbols = defined_symbols(dependencies(modules, toolchain).values())
    with tempfile.NamedTemporaryFile("w") as renames:
        renames.writelines(f"{name} {PRIVATE}{name}\n" for name in symbols)
        renames.flush()
        for file in [*ours, *copies.values()]:
            run(TOOL_PREFIX + "strip", "--strip-unneeded", file)
            remove_prefix(file, toolchain)
            rename_versions(file)
            relink(file, copies, folder, Path(renames.name))


def dependencies(files: Iterable[Path], toolchain: Path) -> dict[str, Path]:
    """Returns the toolchain's libraries that `files` load, by their sonames."""
    found: dict[str, Path] = {}
    pending = list(files)
    while pending:
        for name in run("patchelf", "--print-needed", pending.pop()).split():
            path = toolchain / "lib" / name
            if path.exists() and name not in found and name not in NOT_BUNDLED:
                found[name] = path
                pending.append(path)
    return found


def defined_symbols(libraries: Iterable[Path]) -> set[str]:
    names = set()
    for library in libraries:
        listing = run(TOOL_PREFIX + "nm", "-D", "--defined-only", library)
        for _, kind, name in map(str.split, listing.splitlines()):
            if kind != "A":  # the name of a version
                names.add(name.partition("@")[0])
    return names


def remove_prefix(file: Path, toolchain: Path) -> None:
    """Points the paths that conda wrote into `file` below /nonexistent.

    OpenSSL and Kerberos would otherwise read configuration and plugins from
    the builder's directory, which may belong to anyone on another machine.
    """
    prefix = bytes(toolchain)
    nowhere = b"/nonexistent".ljust(len(prefix), b"/")
    file.write_bytes(file.read_bytes().replace(prefix, nowhere))


def rename_versions(file: Path) -> None:
    """Gives the symbol versions of the private libstdc++ private names too.

    auditwheel goes by a version's name, not by the library that provides it,
    and would take them for requirements on the system. Their hashes can stay,
    because the loader compares those only with each other.
    """
    data = file.read_bytes().replace(b"\0GLIBCXX_3.", b"\0PARAMOX_3.")
    file.write_bytes(data.replace(b"\0CXXABI_", b"\0PARAMO_"))


def relink(
    file: Path, copies: dict[str, Path], folder: Path, renames: Path
) -> None:
    """Makes `file` use the private names of the libraries and their symbols."""
    run("patchelf", "--rename-dynamic-symbols", renames, file)
    neighbours = NEIGHBOURS.get(file.name, [])
    search = [folder, *(folder.parent / name for name in neighbours)]
    options = ["--set-soname", file.name] if file.parent == folder else []
    for name in run("patchelf", "--print-needed", file).split():
        if name in copies:
            options += ["--replace-needed", name, copies[name].name]
    if options:
        run("patchelf", *options, file)
    paths = [f"$ORIGIN/{os.path.relpath(path, file.parent)}" for path in search]
    run("patchelf", "--set-rpath", ":".join(paths), file)


def run(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
