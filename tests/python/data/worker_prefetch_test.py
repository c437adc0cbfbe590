"""The job file's prefetch.staleness, which keeps several steps in flight."""

import contextlib
import json
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest
from collectives import strategy_test
from data import use_tags_test as use_tags
from support.fault_points import FaultPoints
from support.local_cluster import PatientCluster
from support.snapshots import cli
from support.waiting import wait_until
from support.worker_runs import JOB, finish, run, started, write_job

import paramo

pytestmark = pytest.mark.two_servers

faults = use_tags.faults
data, job = strategy_test.data, strategy_test.job  # fixtures

USERS, BATCH, STALENESS, SHARD = 1600, 4, 3, 4
SAVE = "--save-weights=m.npz"
DEEPFM = {"kind": "deepfm", "dim": 2, "hidden": [4]}
# The pulls travel with the pushes, alone, or beside compressed pushes.
VARIANTS = {
    "async": {},
    "ssp": {"sync": "ssp:4"},
    "f16": {"compress": "f16"},
    "topk": {"compress": "topk:0.3", "model": DEEPFM},
}


def write(name, users=USERS, workers=1, **keys):
    """Each user occurs once, in the steps' order, and all but one click."""
    rows = "".join(f"{int(user > 0)},{user}\n" for user in range(users))
    Path("a.csv").write_text("y,user\n" + rows)
    data = {"format": "csv", "file": "a.csv", "test_file": "a.csv"}
    data |= {"global_batch": BATCH * workers, "partition": "contiguous"}
    job = {"epochs": 1, "sync": "async", "workers": workers}
    job["prefetch"] = {"staleness": STALENESS}
    job["optimizer"] = {"rule": "adam", "lr": 0.01}  # counts a row's steps
    write_job(data, job=name, **job | keys)


def by_user(array):
    model = np.load("m.npz")
    keys = model["weight_keys"].tolist()
    places = {key: place for place, key in enumerate(keys)}
    users = (paramo.feature_key("user", str(x)) for x in range(len(keys)))
    return model[array][[places[key] for key in users]].ravel()


def count_updates():
    counts = by_user("weight_steps")
    assert len(counts) == USERS
    return counts


def recover_steps(rate):
    """Returns the bias that each batch of a job with sgd saw, and its change.

    A user's weight is the rate times the error of the bias alone, and the bias
    gets the sum of these updates.
    """
    updates = by_user("weight_values").astype(float).reshape(-1, BATCH)
    probabilities = 1 - updates[:, -1] * BATCH / rate
    return np.log(probabilities / (1 - probabilities)), updates.sum(1)


@pytest.mark.parametrize(
    "keys", [{}, {"sync": "ssp:9"}, {"prefetch": {"staleness": 8}}]
)
def test_a_step_lacks_at_most_the_allowed_steps(name, keys):
    write(name, 400, optimizer={"rule": "sgd", "lr": 0.04}, **keys)
    run(JOB, SAVE)
    allowed = keys.get("prefetch", {}).get("staleness", STALENESS)
    seen, changes = recover_steps(0.04 / (1 + allowed))
    biases = seen[0] + np.cumsum([0, *changes])
    applied = abs(seen[:, None] - biases).argmin(1)
    np.testing.assert_allclose(seen, biases[applied], atol=1e-4)
    missed = np.arange(len(seen)) - applied
    assert missed.min() == 0 and 0 < missed.max() <= allowed


def test_ssp_holds_a_worker_at_its_bound(cluster, name, faults, monkeypatch):
    """One worker ends no step, so the other gets the clocks up to the bound."""
    write(name, 400, workers=2, sync=f"ssp:{STALENESS}")
    with contextlib.ExitStack() as stack:
        stalled = stack.enter_context(faults.hold("worker.push.before"))
        first = stack.enter_context(started(JOB))
        others = stack.enter_context(FaultPoints())
        monkeypatch.setenv("PARAMO_FAULT_DIR", str(others.directory))
        beyond = others.hold("worker.pull.after", allowed=STALENESS + 1)
        stack.enter_context(beyond)
        second = stack.enter_context(started(JOB, SAVE))
        stalled.wait()
        table = cluster.table(f"{name}.weight")
        rows = (STALENESS + 1) * BATCH
        wait_until(lambda: sum(len(x.keys) for x in table.scan()) == rows)
        assert not beyond.held
        stalled.release()
        beyond.release()
        finish(first)
        finish(second)
    assert by_user("weight_steps").tolist() == [1] * 400


def test_adagrad_warms_up_for_all_steps_in_flight(name):
    write(name, optimizer={"rule": "adagrad", "lr": 1e-4})
    run(JOB, SAVE)
    # A row's only step equals the rate at its clock.
    factors = abs(by_user("weight_values")) / 1e-4
    steps = 1 + STALENESS
    clocks = np.arange(USERS) // BATCH
    expected = np.interp(clocks, [0, 30 * steps], [1 / steps, 1])
    np.testing.assert_allclose(factors, expected, rtol=1e-3)


def test_adam_divides_only_the_rate_of_the_layers(name):
    """The first step of Adam moves each weight by the rate."""

    def train_one_step(rate):
        adam = {"rule": "adam", "lr": rate}
        write(f"{name}-{rate}", BATCH, model=DEEPFM, optimizer=adam)
        run(JOB, SAVE)
        return dict(np.load("m.npz"))

    start, end = train_one_step(1e-30), train_one_step(0.01)
    for array, rate in ("weight", 0.01), ("w1", 0.01 / (1 + STALENESS)):
        moved = abs(end[f"{array}_values"] - start[f"{array}_values"])
        assert moved.max() == pytest.approx(rate, rel=0.01)


