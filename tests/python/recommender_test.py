"""The recommender example trains through failures, and is served."""

import contextlib
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import paramo

pytest.importorskip("torch", reason="torch is not installed")

EXAMPLE = (
    Path(os.environ["PARAMO_SOURCE"]) / "client/python/examples/recommender.py"
)
TORCHRUN = [
    sys.executable,
    *("-m", "torch.distributed.run", "--nproc-per-node=2", "--max-restarts=1"),
    *("--local-addr=127.0.0.1", "--rdzv-backend=c10d"),
    "--rdzv-endpoint=127.0.0.1:0",
]


def test_it_outlives_a_server_and_a_worker_and_serves_the_top_items():
    with paramo.LocalCluster(servers=3) as local, contextlib.ExitStack() as end:
        env = {**os.environ, "PARAMO_ADDRESS": local.address}
        launcher = end.enter_context(
            subprocess.Popen(
                [*TORCHRUN, EXAMPLE, "train"],
                env=env,
                stdout=subprocess.PIPE,
                text=True,
            )
        )
        end.callback(launcher.terminate)
        steps = {}  # by process
        for line in launcher.stdout:
            for pid, step in re.findall(r"pid (\d+), step (\d+)", line):
                if not steps:
                    os.kill(local.processes[-1]["pid"], signal.SIGKILL)
                elif step == "200" and [100, 200] not in steps.values():
                    os.kill(int(pid), signal.SIGKILL)
                steps.setdefault(pid, []).append(int(step))
        assert launcher.wait() == 0
        # The restarted workers continue; they do not repeat the first steps.
        first, _, *restarted = steps.values()
        assert first[0] == 100 and len(restarted) == 2
        assert all(200 < x[0] and x[-1] in (400, 500) for x in restarted), steps

        served = subprocess.check_output(
            [sys.executable, EXAMPLE, "serve"], env=env, text=True, timeout=300
        )
    assert int(re.search(r"(\d+)% of the top 5", served).group(1)) >= 95
