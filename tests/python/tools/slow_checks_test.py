"""deploy/dev/slow_checks, in a copy where every check only records its call."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

SOURCE = Path(os.environ["PARAMO_SOURCE"])
CALLS = [
    "deploy/dev/sanitize asan",
    "deploy/dev/sanitize tsan",
    "deploy/dev/upgrade",
    "deploy/dev/oldest_torch",
    "deploy/dev/newest_torch",
    "deploy/dev/debian13",
    "deploy/dev/arm",
    "deploy/dev/wheel_nghttp2",
    "deploy/wheel",
    "deploy/dev/check_wheel",
    "deploy/dev/pods",
    "deploy/dev/pods --example",
]
COMMANDS = sorted({call.split()[0] for call in CALLS})
RECORDER = """#!/bin/bash
echo "$0" "$@" | tee -a calls
[ "$0" != "$INTERRUPTED" ] || kill -INT 0
[ "$0" != "$FAILING" ]
"""


@pytest.fixture
def slow_checks(tmp_path):
    """Returns the exit status, the calls and the summary of a run."""
    (tmp_path / "deploy/dev").mkdir(parents=True)
    for name in "deploy/lib.sh", "deploy/dev/slow_checks":
        shutil.copy(SOURCE / name, tmp_path / name)
    for name in COMMANDS:
        (tmp_path / name).write_text(RECORDER)
        (tmp_path / name).chmod(0o755)
    (tmp_path / "calls").touch()

    def run(*arguments, **environment):
        done = subprocess.run(
            ["env", "--default-signal=INT", tmp_path / "deploy/dev/slow_checks"]
            + list(arguments),
            env=os.environ | environment,
            capture_output=True,
            text=True,
            start_new_session=True,  # the recorder signals its process group
        )
        calls = (tmp_path / "calls").read_text().splitlines()
        summary = dict(re.findall(r"(?m)^(\w+) +\d+  (.*)", done.stdout))
        return done.returncode, calls, summary

    return run


def test_all_checks_run_by_default(slow_checks):
    status, calls, summary = slow_checks()
    assert (status, calls) == (0, CALLS)
    assert list(summary.values()) == ["passed"] * 10


def test_a_failure_does_not_stop_the_other_named_checks(slow_checks, tmp_path):
    status, calls, summary = slow_checks(
        "wheel", "tsan", FAILING="deploy/wheel"
    )
    assert (status, calls) == (1, ["deploy/wheel", "deploy/dev/sanitize tsan"])
    log = "build/slow_checks/wheel.log"
    assert summary == {"wheel": f"FAILED: see {log}", "tsan": "passed"}
    assert (tmp_path / log).read_text() == "deploy/wheel\n"


def test_ctrl_c_starts_no_further_check(slow_checks):
    result = slow_checks(INTERRUPTED="deploy/dev/upgrade")
    assert result == (130, CALLS[:3], {"asan": "passed", "tsan": "passed"})


@pytest.mark.parametrize("name", ["msan", "", "@", "--help"])
def test_an_unknown_name_runs_nothing(slow_checks, name):
    assert slow_checks("asan", name) == (2, [], {})


def test_a_list_runs_nothing(slow_checks):
    assert slow_checks("--list") == (0, [], {})


@pytest.mark.parametrize("command", COMMANDS)
def test_the_real_command_exists(command):
    assert os.access(SOURCE / command, os.X_OK)
