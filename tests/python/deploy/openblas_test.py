"""The worker corrects the choices that OpenBLAS makes while it loads."""

import os
import platform
import re
import shutil
import subprocess

import pytest
from support.processes import started, thread_states
from support.waiting import TIMEOUT

from paramo.local import binary

WORKER = binary("paramo-worker")


@pytest.mark.parametrize("limit", ["as", "data"])
@pytest.mark.parametrize("variables", [{}, {"OPENBLAS_NUM_THREADS": "2"}])
def test_no_idle_thread_starts_under_a_memory_limit(tmp_path, limit, variables):
    # The worker blocks on this pipe before it starts threads of its own.
    config = tmp_path / "config.yaml"
    os.mkfifo(config)
    command = ["prlimit", f"--{limit}={8 << 30}", WORKER, f"--config={config}"]
    with started(command, env=variables) as worker, open(config, "w"):
        assert len(thread_states(worker.pid)) == 1


@pytest.mark.skipif(
    platform.machine() != "x86_64" or not shutil.which("qemu-x86_64"),
    reason="needs qemu-user on x86-64")
@pytest.mark.parametrize("chosen", [{}, {"OPENBLAS_CORETYPE": "Prescott"}])
def test_emerald_rapids_gets_old_kernels_only_on_request(chosen):
    done = subprocess.run(
        [shutil.which("qemu-x86_64"), "-cpu",
         "max,vendor=GenuineIntel,family=6,model=207", WORKER, "--version"],
        env={"OPENBLAS_VERBOSE": "2", **chosen},
        capture_output=True, text=True, timeout=TIMEOUT, check=True)
    kernels = re.findall(r"^Core: (\w+)", done.stderr, re.MULTILINE)[-1]
    assert kernels == ("Prescott" if chosen else "Haswell")
    assert done.stdout.count("paramo") == 1
