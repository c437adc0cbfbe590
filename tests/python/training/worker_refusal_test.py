"""paramo-worker takes each step whole, whatever the servers refuse.

Each example has a key of its own, so each row counts one example's gradients.
"""

import contextlib
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
from collectives import strategy_test
from support.combinations import covering
from support.processes import spawn
from support.quotas import await_refusal, is_refused
from support.storage_cluster import StorageCluster
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary

data = strategy_test.data

EXAMPLES = 480
ONCE = {1: EXAMPLES}
MODES = ["bsp", "async", "ssp:2", "hybrid"]
JOB = """job: {name}.m
workers: 2
{mode}
epochs: 1
data: {{format: csv, file: train.csv, test_file: test.csv, label: clicked,
       categorical: [user], global_batch: 12}}
model: {{kind: {kind}}}
optimizer: {{rule: adagrad, lr: 0.1}}
"""


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StorageCluster]:
    with StorageCluster(
        tmp_path_factory.mktemp("nodes"), servers=2, shards=8
    ) as nodes:
        nodes.start()
        yield nodes


class Job(contextlib.ExitStack):
    """Two workers. `mode` is a sync policy, or a strategy other than `ps`."""

    def __init__(
        self, nodes: StorageCluster, folder: Path, name: str, mode: str
    ) -> None:
        super().__init__()
        self._nodes, self._folder, self._name = nodes, folder, name
        self.client = self.enter_context(paramo.connect(nodes.address))
        self._is_ps = mode not in ("hybrid", "allreduce")
        self._workers: list[subprocess.Popen[bytes]] = []
        for file, count in ("train", EXAMPLES), ("test", 12):
            rows = "".join(f"u{n},{n % 2}\n" for n in range(count))
            (folder / f"{file}.csv").write_text(f"user,clicked\n{rows}")
        (folder / "job.yaml").write_text(
            JOB.format(
                name=name,
                mode=f"sync: {mode}" if self._is_ps else f"strategy: {mode}",
                kind="logistic" if self._is_ps else "deepfm",
            )
        )

    def start(self) -> None:
        command = [
            *["env", f"PARAMO_FAULT_DIR={self._nodes.faults.directory}"],
            *[binary("paramo-worker"), "--job=job.yaml"],
            f"--address={self._nodes.address}",
        ]
        self._workers = [
            spawn(command, cwd=self._folder, log=self._folder / f"{rank}.log")
            for rank in range(2)
        ]
        for worker in self._workers:
            self.callback(worker.wait)
            self.callback(worker.kill)

    @contextlib.contextmanager
    def in_a_step(self) -> Iterator[None]:
        """Starts the workers, and holds a step between admission and push."""
        point = "push.before" if self._is_ps else "allreduce.after"
        with self._nodes.faults.hold(f"worker.{point}", allowed=20) as hold:
            self.start()
            hold.wait()
            yield

    def logs(self) -> list[str]:
        return [(self._folder / f"{x}.log").read_text() for x in range(2)]

    def terminate(self) -> None:
        for worker in self._workers:
            worker.terminate()

    def expect_exit(self, status: int, says: str = "") -> None:
        statuses = [worker.wait(TIMEOUT) for worker in self._workers]
        assert statuses == [status] * 2, "\n".join(self.logs())
        assert all(says in log for log in self.logs()), "\n".join(self.logs())

    def counts(self) -> dict[int, int]:
        """Returns how many rows have each number of gradients."""
        rows = "weight" if self._is_ps else "key_rows"
        table = self.client.table(f"{self._name}.m.{rows}")
        found = [batch.state["count"] for batch in table.scan(state=True)]
        return Counter(np.concatenate(found).tolist())


@pytest.fixture
def job(
    nodes: StorageCluster, tmp_path: Path, name: str, mode: str
) -> Iterator[Job]:
    with Job(nodes, tmp_path, name, mode) as job:
        yield job


def hold_on_one_server(
    nodes: StorageCluster, point: str
) -> contextlib.AbstractContextManager[object]:
    pid = nodes.processes["server-1"].pid
    return nodes.faults.hold(f"server.step.{point}", pid=pid)


def fill_quota(nodes: StorageCluster, name: str) -> None:
    with paramo.connect(nodes.address) as client:
        filler = client.table(f"{name}.filler", dim=4)
        filler.push(np.arange(500), np.ones((500, 4), np.float32))
        nodes.cli("quota", "set", f"{name}.", "--bytes=1KB")
        await_refusal(filler)


