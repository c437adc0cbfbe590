"""`paramo demo` on a machine that stalls its processes."""

import json
import os
import re
import signal
import time

from support.processes import spawn
from support.waiting import TIMEOUT, wait_until


from paramo.local import binary

# Longer than one request of the demo, and than the lease of a worker.
STALL_SECONDS = 7


def test_the_demo_outlasts_a_stalled_coordinator(small_fashion, tmp_path):
    log, results = tmp_path / "log", tmp_path / "results"
    command = [
        binary("paramo"), "demo", "fashion", f"--data={small_fashion}",
        "--epochs=1", "--servers=1", f"--json={results}",
    ]
    with spawn(command, log=log) as demo:
        try:
            wait_until(lambda: "examples/s" in log.read_text())
            pid = int(re.search(r"coordinator +(\d+)", log.read_text())[1])
            os.kill(pid, signal.SIGSTOP)
            time.sleep(STALL_SECONDS)
            os.kill(pid, signal.SIGCONT)
            assert demo.wait(TIMEOUT) == 0, log.read_text()
        finally:
            demo.terminate()
    result = json.loads(results.read_text().splitlines()[-1])
    assert (result["pass"], result["worker_deaths"]) == (True, 0)
