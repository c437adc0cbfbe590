"""Runs clang-tidy with the flags of a GCC build and caches its findings."""

import functools
import hashlib
import json
import os
import re
import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

# The first line of a finding. Source excerpts and notes follow it.
FINDING = re.compile(r"^(?=.+?:\d+:\d+: (?:warning|error): )", re.MULTILINE)

# Relative paths of the files that are parsed together.
Unit = tuple[str, ...]


class Tidy:
    """Checks files of the checkout in the working directory."""

    def __init__(self, build: Path, cache: Path) -> None:
        self._cache = cache
        self._units = read_units(build)
        self._version = subprocess.check_output(["clang-tidy", "--version"])
        cache.mkdir(parents=True, exist_ok=True)

    def check(self, files: list[str]) -> bool:
        """Prints the findings located in `files`. True if there are none."""
        units = self._group({name for name in files if name.endswith(".cc")})
        with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
            inputs = list(pool.map(self._inputs, units))
            # A header is parsed alone only if none of the sources includes it.
            headers = [(name,) for name in
                       sorted(set(files).difference(*units, *inputs))]
            inputs += pool.map(self._inputs, headers)
            results = list(pool.map(self._run, units + headers, inputs))
        findings = {
            finding.strip()
            for completed, output in results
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
        """A file that the build does not compile takes the nearest flags."""
        nearest = max(self._units, key=lambda other: max(
            (os.path.commonprefix([unit[0], name]), -len(name))
            for name in other))
        return self._units[nearest] + [f"-include{name}" for name in unit[:-1]]

    def _inputs(self, unit: Unit) -> list[str]:
        """Returns the files and all they include; nothing if that fails."""
        rule = subprocess.run(["c++", "-M", *self._flags_of(unit), unit[-1]],
                              capture_output=True, text=True).stdout
        return [os.path.normpath(path)
                for path in shlex.split(rule.replace("\\\n", " "))[1:]]

    def _run(self, unit: Unit, inputs: list[str]) -> tuple[bool, str]:
        """Returns whether clang-tidy could parse the file, and its output."""
        command = ["clang-tidy", "--quiet", unit[-1], "--",
                   *self._flags_of(unit)]
        key = hashlib.sha256(self._version)
        key.update(shlex.join(command).replace(os.getcwd(), "").encode())
        for path in [".clang-tidy", *inputs]:
            key.update(digest(path))
        entry = self._cache / key.hexdigest()
        if inputs and entry.exists():
            return True, entry.read_text()
        done = subprocess.run(command, capture_output=True, text=True)
        output = done.stdout.replace(f"{os.getcwd()}/", "")
        if done.returncode != 0:
            return False, output + done.stderr
        partial = entry.with_suffix(f".{os.getpid()}")
        partial.write_text(output)
        partial.replace(entry)
        return True, output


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
