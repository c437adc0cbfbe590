"""The filter of deploy/dev/sanitize, on real reports with shortened stacks."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

SOURCE = Path(os.environ["PARAMO_SOURCE"])
FILTER = SOURCE / "deploy/dev/checks/sanitizer_reports.py"


def stored(name: str) -> str:
    return (SOURCE / f"tests/sanitize/reports/{name}.txt").read_text()


def check(directory: Path, text: str, found: int, accepted: int) -> str:
    (directory / "report").write_text(text)
    result = subprocess.run(
        [sys.executable, "-BS", FILTER, directory],
        text=True,
        stdout=subprocess.PIPE,
    )
    summary = f"{found} sanitizer reports, and {accepted} accepted ones"
    assert result.stdout.splitlines()[-1] == summary
    assert result.returncode == min(found, 1)
    return result.stdout


@pytest.mark.parametrize(
    "name, access",
    [
        ("counter", "access in operator"),
        ("write_batch", "memcpy in librocksdb:rocksdb::WriteBatchInternal"),
        ("str_append", "memcpy in libabsl_strings:absl::StrAppend"),
        ("str_cat", "memcpy in libabsl_strings:absl::StrCat | access"),
        ("lost_stack", "lost, after operator new in ChangeBufferLongBefore"),
        ("reopened_descriptor", "open in librocksdb:?"),
    ],
)
def test_a_seeded_race_fails(tmp_path: Path, name: str, access: str) -> None:
    text = stored("grpc_address") + stored(name)
    assert access in check(tmp_path, text, found=1, accepted=1)


def test_an_accepted_pair_is_counted_at_any_line(tmp_path: Path) -> None:
    report = stored("grpc_address")
    moved = re.sub(r":\d+ ", ":1 ", report).replace("+0x", "+0x1")
    text = report + moved + "ThreadSanitizer: reported 2 warnings\n"
    assert (
        " 2  memcpy in libabsl_strings:absl::StrCat"
        " | operator new in libgrpc:grpc_tcp_create\n"
    ) in check(tmp_path, text, found=0, accepted=2)


def test_the_compiler_may_be_in_any_directory(tmp_path: Path) -> None:
    report = stored("grpc_address")
    moved = report.replace("/usr/include/c++/12/", "/opt/gcc/include/c++/")
    assert moved != report
    check(tmp_path, moved, found=0, accepted=1)


@pytest.mark.parametrize(
    "old, new",
    [
        ("StrCat", "StrAppend"),
        ("grpc_tcp_create", "grpc_slice_buffer_add"),
        ("data race", "heap-use-after-free"),
    ],
)
def test_a_similar_report_fails(tmp_path: Path, old: str, new: str) -> None:
    text = stored("grpc_address").replace(old, new)
    check(tmp_path, text, found=1, accepted=0)


def test_a_lost_stack_is_accepted_only_in_known_memory(tmp_path: Path) -> None:
    later, _, location = stored("grpc_address").split("\n\n")
    _, lost, our_location = stored("lost_stack").split("\n\n")
    start = f"{later}\n\n{lost}\n\n"
    check(tmp_path, start + location, found=0, accepted=1)
    check(tmp_path, start + our_location, found=1, accepted=0)
    check(tmp_path, start, found=1, accepted=0)


def test_any_other_text_fails(tmp_path: Path) -> None:
    text = "a.cc:1:2: runtime error: signed integer overflow\n"
    assert text in check(tmp_path, text, found=1, accepted=0)
