"""A job file with `release` does a whole day, or leaves the alias as it was."""

import contextlib
import json
from pathlib import Path

import numpy as np
import pytest
import yaml
from support.fault_points import FaultPoints
from support.manual_blocks import blocks, read
from support.processes import PIPED, finish, started
from support.recovery_cluster import RecoveryCluster
from support.snapshots import cli, cli_error, run
from support.storage_cluster import FAILOVER, PATIENT
from support.waiting import TIMEOUT
from support.worker_runs import JOB, predict

import paramo
from paramo.local import binary

NOT_PROMOTED = 4
ROWS = 4000
SOAK = pytest.mark.soak


@pytest.fixture(autouse=True)
def faults(request, tmp_path, monkeypatch, address):
    """The fault points of the workers, which run in `tmp_path`."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PARAMO_ADDRESS", address)
    if request.node.get_closest_marker("leases_expire"):
        monkeypatch.setenv("PARAMO_LEASE", "2s")
    with FaultPoints(tmp_path / "faults") as faults:
        monkeypatch.setenv("PARAMO_FAULT_DIR", str(faults.directory))
        yield faults


def write_job(name, **keys):
    """Writes the manual's job file, with `keys` in place of its own."""
    page = blocks(read("docs/train/daily.md"))
    (job,) = (yaml.safe_load(x.code) for x in page if x.title == "day.yaml")
    job["data"] |= {"global_batch": 200, "test_file": "test.csv"}
    write_day(0, file="test.csv")
    Path("job.yaml").write_text(json.dumps(job | {"job": name} | keys))


def write_day(number, joined=1.0, last_line="", file="today.csv"):
    """All days have the same size. Clicks end after the share `joined`."""
    random = np.random.default_rng(number)
    items = random.integers(10, 60, ROWS)
    clicks = random.random(ROWS) < 0.1 + 0.3 * (items % 2)
    clicks[int(joined * ROWS) :] = False
    rows = zip(clicks, random.random(ROWS), items, strict=True)
    text = "".join(f"{y:d},{price:.4f},i{item}\n" for y, price, item in rows)
    Path(file).write_text("click,price,item\n" + text + last_line)


def worker(*flags):
    return started([binary("paramo-worker"), JOB, *flags], **PIPED)


def day(*flags, status=0, workers=1):
    """Returns the logs of the workers."""
    with contextlib.ExitStack() as stack:
        running = [stack.enter_context(worker(*flags)) for _ in range(workers)]
        return "".join(finish(x, status)[1] for x in running)


def versions(name):
    """Returns the versions' numbers, and that of production."""
    found = paramo.Versions(name, "versions")
    return [x.number for x in found.list()], found.get("production").number


def scores(name):
    rows = "".join(f"0.5,i{item}\n" for item in range(10, 60))
    Path("new.csv").write_text("price,item\n" + rows)
    return predict("new.csv", "--model", name, "--store=versions")


def scores_after(name, *numbers, **keys):
    """Returns the scores of a model whose days went well."""
    write_job(name, **keys)
    for number in numbers:
        write_day(number)
        day(workers=keys.get("workers", 1))
    return scores(name)


def result_of(cluster, job):
    flags = "--earlier-run=accept", "--timeout=0s"
    result = run(cluster, "wait", "job", job, *flags)
    return result.returncode, result.stderr


@pytest.fixture(scope="module")
def known_scores():
    """Keeps the scores of models with the first days, by their number."""
    return {}


def expected_scores(known, name, days):
    if days not in known:
        known[days] = scores_after(f"{name}-plain", *range(1, days + 1))
    return known[days]


HYBRID = {"strategy": "hybrid", "model": {"kind": "deepfm", "l2": 3}}