@pytest.mark.parametrize("mode", MODES)
def test_a_full_quota_stops_a_job_between_steps(
    nodes: StorageCluster, job: Job, name: str
) -> None:
    with job.in_a_step():
        fill_quota(nodes, name)
    job.expect_exit(1, f"`{name}.` is full")
    assert 0 < job.counts()[1] < EXAMPLES
    nodes.cli("quota", "remove", f"{name}.")
    job.start()
    job.expect_exit(0)
    assert job.counts() == ONCE
    assert not any("dense layers continue from" in x for x in job.logs())


@pytest.mark.parametrize("mode", MODES)
def test_a_server_without_memory_stops_a_job_between_steps(
    nodes: StorageCluster, job: Job
) -> None:
    with contextlib.ExitStack() as stack:
        with job.in_a_step():
            stack.enter_context(hold_on_one_server(nodes, "no_memory"))
        job.expect_exit(1, "--memory-limit")
    job.start()
    job.expect_exit(0)
    assert job.counts() == ONCE


@covering(mode=MODES[::-1], is_stopped=[False, True])
def test_a_step_beyond_the_allowance_waits_for_room(
    nodes: StorageCluster, job: Job, mode: str, is_stopped: bool
) -> None:
    if is_stopped and mode == "hybrid":
        pytest.skip("a stop gives this strategy's step 10 s")
    with contextlib.ExitStack() as stack:
        with job.in_a_step():
            refusals = stack.enter_context(
                hold_on_one_server(nodes, "no_allowance")
            )
            stack.enter_context(hold_on_one_server(nodes, "no_memory"))
        wait_until(lambda: len(refusals.held) > 20)  # they include retries
        if is_stopped:
            job.terminate()
            job.expect_exit(1)
            assert "may have reached only some shards" in "".join(job.logs())
            return
    job.expect_exit(0)
    assert job.counts() == ONCE


@pytest.mark.parametrize("mode", ["bsp", "async"])
def test_a_dropped_table_ends_a_job(job: Job, name: str) -> None:
    with job.in_a_step():
        job.client.drop(f"{name}.m.bias")
    job.expect_exit(1, "dropped")
    assert set(job.counts()) == {1}


@pytest.fixture(params=["allreduce", "pipeline", "tensor"])
def dense_job(
    request: pytest.FixtureRequest,
    nodes: StorageCluster,
    tmp_path: Path,
    name: str,
    data: Path,
) -> Iterator[strategy_test.Job]:
    """Its workers hold the model, and write only their saves to the servers."""
    job = strategy_test.Job(nodes.address, name, data, tmp_path)
    job.write(request.param, workers=2, layers=(16, 200, 100, 3), epochs=1)
    yield job
    for worker in job.workers:
        worker.kill()
        worker.wait()
        print(job.log(worker))


@pytest.mark.parametrize("cause", ["quota", "memory", "allowance"])
def test_a_job_that_only_saves_matches_the_reference_despite_a_lack_of_room(
    nodes: StorageCluster, dense_job: strategy_test.Job, name: str, cause: str
) -> None:
    workers = dense_job.start(count=1)
    wait_until(lambda: "joined job" in dense_job.log(workers[0]))
    with contextlib.ExitStack() as stack:
        if cause == "quota":
            fill_quota(nodes, name)
        else:
            stack.enter_context(hold_on_one_server(nodes, "no_memory"))
        if cause == "allowance":
            refusals = stack.enter_context(
                hold_on_one_server(nodes, "no_allowance")
            )
        workers += dense_job.start(count=1)
        if cause == "allowance":
            wait_until(lambda: len(refusals.held) > 20)  # they include retries
            stack.close()
        dense_job.check(workers)


def test_a_dropped_table_ends_the_worker_that_saves_to_the_table(
    nodes: StorageCluster, dense_job: strategy_test.Job, name: str
) -> None:
    with dense_job.faults.hold("worker.save.written") as save:
        workers = dense_job.start()
        save.wait()
        with paramo.connect(nodes.address) as client:
            client.drop(f"{name}.w2")
    wait_until(lambda: any(x.poll() is not None for x in workers))
    ended = next(x for x in workers if x.poll() is not None)
    assert ended.returncode == 1 and "dropped" in dense_job.log(ended)


def test_a_quota_fills_between_two_heartbeats(tmp_path: Path) -> None:
    """With regular heartbeats alone, the two changes would be 20 s apart."""
    flags = ["--heartbeat-interval=20s"]
    with StorageCluster(tmp_path, coordinator_flags=flags) as nodes:
        nodes.start()
        with paramo.connect(nodes.address) as client:
            table = client.table("ads.ids", dim=4)
            nodes.cli("quota", "set", "ads.", "--bytes=1KB")
            table.push(np.arange(500), np.ones((500, 4), np.float32))
            await_refusal(table)
            filled_at = time.monotonic()
            table.delete(np.arange(500))
            wait_until(lambda: not is_refused(table, 500), 0.1)
            assert time.monotonic() - filled_at < 15
