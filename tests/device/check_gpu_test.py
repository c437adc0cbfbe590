"""`python -m paramo.check_gpu`, the check that users run on their GPUs."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from paramo.check_gpu import __main__ as command
from paramo.check_gpu import collectives, outcome, pytorch, timing, training

PROGRAMS = Path(os.environ["PARAMO_BIN"])


def check_gpu(**environment):
    done = subprocess.run(
        [sys.executable, "-m", "paramo.check_gpu"],
        env=os.environ | environment,
        capture_output=True,
        text=True,
        timeout=600,
    )
    assert "Traceback" not in done.stderr
    return done.returncode, done.stdout


def test_every_check_passes_whatever_the_users_settings(cuda):
    status, report = check_gpu(PARAMO_LOG_LEVEL="error", PARAMO_TLS_DIR="none")
    skipped = 2 if cuda.gpus == 1 else 0
    try:
        pytorch.count_gpus()
    except outcome.Skipped:
        skipped += len(pytorch.PLACEMENTS)
    assert f"\n{16 - skipped} passed, 0 failed, {skipped} skipped." in report
    assert ("emulated" in report) == hasattr(cuda, "EmulatorFailCall")
    assert status == 0
    shares = re.search(
        r"examples\n +device .* (\d+)%\n +host .* (\d+)%\n +waiting .* (\d+)%",
        report,
    )
    assert 99 <= sum(map(int, shares.groups())) <= 101


def test_emulated_gpu_errors_fail_their_checks():
    status, report = check_gpu(EMULATOR_FAIL_CALL="40")
    for name in "kernels of link", "NCCL sums of mlp", "NCCL on 3 GPUs":
        assert re.search(
            f"{name} +FAILED .*\n(    .*\n)*?.*emulated error", report
        )
    assert " passed, 12 failed, " in report
    assert status == 1


def test_emulated_single_gpu_still_runs_nccl(local, tmp_path):
    checks = dict(command._list_checks(tmp_path, local.address, gpus=1))
    assert "equal to NumPy" in checks["NCCL on 1 GPU"]()
    with pytest.raises(outcome.Skipped, match="two GPUs"):
        checks["NCCL sums of mlp"]()


def test_emulated_wrong_collective_is_named(cuda, local):
    def body(group, nccl):
        nccl.broadcast = lambda array, root: array
        collectives._compare_operations(cuda, group, nccl, "i4")

    with pytest.raises(outcome.Failed, match="broadcast of i4 gave"):
        collectives.run_ranks(local.address, 2, body)


@pytest.mark.parametrize("on_gpu", [[1, 2.001], [1, np.nan], [1]])
def test_hostonly_wrong_weights_fail(on_gpu, tmp_path, monkeypatch):
    weights = {"cpu": np.float32([1, 2]), "cuda": np.float32(on_gpu)}
    monkeypatch.setattr(training, "train", lambda _, name, flag: weights[name])
    with pytest.raises(outcome.Failed):
        training.check_model(tmp_path, "mlp", "cuda")


@pytest.mark.parametrize("second", [1e-3, np.nan, outcome.Failed("no memory")])
def test_hostonly_one_wrong_rank_fails_a_placement(second, monkeypatch):
    def result(command):
        if command[-2] == "1" and isinstance(second, Exception):
            raise second
        return second if command[-2] == "1" else 0.0

    monkeypatch.setattr(pytorch, "_result", result)
    with pytest.raises(outcome.Failed, match="1.0e-03|nan|rank 1: no memory"):
        pytorch.check_placement("external", "", 2)


def test_hostonly_pytorch_is_checked_without_the_modules(monkeypatch, capsys):
    def lacks_modules():
        raise outcome.Skipped("this installation has no module")

    monkeypatch.setattr(os, "environ", dict(os.environ))
    monkeypatch.setattr(sys, "argv", ["check_gpu"])
    monkeypatch.setattr(command, "_find_gpus", lacks_modules)
    monkeypatch.setattr(pytorch, "count_gpus", lambda: 8)
    monkeypatch.setattr(pytorch, "_result", lambda _: 0.0)
    assert command.main() == 0
    report = capsys.readouterr().out
    assert "2 ranks" in report and "4 passed, 0 failed, 1 skipped" in report


def test_hostonly_step_is_divided_by_medians():
    events = [{"name": "process_name"}]
    for step, compute in (900, 500), (10, 4), (8, 3):
        events.append({"name": "step", "dur": 1000 * step})
        events.append({"name": "pull", "dur": 1000})
        events.append({"name": "compute", "dur": 1000 * compute})
    assert timing.divide_step(events, 1.5) == timing.StepParts(1.5, 2.5, 6)
    assert timing.divide_step(events, 5) == timing.StepParts(4, 0, 6)
    with pytest.raises(outcome.Failed, match="no steps"):
        timing.divide_step(events[:1], 1)


def test_hostonly_crash_and_hang_are_reported(monkeypatch):
    with pytest.raises(outcome.Failed, match="signal: Killed\nlast words"):
        outcome.run_program(["sh", "-c", "echo last words; kill -KILL $$"])
    monkeypatch.setattr(outcome, "_PROGRAM_SECONDS_MAX", 0)
    with pytest.raises(outcome.Failed, match="did not end within"):
        outcome.run_program(["sleep", "infinity"])


def test_hostonly_report_explains_a_missing_gpu():
    status, report = check_gpu(LD_LIBRARY_PATH="", CUDA_VISIBLE_DEVICES="")
    assert status == 1 and "\nNothing was checked: " in report
    if (PROGRAMS / "libparamo_cuda.so").exists():
        assert re.search("no NVIDIA driver|no GPU is usable", report)
        assert re.search(r"Library .*/libparamo_cuda\.so \(CUDA \d+", report)


@pytest.mark.parametrize(
    "module, reason",
    [(None, "this installation has no"), (b"damaged", "cannot load")],
)
def test_hostonly_report_explains_unusable_gpu_code(module, reason, tmp_path):
    shutil.copy("/bin/false", tmp_path / "paramo-worker")
    if module:
        (tmp_path / "libparamo_cuda.so").write_bytes(module)
    status, report = check_gpu(LD_LIBRARY_PATH="", PARAMO_BIN=str(tmp_path))
    assert f"Nothing was checked: {reason} libparamo_cuda.so" in report
    assert status == 1
