"""Two jobs of one model (docs/train/consistency.md)."""

import json
import os
from pathlib import Path

import pytest
from collectives import strategy_test
from data import use_tags_test as use_tags
from support import snapshots
from support.fault_points import FaultPoints
from support.jobs import summary
from support.processes import PIPED, finish, frozen
from support.waiting import wait_until
from support.worker_runs import train

from paramo.local import binary
from paramo.records import Records

data, faults = strategy_test.data, use_tags.faults

BUSY, REPLACED = "is training model", "has taken over model"


class Job:
    """A job file with data and fault points of its own."""

    def __init__(self, name, settings, processes):
        self.name, self._processes = name, processes
        Path(f"{name}.yaml").write_text(json.dumps(settings))
        self.faults = FaultPoints(Path(f"{name}.faults").absolute())

    def start(self, *flags):
        command = [binary("paramo-worker"), f"--job={self.name}.yaml", *flags]
        environment = os.environ | self.faults.environment
        return self._processes.start(command, env=environment, **PIPED)

    def run(self, *flags, workers=1, status=0):
        """Returns the logs of all workers."""
        all_started = [self.start(*flags) for _ in range(workers)]
        return "".join(finish(worker, status)[1] for worker in all_started)


@pytest.fixture
def make_job(name, data, processes):
    """Makes the job of a day. That of day 0 has the name of the model."""

    def make(day, *, dense=False, **keys):
        job = f"{name}-{day}" if day else name
        use_tags.write_day(job, day, **{"tables": {"prefix": name}} | keys)
        settings = json.loads(Path("job.yaml").read_text())
        Path(f"{job}.csv").write_bytes(Path("day.csv").read_bytes())
        settings["data"]["file"] = f"{job}.csv"
        if dense:
            settings["data"] = {
                "format": "idx",
                "dir": str(data),
                "global_batch": 500,
            }
            settings["model"] = {"kind": "mlp", "layers": [16, 6, 4, 3]}
        return Job(job, settings, processes)

    return make


def read_until(worker, text):
    log = ""
    while text not in log:
        line = worker.stderr.readline()
        assert line, log
        log += line


def interrupt(job):
    """Leaves the job unfinished after a step, and without live workers."""
    with job.faults.hold("worker.push.before", allowed=1) as hold:
        worker = job.start()
        hold.wait()
        worker.terminate()
    finish(worker, 1)


@pytest.mark.parametrize(
    "keys",
    [
        {},
        {
            "strategy": "hybrid",
            "model": {"kind": "deepfm", "hidden": [4], "l2": 1},
        },
        *(
            {"strategy": strategy, "dense": True}
            for strategy in ("ps", "allreduce", "pipeline", "tensor")
        ),
    ],
    ids=str,
)
@pytest.mark.leases_expire
def test_a_second_job_is_refused_or_replaces_the_first(
    keys, make_job, local, local_faults
):
    first, second = (make_job(day, workers=2, **keys) for day in (0, 1))
    with local_faults.hold("coordinator.lease.expiry"):
        worker = first.start("--lease=300ms")
        read_until(worker, "joined job")
        assert f"job {first.name} {BUSY}" in second.run(status=1)
        assert not summary(local.address, second.name)
    worker.kill()  # after SIGTERM, it would delete its untrained job
    wait_until(lambda: summary(local.address, first.name)["live"] == 0)

    with local_faults.hold("coordinator.lease.expiry"):
        assert "replacing the unfinished job" in second.run(workers=2)
        assert f"job {second.name} {REPLACED}" in first.run(status=1)
        snapshots.cli(local, "job", "delete", first.name)
        assert "replacing" not in first.run(workers=2)


def test_a_refused_job_leaves_the_running_one_exact(make_job):
    make_job(0).run("--save-weights=m.npz")
    second, first = make_job(2), make_job(1)
    train(use_tags.LOAD)
    with first.faults.hold("worker.push.before", allowed=1) as hold:
        worker = first.start(use_tags.SAVE)
        hold.wait()
        assert BUSY in second.run(status=1)
    finish(worker)
    use_tags.assert_like_reference()


def test_a_job_with_bad_data_replaces_nothing(make_job):
    make_job(0).run("--save-weights=m.npz")
    second, first = make_job(2), make_job(1)
    train(use_tags.LOAD)
    interrupt(first)
    Path(f"{second.name}.csv").write_text("other,columns\n1,2\n")
    second.run(status=1)
    first.run(use_tags.SAVE)
    use_tags.assert_like_reference()


def test_a_stopped_job_stays_replaced_after_further_jobs(make_job, local):
    first = make_job(0)
    interrupt(first)
    snapshots.cli(local, "job", "stop", first.name)
    assert "replacing the unfinished job" in make_job(1).run()
    assert "replacing" not in make_job(2).run()
    assert REPLACED in first.run(status=1)
    # With other data, the name stands for a new job.
    use_tags.write_day(first.name, 3)
    Path("day.csv").replace(f"{first.name}.csv")
    first.run()