@pytest.mark.parametrize(
    "keys",
    [
        pytest.param({}, id="one", marks=SOAK),
        pytest.param({"workers": 2}, id="two"),
        pytest.param({"workers": 2, **HYBRID}, id="hybrid", marks=SOAK),
    ],
)
def test_exactly_the_good_days_are_promoted(local, name, keys):
    workers = keys.get("workers", 1)
    expected = scores_after(f"{name}-plain", 1, 2, 6, **keys)
    scores_after(name, 1, 2, **keys)

    write_day(3, last_line="1\n")
    assert "today.csv" in day(status=1, workers=workers)
    write_day(4, joined=0.2)
    for _ in range(2):
        log = day(status=NOT_PROMOTED, workers=workers)
        assert "share of positives" in log
        assert "--force" in log
    assert "share of positives" in result_of(local, name)[1]
    assert versions(name) == ([1, 2, 3], 2)

    write_day(5)
    day(workers=workers)
    cli(local, "model", "rollback", name)
    assert "moved back" in day(status=NOT_PROMOTED, workers=workers)
    write_day(6)
    day(workers=workers)
    assert result_of(local, name)[0] == 0
    write_day(5)
    assert "moved back" in day(status=NOT_PROMOTED, workers=workers)
    assert versions(name) == ([1, 2, 3, 4, 5], 5)
    assert scores(name) == pytest.approx(expected, abs=1e-6)
    trained = [x for x in cli(local, "history", name) if x.get("examples")]
    states = [x["state"] for x in trained]
    assert states == ["finished"] * 2 + ["failed"] + ["finished"] * 2
    assert f"{name}." not in str(cli(local, "job", "list"))


def test_a_promoted_day_is_not_trained_again_after_retention(local, name):
    before = scores_after(name, 1, 2, 3)
    cli(local, "model", "prune", name, "--keep=1")
    write_job(name, optimizer={"rule": "ftrl", "lr": 0.5})
    for number in 3, 1:
        write_day(number)
        assert "joined job" not in day("--json=result.json")
    assert json.loads(Path("result.json").read_text())["version"] == 3
    assert versions(name) == ([2, 3], 3)
    assert (scores(name) == before).all()


@SOAK
def test_only_a_day_after_a_bad_one_loads_a_version(name):
    scores_after(name, 1)
    write_day(2)
    assert "loading it" not in day()
    write_day(3, joined=0.2)
    day(status=NOT_PROMOTED)
    write_day(3)
    assert "loading it" in day()


def test_an_undo_keeps_an_erased_key_out(local, cluster, name):
    def has_row():
        key = paramo.feature_key("item", "gone")
        return cluster.table(f"{name}.weight").read([key]).state["count"][0] > 0

    write_job(name)
    write_day(1, last_line="1,0.5,gone\n" * 20)
    day()
    assert has_row()
    write_day(2, joined=0.2)
    day(status=NOT_PROMOTED)
    cli(local, "table", "erase", name, "--column=item", "--key=gone")
    write_day(2)
    assert "loading it" in day()
    assert not has_row()


def test_a_changed_rate_applies_also_after_an_undo(cluster, name):
    def rate():
        return cluster.models.show(name)["entries"]["weight"]["rule_params"]

    scores_after(name, 1, optimizer={"rule": "ftrl", "lr": 0.1})
    write_job(name, optimizer={"rule": "ftrl", "lr": 0.25})
    write_day(2, joined=0.2)
    day(status=NOT_PROMOTED)
    assert rate()["lr"] == 0.25
    write_day(2)
    day()
    assert rate()["lr"] == 0.25


@pytest.mark.parametrize("days", [pytest.param(1, marks=SOAK), 2])
def test_a_diverged_day_leaves_nothing(local, name, known_scores, days):
    expected = expected_scores(known_scores, name, days)
    write_job(name)
    if days == 2:
        scores_after(name, 1)
    write_job(name, optimizer={"rule": "ftrl", "lr": 1000})
    write_day(days)
    day(status=1)
    assert result_of(local, name)[0] == 3
    refusal = cli_error(local, "model", "publish", name, "--store=versions")
    assert "has failed" in refusal
    assert "--force" in refusal
    cli(local, "model", "publish", name, "--store=other", "--force")
    if days == 1:  # a model that was published is never deleted by a day
        write_job(name)
        assert "model delete" in day(status=1)
        cli(local, "model", "delete", name, "--yes")
    assert scores_after(name, days) == pytest.approx(expected, abs=1e-6)


@SOAK
def test_a_failed_first_day_is_discarded(name, known_scores):
    expected = expected_scores(known_scores, name, 1)
    write_job(name, optimizer={"rule": "ftrl", "lr": 1000})
    write_day(1)
    day(status=1)
    assert scores_after(name, 1) == pytest.approx(expected, abs=1e-6)


