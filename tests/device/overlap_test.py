"""The worker pulls the next step while the kernels of a step run."""

import os
import re
import socket
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import paramo
from paramo.check_gpu import jobs
from paramo.local import binary

TIMEOUT_SECONDS = 60
# Every example has the same keys. With the bias, each step pulls this many
# rows, which is far more than the worker's reads of records together.
STEP_ROWS = 3000


@contextmanager
def held_worker(job: Path, address: str) -> Iterator[socket.socket]:
    """Runs a worker whose kernels stop in each step; see emulated_launch.cu."""
    ours, theirs = socket.socketpair()
    ours.settimeout(TIMEOUT_SECONDS)
    flags = ["--job", str(job), "--device", "cuda", "--address", address]
    with theirs:
        worker = subprocess.Popen(
            [binary("paramo-worker"), *flags],
            env=os.environ | {"EMULATOR_HOLD_SOCKET": str(theirs.fileno())},
            pass_fds=[theirs.fileno()],
        )
    try:
        with ours:
            yield ours
        assert worker.wait(TIMEOUT_SECONDS) == 0
    finally:
        worker.kill()
        worker.wait()


def pulled_steps(local: paramo.LocalCluster) -> int:
    url = f"http://{local.processes[1]['metrics']}/metrics"
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(url, timeout=TIMEOUT_SECONDS) as response:
        page = response.read().decode()
    (rows,) = re.findall(r"\nparamo_pull_rows_total (\d+)", page)
    return int(rows) // STEP_ROWS


# Under ssp, a later pull is sent only once an earlier push is acknowledged.
@pytest.mark.parametrize(("sync", "steps"), [("async", 3), ("ssp:2", 1)])
def test_emulated_kernels_overlap_with_the_next_pull(
    tmp_path: Path, sync: str, steps: int
) -> None:
    common = " ".join(f"{key}:0.01" for key in range(2, STEP_ROWS))
    (tmp_path / "clicks.svm").write_text(
        "".join(f"{i % 2} 1:{i / 400} {common}\n" for i in range(1, 400))
    )
    settings = f"sync: {sync}\nprefetch: {{staleness: 1}}"
    job = jobs.write_job(tmp_path, "logistic", extra=settings)
    with (
        paramo.LocalCluster() as local,
        held_worker(job, local.address) as kernels,
    ):
        # The first lease has four batches, so each of these steps has a next.
        for step in range(1, steps + 1):
            assert kernels.recv(1), "the worker has exited"
            deadline = time.monotonic() + TIMEOUT_SECONDS
            while pulled_steps(local) <= step:
                assert time.monotonic() < deadline, f"no pull in step {step}"
                time.sleep(0.01)
            assert pulled_steps(local) == step + 1
            kernels.send(b"x")