@pytest.mark.parametrize("variant", VARIANTS)
def test_stops_and_restarts_train_each_example_once(
    local, name, faults, variant
):
    write(name, **VARIANTS[variant])
    for steps, by_signal in (1, True), (22, False), (7, True):
        with (
            faults.hold("worker.push.sent", allowed=steps) as hold,
            started(JOB) as worker,
        ):
            hold.wait()
            if by_signal:
                worker.terminate()
            else:
                cli(local, "job", "stop", name)
            hold.release()
            log = finish(worker, status=int(by_signal))[1]
        assert "twice" not in log
    run(JOB, SAVE)
    assert (count_updates() == 1).all()


@pytest.mark.leases_expire
@pytest.mark.parametrize("variant", ["async", "ssp"])
def test_a_peer_trains_all_that_a_killed_worker_left(name, faults, variant):
    write(name, workers=2, **VARIANTS[variant])
    flags = JOB, "--lease=2s", SAVE
    with (
        faults.hold("worker.push.sent", allowed=40) as hold,
        started(*flags) as first,
        started(*flags) as second,
    ):
        survivor = second if hold.kill() == first.pid else first
        hold.release()
        finish(survivor)
    counts = count_updates()
    assert counts.min() == 1 and counts.max() <= 2
    assert (counts == 2).sum() <= 42 * BATCH


@pytest.mark.parametrize("variant", ["ssp", "topk"])
def test_a_restored_snapshot_loses_no_example(cluster, name, faults, variant):
    write(name, **VARIANTS[variant])
    store = Path("store").absolute()
    with (
        ThreadPoolExecutor(1) as pool,
        faults.hold("worker.push.sent", allowed=30) as hold,
        started(JOB, SAVE) as worker,
    ):
        hold.wait()
        snapshot = pool.submit(cluster.snapshot, name, store)
        # A worker with residuals takes part in the snapshot between its steps.
        steps = iter(range(USERS // BATCH // 2))
        wait_until(
            lambda: (
                snapshot.done()
                or (next(steps, None) is not None and hold.allow())
            )
        )
        hold.release()
        assert not snapshot.result().warnings
        finish(worker)
    assert (count_updates() == 1).all()
    with paramo.connect(PatientCluster(shards=4)) as other:
        other.restore(name, store)
        log = run(JOB, SAVE, f"--address={other.address}")[1]
    assert ("loaded the residuals" in log) == (variant == "topk")
    counts = count_updates()
    assert counts.min() == 1 and counts.max() <= 2
    assert (counts[: SHARD * BATCH] == 1).all()  # the job has continued


@pytest.mark.parametrize(("sync", "workers"), [("async", 1), ("ssp:3", 2)])
def test_early_stopping_keeps_the_best_epoch(name, sync, workers):
    """The test rows have opposite labels, so the first epoch is the best."""
    stopping = {"early_stopping": {"patience": 1}, "epochs": 1000}
    write(name, 160, workers, sync=sync, **stopping)
    rows = "".join(f"{int(user == 0)},{user}\n" for user in range(160))
    Path("b.csv").write_text("y,user\n" + rows)
    job = json.loads(Path("job.yaml").read_text())
    job["data"]["test_file"] = "b.csv"
    Path("job.yaml").write_text(json.dumps(job))
    with contextlib.ExitStack() as stack:
        peers = [
            stack.enter_context(started(JOB, SAVE)) for _ in range(workers)
        ]
        log = "".join(finish(peer)[1] for peer in peers)
    assert "stopping early after epoch 2" in log
    losses = re.findall(r"evaluated.*log_loss ([\d.]+)", log)
    assert losses[-1] == losses[0] != losses[1]
    if workers == 1:
        assert (by_user("weight_steps") == 1).all()


@pytest.mark.parametrize("sync", ["async", "ssp:3"])
def test_a_dense_model_learns_as_without_staleness(job, sync):
    """At a low rate, only the division of that rate makes a difference."""
    keys = {"epochs": 2, "workers": 1}
    extra = f"sync: {sync}\nprefetch: {{staleness: {STALENESS}}}"
    job.write("ps", rule="rule: sgd, lr: 0.004", extra=extra, **keys)
    stale = job.finish(job.start())
    results = {}
    for rate in 1e-30, 0.004 / (1 + STALENESS):
        job.write("ps", rule=f"rule: sgd, lr: {rate}", **keys)
        results[rate] = job.finish(job.start("--reference", count=1))["w0"]
    start, exact = results.values()
    assert 0 < abs(stale["w0"] - exact).max() < 0.02 * abs(exact - start).max()


def test_l2_counts_the_same_uses(name):
    keys = {"sync": "async", "prefetch": {"staleness": 8}}
    for day in range(2):
        use_tags.write_day(name, day, columns=1, **keys)
        job = json.loads(Path("job.yaml").read_text())
        job["data"]["global_batch"] = 12
        Path("job.yaml").write_text(json.dumps(job))
        use_tags.train(*[use_tags.LOAD] * day)
        log = run(JOB, use_tags.SAVE, "--log-level=debug")[1]
        assert "storing the keys' uses for model.l2: 0 batches" in log
        assert use_tags.uses("cluster.npz") == use_tags.uses("m.npz")