KILLS = {
    "client.restore.published": 0,
    "worker.day.loaded": 0,
    "worker.phase.advanced": 0,
    "worker.claim.after": 0,
    "worker.join.before": 0,
    "worker.start.measured": 0,
    "worker.push.before": 7,
    "worker.run.evaluated": 0,
    "worker.day.trained": 0,
    "client.publish.captured": 0,
    "client.publish.registered": 0,
    "client.alias.checked": 0,
    "client.alias.committed": 0,
}


@pytest.mark.leases_expire
@pytest.mark.parametrize(
    "point",
    [
        x if x == "worker.run.evaluated" else pytest.param(x, marks=SOAK)
        for x in KILLS
    ],
)
def test_a_killed_day_is_trained_and_promoted_once(
    local, name, faults, known_scores, point
):
    expected = expected_scores(known_scores, name, 2)
    scores_after(name, 1)
    write_day(2, joined=0.2)  # so that the next day loads a version
    day(status=NOT_PROMOTED)
    write_day(2)
    with faults.hold(point, allowed=KILLS[point]) as hold, worker():
        hold.kill()
    is_promoted = point == "client.alias.committed"
    assert versions(name)[1] == (3 if is_promoted else 1)
    day()
    assert versions(name) == ([1, 2, 3], 3)
    assert scores(name) == pytest.approx(expected, abs=1e-6)
    assert result_of(local, name)[0] == 0


def test_a_preempted_day_continues(local, name, faults):
    scores_after(name, 1)
    write_day(2)
    with worker() as process:
        with faults.hold("worker.push.before", allowed=7) as hold:
            hold.wait()
            process.terminate()
        finish(process, status=1)
    assert "the day starts" not in day()
    _, second = cli(local, "history", name)
    assert second["state"] == "finished"
    metrics = paramo.Versions(name, "versions").get(2).metrics
    assert second["examples"] == metrics["train_examples"]


@pytest.mark.leases_expire
@SOAK
def test_a_peer_publishes_for_a_killed_worker(name, faults):
    write_job(name, workers=2)
    write_day(1)
    with contextlib.ExitStack() as stack:
        with faults.hold("client.publish.captured") as hold:
            both = [stack.enter_context(worker()) for _ in range(2)]
            hold.kill()
        assert sorted(x.wait(TIMEOUT) for x in both) == [-9, 0]
    assert versions(name) == ([1], 1)


@pytest.mark.leases_expire
def test_the_wait_includes_the_promotion(local, name, faults):
    write_job(name)
    write_day(1)
    with faults.hold("worker.day.trained") as hold, worker():
        hold.kill()
    assert "has not finished" in result_of(local, name)[1]
    run(local, "job", "stop", name)
    assert "was stopped" in result_of(local, name)[1]
    day()
    assert result_of(local, name)[0] == 0


@SOAK
def test_a_rollback_during_a_day_is_not_undone(local, name, faults):
    expected = scores_after(f"{name}-plain", 1, 3)
    scores_after(name, 1, 2)
    write_day(3)
    with worker() as process:
        with faults.hold("worker.day.trained") as hold:
            hold.wait()
            cli(local, "model", "rollback", name)
        finish(process)
    assert scores(name) == pytest.approx(expected, abs=1e-6)


def second_day():
    """Starts day 3 from files of its own, beside the day of job.yaml."""
    job = json.loads(Path("job.yaml").read_text())
    job["data"]["file"] = "other.csv"
    write_day(3, file="other.csv")
    Path("other.yaml").write_text(json.dumps(job))
    command = [binary("paramo-worker"), "--job=other.yaml", "--day=other"]
    return started(command, **PIPED)


@pytest.mark.parametrize("point", ["worker.claim.after", "worker.day.trained"])
def test_two_days_that_start_together_run_in_turn(name, faults, point):
    expected = scores_after(f"{name}-plain", 1, 2, 3)
    scores_after(name, 1)
    write_day(2)
    with contextlib.ExitStack() as stack:
        with faults.hold(point) as hold:
            first = stack.enter_context(worker("--day=first"))
            hold.wait()
            second = stack.enter_context(second_day())
            assert any("because day first" in x for x in second.stderr)
        for process in first, second:
            assert "again" not in finish(process)[1]
    assert versions(name) == ([1, 2, 3], 3)
    assert scores(name) == pytest.approx(expected, abs=1e-6)


