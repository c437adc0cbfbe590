"""The recommender and click stream examples train through failures."""

import contextlib
import os
import re
import runpy
import signal
import subprocess
import time
from pathlib import Path

import pytest
from support import waiting
from support.fault_points import FaultPoints
from support.local_cluster import PatientCluster
from support.processes import TORCH_PYTHON, spawn, torchrun

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

EXAMPLE = (
    Path(os.environ["PARAMO_SOURCE"]) / "client/python/examples/recommender.py"
)
STREAM_EXAMPLE = EXAMPLE.with_name("click_stream.py")
WAIT = 300  # seconds; only a hang takes that long
TORCHRUN = torchrun(
    *("--nproc-per-node=2", "--max-restarts=1", "--local-addr=127.0.0.1"),
    *("--rdzv-backend=c10d", "--rdzv-endpoint=127.0.0.1:0"),
)


def test_it_outlives_a_server_and_a_worker_and_serves_the_top_items(
    monkeypatch,
):
    """Each worker has 120 batches, and reports step 100."""
    # A busy machine must not put the surviving server out of sync.
    monkeypatch.setenv("PARAMO_FAILURE_TIMEOUT", "5s")
    command = [*TORCHRUN, EXAMPLE, "train", f"--examples={2 * 120 * 128}"]
    with (
        paramo.LocalCluster(servers=2, shards=2) as local,
        FaultPoints() as faults,
        contextlib.ExitStack() as end,
    ):
        env = {**os.environ, "PARAMO_ADDRESS": local.address}
        pushes = end.enter_context(faults.hold("run.step.pushing"))
        launcher = spawn(
            command,
            env=env | faults.environment,
            stdout=subprocess.PIPE,
            text=True,
        )
        end.enter_context(launcher)
        end.callback(launcher.terminate)
        end.callback(pushes.release)

        def allow(count):
            """Returns the workers that want to push more often."""
            pushes.allow(count)
            waiting.wait_until(
                lambda: pushes.held or launcher.poll() is not None
            )
            return pushes.held

        assert allow(2 * 10)
        os.kill(local.processes[-1]["pid"], signal.SIGKILL)
        assert allow(2 * 70)
        pushes.kill()
        # The restarted workers continue; they do not repeat the first steps.
        assert not allow(2 * 120 - 10)
        assert launcher.wait() == 0
        steps = re.findall(r"pid (\d+), step (\d+)", launcher.stdout.read())
        assert list(dict(steps).values()) == ["100", "100"], steps

        served = subprocess.check_output(
            [*TORCH_PYTHON, EXAMPLE, "serve"], env=env, text=True, timeout=300
        )
    assert int(re.search(r"(\d+)% of the top 5", served).group(1)) >= 95


class ClickFiles:
    """Line n is the only one of item n. Each file ends in half a line."""

    def __init__(self, directory, count):
        self.paths = [directory / f"{number}.csv" for number in range(count)]
        self.lines = 0  # complete ones
        for number, path in enumerate(self.paths):
            path.write_text(f"{number},")

    def grow(self):
        for path in self.paths:
            with path.open("a") as file:
                file.write(f"{self.lines},{self.lines % 2}\n{self.lines % 7},")
            self.lines += 1

    def offsets(self):
        return {x.name: x.read_bytes().rindex(b"\n") + 1 for x in self.paths}


def test_growing_files_are_trained_once_by_two_three_and_one_worker(tmp_path):
    example = runpy.run_path(str(STREAM_EXAMPLE))
    files, workers = ClickFiles(tmp_path, 6), {}  # processes, with their logs

    def start(rank, size):
        log = tmp_path / f"{rank}-of-{size}.log"
        env = {"RANK": str(rank), "WORLD_SIZE": str(size)}
        process = spawn(
            [*TORCH_PYTHON, STREAM_EXAMPLE, tmp_path],
            env={**os.environ, **env, "PARAMO_ADDRESS": local.address},
            stdout=end.enter_context(log.open("w")),
        )
        workers[end.enter_context(process)] = log
        end.callback(process.kill)
        return process

    def wait_until(condition, grows=True):
        deadline = time.monotonic() + WAIT
        while not condition():
            assert time.monotonic() < deadline
            assert not any(x.poll() not in (None, 143) for x in workers)
            if grows:
                files.grow()
            time.sleep(0.02)

    def all_have_trained():
        return all("loss" in log.read_text() for log in workers.values())

    def stop(*processes, grows=True):
        for process in processes:
            process.terminate()
        wait_until(lambda: None not in [x.poll() for x in processes], grows)
        assert all(x.returncode == 143 for x in processes)

    def views():
        return reader.views(torch.arange(files.lines))[:, 0]

    with (
        PatientCluster(shards=4) as local,
        paramo.connect(local.address, timeout=WAIT, deadline=WAIT) as cluster,
        contextlib.ExitStack() as end,
    ):
        first, second = (start(rank, 2) for rank in range(2))
        wait_until(all_have_trained)
        stop(first, second)
        first, second, third = (start(rank, 3) for rank in range(3))
        wait_until(all_have_trained)
        stop(first, second)
        files.grow()  # only the third worker can train these lines
        reader = example["ClickModel"]()
        paramo.torch.attach(reader, "clicks", cluster)
        wait_until(lambda: views().all(), grows=False)
        stop(third, grows=False)

        assert views().tolist() == [1] * files.lines
        with example["distribute"](example["ClickModel"](), cluster) as resumed:
            assert resumed.position()["offsets"] == files.offsets()
