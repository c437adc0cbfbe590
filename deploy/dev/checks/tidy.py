"""Runs clang-tidy with the flags of a GCC build and caches its findings."""

import functools
import hashlib
import importlib.util
import itertools
import json
import os
import re
import shlex
import subprocess
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from batches import Unit, combine, joined, split

CLANG_TIDY = "clang-tidy-22"
# The first line of a finding. Source excerpts and notes follow it.
FINDING = re.compile(r"^(?=.+?:\d+:\d+: (?:warning|error): )", re.MULTILINE)


class Tidy:
    """Checks files of the checkout in the working directory."""

    def __init__(self, build: Path, cache: Path) -> None:
        self._cache = cache
        self._units = read_units(build)
        self._flags = {name: flags for unit, flags in
                       reversed(self._units.items()) for name in unit}
        self._version = subprocess.check_output([CLANG_TIDY, "--version"])
        cache.mkdir(parents=True, exist_ok=True)

    def check(self, files: list[str]) -> bool:
        """Prints the findings located in `files`. True if there are none."""
        units = self._group({name for name in files if name.endswith(".cc")})
        batches = combine(units, self._flags_of)
        with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
            inputs = list(pool.map(self._inputs, map(joined, batches)))
            # The headers that none of the sources includes.
            left = sorted(set(files).difference(*units, *inputs))
            headers = combine([(name,) for name in left], self._flags_of)
            inputs += pool.map(self._inputs, map(joined, headers))
            batches += headers
            results = list(pool.map(self._run_batch, batches, inputs))
        findings = {
            finding.strip()
            for completed, output in itertools.chain(*results)
            for finding in FINDING.split(output)
            if not completed or os.path.normpath(finding.split(":")[0]) in files
        }
        for finding in sorted(findings):
            print(finding)
        return not findings

    def _group(self, left: set[str]) -> list[Unit]:
        """Groups sources as the build does, to parse their headers once."""
        units = []
        for unit in self._units:
            if wanted := tuple(name for name in unit if name in left):
                units.append(wanted)
                left = left.difference(wanted)
        return units + [(name,) for name in sorted(left)]

    def _flags_of(self, unit: Unit) -> list[str]:
        flags = (flag for name in unit for flag in self._flags_of_file(name))
        return [*dict.fromkeys(flags),
                *(f"-include{name}" for name in unit[:-1])]

    def _flags_of_file(self, file: str) -> list[str]:
        """A file that the build does not compile takes the nearest flags."""
        nearest = file if file in self._flags else max(
            self._flags,
            key=lambda name: (os.path.commonprefix([file, name]), -len(name)))
        return self._flags[nearest] + torch_flags(file)

    def _inputs(self, unit: Unit) -> list[str]:
        """Returns the files and all they include; nothing if that fails."""
        rule = subprocess.run(["c++", "-M", *self._flags_of(unit), unit[-1]],
                              capture_output=True, text=True).stdout
        return [os.path.normpath(path)
                for path in shlex.split(rule.replace("\\\n", " "))[1:]]

    def _run_batch(self, batch: list[Unit],
                   inputs: list[str]) -> list[tuple[bool, str]]:
        """Parses the units together, or in parts if their names clash."""
        clash = self._entry(joined(batch), inputs).with_suffix(".clash")
        if not clash.exists():
            completed, output = self._run(joined(batch), inputs)
            if completed or len(batch) == 1:
                return [(completed, output)]
            clash.write_text(output)
        return [result for part in split(batch, clash.read_text())
                for result in self._run_batch(part, self._inputs(joined(part)))]

    def _command(self, unit: Unit) -> list[str]:
        return [CLANG_TIDY, "--quiet", unit[-1], "--", *self._flags_of(unit)]

    def _entry(self, unit: Unit, inputs: list[str]) -> Path:
        key = hashlib.sha256(self._version)
        key.update(
            shlex.join(self._command(unit)).replace(os.getcwd(), "").encode())
        for path in [".clang-tidy", *inputs]:
            key.update(digest(path))
        return self._cache / key.hexdigest()

    def _run(self, unit: Unit, inputs: list[str]) -> tuple[bool, str]:
        """Returns whether clang-tidy could parse the file, and its output."""
        entry = self._entry(unit, inputs)
        if inputs and entry.exists():
            return True, entry.read_text()
        done = subprocess.run(self._command(unit), capture_output=True,
                              text=True)
        output = done.stdout.replace(f"{os.getcwd()}/", "")
        if done.returncode != 0:
            return False, output + done.stderr
        partial = entry.with_suffix(f".{os.getpid()}")
        partial.write_text(output)
        partial.replace(entry)
        return True, output


def torch_flags(file: str) -> list[str]:
    """The Python tests compile their C++ files against PyTorch's headers."""
    spec = importlib.util.find_spec("torch")
    if not (file.startswith("tests/python/") and spec and spec.origin):
        return []
    return [f"-isystem{Path(spec.origin).with_name('include')}", "-fexceptions",
            f"-isystem{sysconfig.get_path('include')}"]


def read_units(build: Path) -> dict[Unit, list[str]]:
    """Returns the flags that affect parsing, by translation unit."""
    source = re.findall(r"CMAKE_HOME_DIRECTORY:INTERNAL=(.*)",
                        (build / "CMakeCache.txt").read_text())[0]
    flags = {}
    for entry in json.loads((build / "compile_commands.json").read_text()):
        kept = ["-xc++", "-w"]
        for flag in shlex.split(entry["command"].replace("-isystem ",
                                                         "-isystem")):
            if flag.startswith(f"-I{source}") and str(build) not in flag:
                kept.append(flag.replace(source, ".", 1))
            elif flag.startswith(("-D", "-I", "-isystem", "-std=", "-m")):
                kept.append(flag)
        names = [entry["file"]]
        if "/Unity/" in entry["file"]:
            names = re.findall('#include "(.*)"', Path(names[0]).read_text())
        flags[tuple(name.removeprefix(f"{source}/") for name in names)] = kept
    return flags


@functools.cache
def digest(path: str) -> bytes:
    return hashlib.sha256(Path(path).read_bytes()).digest()
