"""Prints the sanitizer reports in a directory, and fails if there are any.

ThreadSanitizer cannot see the atomics in the distribution's libraries, so it
reports some races that do not exist. accepted_races.py lists those by the
functions of both accesses, and this program only counts them. A suppression
cannot express a pair: it matches any frame of either stack.
"""

import re
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path

from accepted_races import ACCEPTED, Accepted

Pair = tuple[str, str]

FRAME = re.compile(
    r"#\d+ (?P<function>.*) (?P<file>\S+) \((?P<module>\S+)\+0x\w+\)"
)


def read_reports(path: Path) -> Iterator[str]:
    text = path.read_text(errors="replace")
    text = re.sub(r"ThreadSanitizer: reported \d+ warnings\n", "", text)
    return filter(str.strip, re.split(r"(?m)^={18}\n", text))


def function_name(frame: re.Match[str]) -> str:
    """Returns the function without its types and Abseil's version."""
    name = re.sub(
        r"\(anonymous namespace\)::|\[abi:\w+]|(?<=absl::)(debian|lts_)\d+::",
        "",
        frame["function"],
    )
    count = 1
    while count:
        name, count = re.subn(r"<[^<>]*>", "", name)
    name = name.partition("(")[0].strip()
    return re.split(r"(?<!operator) ", name)[-1] or "?"


def is_helper(frame: re.Match[str]) -> bool:
    """Tells whether the frame only acts for its caller.

    The libraries also call our program's instances of standard templates.
    """
    if frame["module"].startswith("lib"):
        return frame["module"].startswith(("libtsan.", "libstdc++."))
    return "/include/c++/" in frame["file"] or (
        frame["file"] == "<null>" and function_name(frame).startswith("std::")
    )


def describe_stack(stack: str) -> str:
    """Names an access in the notation of accepted_races.py."""
    frames = list(FRAME.finditer(stack))
    frame = next((frame for frame in frames if not is_helper(frame)), None)
    if frame is None:
        return "unknown"
    name = function_name(frame)
    if frame["module"].startswith("lib"):
        name = f"{frame['module'].partition('.so')[0]}:{name}"
    if frames[0]["module"].startswith("libtsan."):
        return f"{function_name(frames[0]).removesuffix('[]')} in {name}"
    return f"access in {name}"


def find_pair(report: str) -> Pair | None:
    """Names the two accesses, if the report is about a data race."""
    stacks = report.split("\n\n")
    # A use after free has another title, and is never accepted.
    if not report.startswith("WARNING: ThreadSanitizer: data race (pid="):
        return None
    if len(stacks) < 2:
        return None
    later, earlier = map(describe_stack, stacks[:2])
    if "[failed to restore the stack]" in stacks[1]:
        for stack in stacks[2:]:
            if stack.lstrip().startswith("Location is heap block"):
                earlier = f"lost, after {describe_stack(stack)}"
    return later, earlier


def find_accepted(pair: Pair) -> Accepted | None:
    def matches(access: str, patterns: list[str]) -> bool:
        return any(
            fnmatchcase(access, pattern.replace("?", "[?]"))
            for pattern in patterns
        )

    for entry in ACCEPTED:
        if matches(pair[0], entry.later) and matches(pair[1], entry.earlier):
            return entry
    return None


def print_counts(title: str, counts: Counter[Pair]) -> None:
    print(title)
    for (later, earlier), count in counts.most_common():
        print(f"{count:7}  {later} | {earlier}")


def main(directory: Path) -> int:
    accepted: dict[str, Counter[Pair]] = defaultdict(Counter)
    races: Counter[Pair] = Counter()
    found = 0
    for path in sorted(directory.iterdir()):
        for report in read_reports(path):
            pair = find_pair(report)
            if pair and (entry := find_accepted(pair)):
                accepted[entry.reason][pair] += 1
                continue
            found += 1
            if pair not in races:
                print(f"--- {path}\n{report}")
            if pair:
                races[pair] += 1
    for reason, counts in accepted.items():
        print_counts(f"Accepted: {reason}", counts)
    if races:
        print_counts("Data races, of which the first reports are above:", races)
    total = sum(counts.total() for counts in accepted.values())
    print(f"{found} sanitizer reports, and {total} accepted ones")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
