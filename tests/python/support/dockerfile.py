"""Runs the steps of the Dockerfile without a container engine.

This machine stands in for the base image, and the existing build for the
wheel. Every other command runs as written; those of the final stages run
in the image's file system, which needs root.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

SOURCE = Path(os.environ["PARAMO_SOURCE"])
BUILD = Path(os.environ["PARAMO_BIN"]).parent

# Stands in for deploy/wheel, and links the existing build into a wheel.
WHEEL = """
git rev-parse --verify HEAD
mkdir -p build/dist paramo/bin paramo.dist-info/third_party/conda-meta
for name in "" -coordinator -serve -server -worker; do
  ln -s "$BUILD/bin/paramo$name" paramo/bin
done
find "$BUILD/bin/" -name "libparamo_*.so" -exec ln -s {} paramo/bin ";"
zip -qry build/dist/paramo.whl paramo paramo.dist-info
"""
APT_GET = """
for word; do
  case $word in
    update | install | libnccl2 | python3-pip | -*) ;;
    *) dpkg -s "$word" >/dev/null ;;
  esac
done
"""
# The build already has its pyarrow.
PIP = 'case "$*" in install*" pyarrow=="*) ;; *) exit 1 ;; esac'


def read_stages() -> dict[str, list[tuple[str, str]]]:
    """Returns the instructions of each stage, beginning with FROM."""
    text = (SOURCE / "deploy/docker/Dockerfile").read_text()
    stages: dict[str, list[tuple[str, str]]] = {}
    steps: list[tuple[str, str]] = []
    for word, rest in re.findall(r"^([A-Z]+) (.*)", text.replace("\\\n", ""),
                                 re.MULTILINE):
        if word == "FROM":
            rest, name = rest.split(" AS ")
            steps = stages[name] = []
        steps.append((word, rest))
    return stages


class Image:
    """The image of a target. A failing step raises CalledProcessError."""

    def __init__(self, folder: Path, *, nvcc: bool = False,
                 parquet: bool = False) -> None:
        self.rootfs = folder / "rootfs"
        self.env: dict[str, str] = {}
        self.user = "0:0"
        self.command: list[str] = []
        self._folder, self._stages = folder, read_stages()
        self._compile(nvcc, parquet)
        self.apply("runtime")

    def apply(self, stage: str) -> None:
        for word, rest in self._stages[stage]:
            if word == "RUN":
                self.run(*(json.loads(rest) if rest.startswith("[")
                           else ["/bin/sh", "-c", rest]))
            elif word == "ENV":
                self.env |= dict(x.split("=", 1) for x in shlex.split(rest))
            elif word == "USER":
                self.user = rest
            elif word == "CMD":
                self.command = json.loads(rest)
            elif word == "COPY":
                assert rest == "--from=rootfs /rootfs /"
            else:
                assert word in ("FROM", "LABEL", "WORKDIR"), word

    def run(self, *command: str) -> str:
        return subprocess.run(
            [shutil.which("chroot") or "/usr/sbin/chroot",
             f"--userspec={self.user}", self.rootfs, *command],
            env=self.env, text=True, capture_output=True, check=True).stdout

    def _compile(self, nvcc: bool, parquet: bool) -> None:
        tools, context = self._folder / "tools", self._folder / "src"
        tools.mkdir()
        (context / "deploy").mkdir(parents=True)
        for name in "deploy/docker", "deploy/requirements.txt":
            (context / name).symlink_to(SOURCE / name)
        (context / "deploy/wheel").symlink_to(tools / "wheel")
        scripts = {"wheel": WHEEL, "apt-get": APT_GET, "pip": PIP}
        for name, script in (scripts | ({"nvcc": ""} if nvcc else {})).items():
            (tools / name).write_text(f"#!/bin/sh -e\n{script}")
            (tools / name).chmod(0o755)
        # Hides this machine's nvcc, wherever it is installed.
        prelude = "" if nvcc else "command() { false; }; "
        env = {"PATH": f"{tools}:{os.environ['PATH']}", "BUILD": str(BUILD),
               "PARQUET": "ON" if parquet else "OFF"}
        for word, rest in self._stages["toolchain"] + self._stages["compiled"]:
            # Paths that the stages write to move into the folder.
            rest = re.sub(r"(?<= )/(?=rootfs|tmp)", f"{self._folder}/",
                          re.sub(r"^--mount=\S+", "", rest))
            if word == "RUN":
                subprocess.run(["sh", "-c", prelude + rest], cwd=context,
                               env=env, stdout=subprocess.DEVNULL, check=True)
            elif word == "COPY" and rest.startswith("deploy/"):
                source, target = rest.split()
                os.makedirs(target, exist_ok=True)
                shutil.copy(context / source, target)