def test_a_day_is_refused_while_another_one_goes_on(name, faults, monkeypatch):
    monkeypatch.setenv("PARAMO_LEASE", "2s")
    write_job(name)
    write_day(1)
    with contextlib.ExitStack() as stack:
        with faults.hold("worker.day.trained") as hold:
            first = stack.enter_context(worker("--day=first"))
            hold.wait()
            _, log = finish(stack.enter_context(second_day()), status=1)
        assert "repeat this command after that day" in log
        finish(first)
    assert paramo.Versions(name, "versions").days("production") == ["first"]


def test_a_lost_model_returns_from_the_store(local, name, known_scores):
    expected = expected_scores(known_scores, name, 2)
    scores_after(name, 1)
    cli(local, "model", "delete", name, "--yes")
    assert scores_after(name, 2) == pytest.approx(expected, abs=1e-6)


@SOAK
def test_a_day_with_a_data_loss_is_trained_again(
    tmp_path, monkeypatch, name, faults
):
    tables = {"durability": "replicated"}
    expected = scores_after(f"{name}-plain", 1, 2, tables=tables)
    with RecoveryCluster(tmp_path / "cluster", servers=1) as nodes:
        nodes.failure_timeout = PATIENT
        nodes.start()
        monkeypatch.setenv("PARAMO_ADDRESS", nodes.address)
        scores_after(name, 1, tables=tables)
        write_day(2)
        with faults.hold("worker.day.trained") as hold, worker():
            hold.kill()
        nodes.kill()
        nodes.failure_timeout = FAILOVER
        nodes.start()
        nodes.settle()
        nodes.kill_coordinator()
        nodes.failure_timeout = PATIENT
        nodes.start()
        refusal = cli_error(nodes, "model", "publish", name)
        assert "may have lost" in refusal
        assert "--force" in refusal
        assert "loading it" in day()
    assert scores(name) == pytest.approx(expected, abs=1e-6)


def test_a_wrong_store_or_alias_replaces_no_model(name):
    before = scores_after(name, 1)
    write_day(2)
    write_job(name, release={"store": "typo"})
    assert "check release.store" in day(status=1)
    write_job(name, release={"store": "versions", "alias": "typo"})
    assert "no alias typo" in day(status=1)
    assert (predict("new.csv", "--model", name) == before).all()


def test_a_limit_that_deletes_most_rows_needs_consent(local, name):
    before = scores_after(name, 1)
    write_day(2)
    write_job(name, tables={"max_rows": 16})
    command = f"table alter {name}.weight --max-rows 16 --yes"
    assert command in day(status=1)
    assert (predict("new.csv", "--model", name) == before).all()
    write_job(name, tables={"max_rows": 1000, "expire_after": "1h"})
    day()
    write_day(3)
    write_job(name, tables={"max_rows": 16})
    assert command in day(status=1)
    cli(local, *command.split())
    with worker() as process:  # the gate may still refuse the smaller model
        assert "published version 3" in process.communicate(timeout=TIMEOUT)[1]


def test_a_time_that_is_a_plain_number_is_refused(name):
    rows = "".join(f"{i % 2},{1_700_000_000 + 60 * i}\n" for i in range(1000))
    Path("today.csv").write_text("y,time\n" + rows)
    data = {"format": "csv", "file": "today.csv", "label": "y"}
    write_job(name, data=data | {"numeric": "time"})
    assert "`time` may be a time since 1970" in day(status=1)
    write_job(name, data=data | {"numeric": "time", "scaling": "standard"})
    day()


@pytest.mark.parametrize(
    ("keys", "flags", "text"),
    [
        ({"release": {"alias": "live"}}, [], "store"),
        ({"release": {"store": "s", "alias": "latest"}}, [], "another alias"),
        ({"release": {"store": "s", "day": "a b"}}, [], "invalid day"),
        ({}, ["--day=a/b"], "invalid day"),
        ({"release": {"store": "s", "gate": {"min_auc": 2}}}, [], "min_auc"),
        ({}, ["--save-weights=m.npz"], "omit"),
    ],
)
def test_wrong_settings_are_refused(name, keys, flags, text):
    write_job(name, **keys)
    write_day(1)
    assert text in day(*flags, status=78)
