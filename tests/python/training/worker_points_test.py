"""paramo-worker is killed at each point of a step and a save."""

import contextlib

import pytest
from collectives import strategy_test
from support.fault_points import FaultPoints, point_names
from support.storage_cluster import StorageCluster
from support.waiting import wait_until

data = strategy_test.data

# Under data/, use_tags_test.py covers worker.uses.* and worker.best.*,
# start_loss_test.py worker.start.*, second_job_test.py worker.claim.*, and
# long_start_test.py worker.join.* and worker.phase.*. In commands/,
# release_test.py covers worker.day.* and worker.run.*.
ELSEWHERE = "uses", "best", "start", "claim", "join", "phase", "day", "run"
POINTS = [
    name
    for name in point_names()
    if name.startswith("worker.") and name.split(".")[1] not in ELSEWHERE
]


def kill_at(job, point):
    """Kills a worker in mid-training; returns those that finish the job."""
    activity = point.split(".")[1]
    job.write(
        "allreduce" if activity in ("allreduce", "save") else "ps",
        epochs=2,
        batch=96,  # 11 steps in an epoch
        workers=2 if activity == "allreduce" else 1,
        checkpoint_steps=2,
    )
    with FaultPoints() as faults:
        launcher = ["env", f"PARAMO_FAULT_DIR={faults.directory}"]
        with faults.hold(point, allowed=4) as hold:
            (victim,) = job.start(count=1, launcher=launcher)
            survivors = job.start(count=1) if job.size == 2 else []
            wait_until(lambda: hold.held or victim.poll() is not None)
            assert hold.held == [victim.pid], job.log(victim)
            victim.kill()
            victim.wait()
    return survivors or job.start(count=1)


@pytest.fixture(scope="module")
def jobs(data, tmp_path_factory):
    """Has one job for each point, so that their leases expire together.

    There is one server, because a dead worker's last push may otherwise reach
    only some of them.
    """
    jobs = {}
    with contextlib.ExitStack() as stack:
        root = tmp_path_factory.mktemp("cluster")
        cluster = stack.enter_context(StorageCluster(root))
        cluster.start()
        for point in POINTS:
            name = point.replace(".", "-")
            folder = tmp_path_factory.mktemp(name)
            job = strategy_test.Job(cluster.address, name, data, folder)
            stack.callback(stop, job)
            jobs[point] = job, kill_at(job, point)
        yield jobs


def stop(job):
    for worker in job.workers:
        worker.kill()
        worker.wait()


@pytest.mark.parametrize("point", POINTS)
def test_the_result_equals_the_reference(jobs, point):
    job, (finisher,) = jobs[point]
    try:
        job.check([finisher])
    finally:
        print(*map(job.log, job.workers))
    if point.startswith("worker.save."):
        # The fifth save is that of step 10.
        saved = 10 if point.endswith(".committed") else 8
        assert job.state_from("the cluster", finisher) == saved