def test_a_job_stays_replaced_when_its_training_is_undone(
    make_job, local, name
):
    make_job(0).run()
    snapshots.cli(local, "model", "publish", name, f"--store={os.getcwd()}/v")
    first = make_job(1)
    interrupt(first)
    make_job(2).run()
    snapshots.cli(local, "model", "resume", name, "1", "--yes")
    assert REPLACED in first.run(status=1)


@pytest.mark.leases_expire
def test_a_paused_worker_of_a_replaced_job_changes_nothing(
    make_job, local, cluster, name
):
    first, second = make_job(0), make_job(1)
    with first.faults.hold("worker.push.before", allowed=1) as hold:
        worker = first.start("--lease=3s")
        hold.wait()
        with frozen(worker.pid):
            hold.release()
            wait_until(lambda: summary(local.address, name)["live"] == 0)
            second.run("--lease=1m")
            rows = snapshots.contents(cluster.table(f"{name}.weight"))
            records = Records(cluster, f"{name}.model").list()
    assert REPLACED in finish(worker, 1)[1]
    assert snapshots.contents(cluster.table(f"{name}.weight")) == rows
    assert Records(cluster, f"{name}.model").list() == records


@pytest.mark.parametrize("dense", [False, True])
def test_one_of_two_simultaneous_jobs_gets_the_model(dense, make_job, local):
    jobs = [make_job(day, dense=dense) for day in (1, 2)]
    with (
        jobs[0].faults.hold("worker.claim.before") as first,
        jobs[1].faults.hold("worker.claim.before") as second,
    ):
        workers = [job.start() for job in jobs]
        first.wait()
        second.wait()
    logs = [worker.communicate()[1] for worker in workers]
    statuses = [worker.returncode for worker in workers]
    assert sorted(statuses) == [0, 1], logs
    winner, loser = statuses.index(0), statuses.index(1)
    assert f"job {jobs[winner].name} " in logs[loser].splitlines()[-1]
    assert not summary(local.address, jobs[loser].name)


def test_a_job_waits_for_one_that_is_starting(make_job):
    first, second = make_job(1, workers=2), make_job(2)
    with first.faults.hold("worker.claim.after") as hold:
        worker = first.start()
        hold.wait()
        late = second.start()
        read_until(late, f"waiting for job {first.name}")
    assert BUSY in finish(late, 1)[1]
    first.run()
    finish(worker)


def test_a_claim_yields_to_a_worker_that_has_just_joined(
    make_job, cluster, name
):
    first, second = (make_job(day, dense=True, workers=2) for day in (0, 1))
    with second.faults.hold("worker.claim.before") as hold:
        late = second.start()
        hold.wait()
        worker = first.start()
        read_until(worker, "joined job")
        assert f"{name}.model" not in snapshots.table_names(cluster)
    assert BUSY in finish(late, 1)[1]
    first.run()
    finish(worker)


def test_a_worker_does_not_continue_an_outdated_model(make_job):
    job = make_job(0)
    with job.faults.hold("worker.claim.before") as hold:
        late = job.start()
        hold.wait()
        with frozen(late.pid):
            hold.release()
            job.run()
    assert "finished while this worker was reading" in finish(late, 1)[1]


def test_a_copy_can_train_beside_the_job_of_its_source(make_job, cluster, name):
    make_job(0).run()
    first = make_job(1)
    with first.faults.hold("worker.push.before") as hold:
        worker = first.start()
        hold.wait()
        cluster.models.copy(name, f"{name}-copy")
        make_job(2, tables={"prefix": f"{name}-copy"}).run()
    finish(worker)


def test_the_manifest_lists_the_tables_and_names_the_job(
    make_job, cluster, name
):
    make_job(0).run()
    entries = {
        entry: {
            "kind": kind,
            "shape": [None, dim],
            "dtype": "float32",
            "placement": "table",
            "table": f"{name}.{entry}",
        }
        for entry, kind, dim in [
            ("weight", "parameter", 1),
            ("bias", "parameter", 1),
            ("schema", "buffer", 1024),
        ]
    }
    expected = {
        "format": 1,
        "origin": name,
        "dense": "servers",
        "worker_job": name,
        "entries": entries,
    }
    records = Records(cluster, f"{name}.model")
    assert json.loads(records.get(["manifest"])["manifest"].value) == expected

    del expected["worker_job"]
    expected["note"] = "worker_job"
    records.commit({"manifest": json.dumps(expected).encode()})
    assert "belongs to another program" in make_job(1).run(status=1)
