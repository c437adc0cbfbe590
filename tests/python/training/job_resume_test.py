"""Jobs whose worker processes are killed and started again."""

import os
import random
import signal

import numpy as np
import pytest
from support.combinations import covering
from support.fault_points import FaultPoints
from support.forked_python import FORKED_PYTHON
from support.jobs import summary
from support.processes import PIPED, finish
from support.storage_cluster import CLI_PERIOD
from support.waiting import TIMEOUT, wait_until

from paramo.local import binary

# The result depends on the order and grouping of the batches. The worker stops
# itself before the step that is given for its rank.
WORKER = """
import signal, sys, paramo
address, name, *stop_at = sys.argv[1:]
with paramo.connect(address) as cluster:
    table = cluster.table(name, dim=1, rule=paramo.SGD(lr=0.1))
    with cluster.job(name, workers=2) as job:
        for shard in job.shards(15):
            if stop_at and job.step == int(stop_at[job.rank]):
                print("paused", flush=True)
                signal.pause()
            table.push([0], table.pull([0]) - float(shard.number))
            job.clock()
        print(job.step)
"""

JOB_FILE = """
job: {name}
epochs: 4
workers: 1
data: {{format: libsvm, file: {data}, global_batch: 4}}
model: {{kind: logistic}}
optimizer: {{rule: adagrad, lr: 0.1}}
"""


@pytest.fixture
def start(processes):
    return lambda *command, **more: processes.start(command, **PIPED, **more)


def output_of(process):
    return finish(process)[0]


@pytest.mark.leases_expire
@covering(at_once=[True, False], stop_at=[(4, 3), (3, 3)])
def test_bsp_resumes_exactly_after_kill(address, cluster, name, start, stop_at,
                                        at_once):
    """With (4, 3), rank 0 has an acknowledged step in the open round."""
    command = [*FORKED_PYTHON, "-c", WORKER, address, name]
    workers = [start(*command, *stop_at) for _ in range(2)]
    for worker in workers:
        assert worker.stdout.readline() == "paused\n"
    for worker in workers:
        worker.kill()
    if not at_once:
        wait_until(lambda: summary(address, name)["phase"] == "waiting",
                   CLI_PERIOD)

    workers = [start(*command) for _ in range(2)]
    assert [output_of(worker) for worker in workers] == ["8\n", "8\n"]
    expected = 0
    for first in range(0, 15, 2):
        expected -= 0.1 * (expected - np.mean(range(15)[first:first + 2]))
    assert cluster.table(name).pull([0]).item() == pytest.approx(expected)
    assert summary(address, name)["phase"] == "done"


@pytest.mark.leases_expire
def test_a_worker_declared_dead_is_told_when_it_leaves(address, name, start):
    worker = start(*FORKED_PYTHON, "-c", f"""
import os, signal, paramo
print(os.getpid(), flush=True)
with paramo.connect("{address}").job("{name}", workers=2) as job:
    job.clock()
    signal.raise_signal(signal.SIGSTOP)
""")
    wait_until(lambda: summary(address, name).get("deaths"), CLI_PERIOD)
    os.kill(int(worker.stdout.readline()), signal.SIGCONT)
    assert "were discarded" in worker.communicate(timeout=TIMEOUT)[1]
    assert worker.returncode == 1


def test_sigterm_is_no_success_and_the_job_resumes(address, name, start,
                                                   tmp_path):
    rng = random.Random(1)
    data = tmp_path / "data.svm"
    data.write_text("".join(
        f"{rng.randrange(2)} {rng.randint(1, 9)}:1 {rng.randint(10, 19)}:1\n"
        for _ in range(100)))
    job_file = tmp_path / "job.yaml"
    job_file.write_text(JOB_FILE.format(name=name, data=data))
    command = [binary("paramo-worker"), "--job", job_file]

    # An epoch has 25 steps.
    with (FaultPoints() as faults,
          faults.hold("worker.pull.after", allowed=35) as hold):
        worker = start(*command, "--address", address,
                       env=os.environ | faults.environment)
        hold.wait()
        worker.terminate()
    assert "stopped by a signal" in worker.communicate(timeout=TIMEOUT)[1]
    assert worker.returncode == 1
    assert summary(address, name)["phase"] == "waiting"

    resumed, reference = tmp_path / "resumed.npz", tmp_path / "reference.npz"
    output_of(start(*command, "--address", address, "--save-weights", resumed))
    output_of(start(*command, "--reference", "--save-weights", reference))
    assert summary(address, name)["phase"] == "done"
    with np.load(resumed) as got, np.load(reference) as expected:
        assert expected.files
        for key in expected.files:
            np.testing.assert_allclose(got[key], expected[key], atol=1e-6)


def test_the_built_in_worker_takes_its_lease_from_a_flag(address, name, start,
                                                         tmp_path):
    data = tmp_path / "data.svm"
    data.write_text("0 1:1\n1 2:1\n" * 50)
    job_file = tmp_path / "job.yaml"
    job_file.write_text(JOB_FILE.format(name=name, data=data))
    command = [binary("paramo-worker"), "--job", job_file, "--address", address]

    with FaultPoints() as faults, faults.hold("worker.pull.after") as hold:
        first = start(*command, "--lease=1m",
                      env=os.environ | faults.environment)
        hold.wait()
        _, errors = finish(start(*command, "--lease=2m"), 1)
        assert "lease_ms: 60000" in errors
    finish(first)


def stop_midway(address, name, start, tmp_path):
    """Returns the command of the stopped job's worker."""
    data = tmp_path / "data.svm"
    data.write_text("0 1:1 3:2\n1 2:1 3:1\n" * 50)
    job_file = tmp_path / "job.yaml"
    job_file.write_text(JOB_FILE.format(name=name, data=data))
    command = [binary("paramo-worker"), "--job", job_file]

    with (
        FaultPoints() as faults,
        faults.hold("worker.pull.after", allowed=35) as hold,
    ):
        first = start(
            *command,
            "--address",
            address,
            "--lease=1m",
            env=os.environ | faults.environment,
        )
        hold.wait()
        finish(
            start(binary("paramo"), "job", "stop", name, "--address", address)
        )
        first.terminate()
    first.communicate(timeout=TIMEOUT)
    return command


def test_a_start_warns_that_it_replaces_a_stopped_job(
    address, name, start, tmp_path
):
    command = stop_midway(address, name, start, tmp_path)
    job_file = tmp_path / "job.yaml"
    job_file.write_text(job_file.read_text().replace("epochs: 4", "epochs: 1"))

    _, errors = finish(start(*command, "--address", address))

    assert "was stopped with another job file, so a new job starts" in errors


def test_a_stopped_job_continues_with_another_lease(
    address, name, start, tmp_path
):
    command = stop_midway(address, name, start, tmp_path)

    resumed, reference = tmp_path / "resumed.npz", tmp_path / "reference.npz"
    _, errors = finish(
        start(
            *command,
            "--address",
            address,
            "--lease=2m",
            "--save-weights",
            resumed,
        )
    )
    assert "a new job starts" not in errors
    finish(start(*command, "--reference", "--save-weights", reference))
    with np.load(resumed) as got, np.load(reference) as expected:
        assert expected.files
        for key in expected.files:
            np.testing.assert_allclose(got[key], expected[key], atol=1e-6)
