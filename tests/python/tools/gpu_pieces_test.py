"""The verdicts, limits and logs of the runner in a pack of GPU checks."""

import os
import runpy
from pathlib import Path

import pytest
from support.processes import thread_states
from support.waiting import TIMEOUT, wait_until

PARTS = Path(os.environ["PARAMO_SOURCE"], "deploy/dev/gpu_pack_parts")
PIECES = runpy.run_path(str(PARTS / "gpu_pieces.py"))
Piece, Runner = PIECES["Piece"], PIECES["Runner"]


@pytest.mark.parametrize(
    "output, status, verdict, shown",
    [
        ("== 3 passed, 1 skipped in 2.1s ==", 0, "passed", "3 passed, 1 skip"),
        ("== 4 skipped in 0.1s ==", 0, "skipped", "4 skipped"),
        ("== 1 skipped in 0.1s ==", 5, "skipped", "1 skipped"),
        ("FAILED a.py::test_b\n1 failed in 1s", 1, "FAILED", "a.py::test_b"),
        ("[  PASSED  ] 0 tests.\n[  SKIPPED ] 9 tests", 0, "skipped", "9 test"),
        ("[  PASSED  ] 9 tests.\nERROR SUMMARY: 2", 1, "FAILED", "SUMMARY: 2"),
        ('{"setting": "lm/host"}', 0, "passed", "lm/host"),
        ("first\nSegmentation fault", 139, "FAILED", "Segmentation fault"),
    ],
)
def test_a_piece_passes_only_if_a_test_has_passed(
    tmp_path: Path, output: str, status: int, verdict: str, shown: str
) -> None:
    command = ["sh", "-c", f'echo "$TEXT"; exit {status}']
    piece = Piece("tests", "one", command, {"TEXT": output})
    outcome = Runner(tmp_path, TIMEOUT).run(piece)
    assert outcome.verdict == verdict
    assert shown in outcome.summary()
    assert output in (tmp_path / "tests.log").read_text()


def test_a_missing_program_fails_its_piece(tmp_path: Path) -> None:
    piece = Piece("sanitize", "one", [str(tmp_path / "absent")])
    outcome = Runner(tmp_path, TIMEOUT).run(piece)
    assert outcome.verdict == "FAILED" and "absent" in outcome.summary()


def test_the_limit_ends_a_piece(tmp_path: Path) -> None:
    piece = Piece("tests", "one", ["sleep", "infinity"])
    assert Runner(tmp_path, 0.1).run(piece).verdict == "TIMEOUT"


def test_the_children_of_a_piece_end_with_it(tmp_path: Path) -> None:
    piece = Piece("tests", "one", ["sh", "-c", "sleep infinity & echo $!"])
    child = int(Runner(tmp_path, TIMEOUT).run(piece).output)
    wait_until(lambda: set(thread_states(child)) <= {"Z"})
