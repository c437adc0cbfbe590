"""Prints the sanitizer reports in a directory, and fails if there are any.

ThreadSanitizer cannot see the atomics in the distribution's libraries, so it
reports races between two accesses that both come from inside them. Those are
left out. A suppression cannot express this: it matches any frame of either
stack, and so would also hide our code that calls a library or that one calls.
"""

import re
import sys
from pathlib import Path

UNINSTRUMENTED = re.compile(r"\(lib(rocksdb|grpc|gpr|upb|absl_\w+)\.so"
                            r"|^grpc::internal::")
# Frames that act for their caller. The libraries also use our executable's
# instances of standard templates.
HELPER = re.compile(r"\(lib(tsan|stdc\+\+)\.so| /usr/include/c\+\+/"
                    r"|^(\w+ )?std::.* <null> ")


def is_library_access(stack: str) -> bool:
    for frame in re.findall(r"#\d+ (.*)", stack):
        if UNINSTRUMENTED.search(frame):
            return True
        if not HELPER.search(frame):
            break
    return False


def is_library_race(report: str) -> bool:
    if "ThreadSanitizer: data race" not in report:
        return False
    # The sanitizer may have forgotten the stack of the earlier access.
    sides = [is_library_access(stack) or "#0 " not in stack
             for stack in report.split("\n\n")[:2]]
    if "Location is file descriptor" not in report:
        return all(sides)
    # It sees neither gRPC close descriptors (tsan.supp) nor memfd_create and
    # openat open them, so a reused number looks like the same file.
    return any(sides) or "paramo::SharedMemory::Make(" in report or (
        "#0 accept4 " in report
        and ("directory_store.cc" in report or "#0 closedir " in report))


def main(directory: Path) -> int:
    found = ignored = 0
    for path in sorted(directory.iterdir()):
        text = path.read_text(errors="replace")
        text = re.sub(r"ThreadSanitizer: reported \d+ warnings\n", "", text)
        for report in re.split(r"(?m)^={18}\n", text):
            if is_library_race(report):
                ignored += 1
            elif report.strip():
                found += 1
                print(f"--- {path}\n{report}")
    print(f"{found} sanitizer reports; {ignored} ignored inside libraries")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
