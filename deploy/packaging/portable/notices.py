"""Adds the licences of third-party code to an unpacked wheel.

    notices.py TREE TOOLCHAIN CUDA

Run it after bundle.py, with the interpreter that provided pybind11.
"""

import importlib.metadata
import json
import shutil
import sys
from pathlib import Path
from typing import Any

from bundle import PRIVATE

# Headers and static libraries, which leave no file of their own in the wheel.
COMPILED_IN = {
    "cli11",
    "cpp-httplib",
    "cuda-cccl",
    "cuda-cudart-static",
    "dlpack",
    "libarchive",
    "libhwy",
    "nlohmann_json",
    "openblas",
    "xxhash",
}
# What a vulnerability scanner needs of conda's record of a package.
RECORD_KEYS = ("name", "version", "build", "license")
DEBIAN_PACKAGES = ("libjs-chart.js",)
INTRODUCTION = """\
This wheel contains code of the projects below. Each folder has the project's
licence and, for a package of conda-forge, the recipe that locates its source.
The files and symbols in paramo.libs were renamed by
deploy/packaging/portable/bundle.py.

"""


def main(tree: Path, toolchain: Path, cuda: Path) -> None:
    (information,) = tree.glob("*.dist-info")
    notices = information / "third_party"
    bundled = {
        "lib/" + file.name.removeprefix(PRIVATE)
        for file in tree.glob("paramo.libs/*")
    }
    records = notices / "conda-meta"
    records.mkdir(parents=True)
    index = []
    for file in [
        *toolchain.glob("conda-meta/*.json"),
        *cuda.glob("conda-meta/cuda-*.json"),
    ]:
        package = json.loads(file.read_text())
        project = package["name"].partition("_linux-")[0]
        if project in COMPILED_IN or bundled & set(package["files"]):
            prefix = file.parents[1]
            copy_conda_notices(package, prefix, notices / package["name"])
            index.append("{name} {version}: {license}".format_map(package))
            record = {key: package[key] for key in RECORD_KEYS}
            (records / file.name).write_text(json.dumps(record))
    for name in DEBIAN_PACKAGES:
        copy_into(notices / name, [Path("/usr/share/doc", name, "copyright")])
    # The package of libstdc++ has only the exception to this licence.
    shutil.copy("/usr/share/common-licenses/GPL-3", notices / "libstdcxx")
    files = importlib.metadata.files("pybind11") or []
    copy_into(
        notices / "pybind11",
        [Path(file.locate()) for file in files if file.name == "LICENSE"],
    )
    index += [*DEBIAN_PACKAGES, "pybind11"]
    (notices / "README").write_text(
        INTRODUCTION + "\n".join(sorted(index)) + "\n"
    )


def copy_conda_notices(
    package: dict[str, Any], toolchain: Path, folder: Path
) -> None:
    info = Path(package["link"]["source"], "info")
    if not info.is_dir():
        sys.exit(f"{info} has left conda's cache; delete {toolchain}")
    if (info / "licenses").is_dir():
        shutil.copytree(info / "licenses", folder)
    else:
        names = [name for name in package["files"] if "/licenses/" in name]
        copy_into(folder, [toolchain / name for name in names])
    for name in ("meta.yaml", "recipe.yaml"):
        if (info / "recipe" / name).exists():
            shutil.copy(info / "recipe" / name, folder)


def copy_into(folder: Path, licences: list[Path]) -> None:
    if not licences:
        sys.exit(f"found no licence of {folder.name}")
    folder.mkdir(parents=True)
    for licence in licences:
        shutil.copy(licence, folder)


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
