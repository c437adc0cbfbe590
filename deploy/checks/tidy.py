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


class Tidy:
    """Checks files of the checkout in the working directory."""

    def __init__(self, build: Path, cache: Path) -> None:
        self._cache = cache
        self._flags = read_flags(build)
        self._version = subprocess.check_output(["clang-tidy", "--version"])
        cache.mkdir(parents=True, exist_ok=True)

    def check(self, files: list[str]) -> bool:
        """Prints the findings located in `files`. True if there are none."""
        units = [name for name in files if name.endswith(".cc")]
        with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
            inputs = list(pool.map(self._inputs, units))
            # A header is parsed alone only if none of the sources includes it.
            headers = sorted(set(files).difference(units, *inputs))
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

    def _flags_of(self, name: str) -> list[str]:
        """Headers and unity-build sources take the nearest file's flags."""
        return self._flags[max(self._flags, key=lambda other: (
            os.path.commonprefix([name, other]), -len(other)))]

    def _inputs(self, name: str) -> list[str]:
        """Returns the file and all it includes; nothing if that fails."""
        rule = subprocess.run(["c++", "-M", *self._flags_of(name), name],
                              capture_output=True, text=True).stdout
        return [os.path.normpath(path)
                for path in shlex.split(rule.replace("\\\n", " "))[1:]]

    def _run(self, name: str, inputs: list[str]) -> tuple[bool, str]:
        """Returns whether clang-tidy could parse the file, and its output."""
        command = ["clang-tidy", "--quiet", name, "--", *self._flags_of(name)]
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


def read_flags(build: Path) -> dict[str, list[str]]:
    """Returns the flags that affect parsing, by relative source path."""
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
        name = entry["file"].removeprefix(f"{build}/")
        flags[name.removeprefix(f"{source}/")] = kept
    return flags


@functools.cache
def digest(path: str) -> bytes:
    return hashlib.sha256(Path(path).read_bytes()).digest()
