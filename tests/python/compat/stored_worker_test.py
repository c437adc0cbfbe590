"""Jobs, dates, failed runs and days that releases since 0.10.0 stored."""

import contextlib
from pathlib import Path

import numpy as np
import pytest
import released_worker as worker
import released_worker_days as days
from archives import unpacked_cluster
from data import use_tags_test as use_tags
from support.snapshots import table_names
from support.waiting import TIMEOUT

import paramo

pytestmark = pytest.mark.in_memory

RELEASES = ["1a8d40d2", "52d45c07"]
DAYS_RELEASES = RELEASES[1:]


@pytest.fixture(scope="module", params=RELEASES)
def nodes(request, tmp_path_factory):
    root = tmp_path_factory.mktemp("worker")
    with (
        unpacked_cluster(request.param, "worker", root),
        contextlib.chdir(root),
        worker.cluster_in(root) as nodes,
    ):
        nodes.start()
        yield nodes


def test_a_job_with_lists_of_uses_ends_as_in_its_release(nodes):
    with paramo.connect(nodes.address, timeout=TIMEOUT) as client:
        assert "uses.use_lists" in table_names(client)
        worker.train(nodes, "uses", "--save-weights=new.npz")
        assert "uses.use_lists" not in table_names(client)
    assert sum(use_tags.uses("new.npz").values()) == 2 * worker.ROWS
    assert use_tags.uses("new.npz") == use_tags.uses("uses.npz")
    worker.assert_same_weights("new.npz", "uses.npz")


def test_a_model_keeps_the_order_of_its_dates(nodes):
    wanted = Path("scores.txt").read_text().split()
    assert len(set(wanted)) > len(wanted) / 2
    for source in (
        ["--model=dates", f"--address={nodes.address}"],
        ["--model=dates", "--store=store", "--model-version=1"],
        ["--load-weights=dates.npz"],
    ):
        assert worker.score_dates(*source) == wanted
    worker.separate_test_file("dates")
    worker.train(nodes, "dates")
    trained = worker.score_dates("--model=dates", f"--address={nodes.address}")
    assert trained != wanted
    assert np.corrcoef(np.float64(trained), np.float64(wanted))[0, 1] > 0.9


def test_a_failed_run_keeps_its_reason(nodes):
    (run,) = nodes.cli("history", "broken-job")
    assert (run["label"], run["state"]) == ("monday", "failed")
    assert worker.FAILURE in run["failed_because"]
    assert worker.FAILURE in str(nodes.cli("cluster", "events"))


@pytest.mark.parametrize("release", DAYS_RELEASES)
def test_days_keep_their_results_and_a_stopped_one_is_trained(
    release: str, tmp_path: Path
) -> None:
    with (
        unpacked_cluster(release, "days", tmp_path),
        contextlib.chdir(tmp_path),
        worker.cluster_in(tmp_path) as nodes,
    ):
        nodes.start()
        versions = paramo.Versions(days.MODEL, days.STORE)
        for day in days.PROMOTED:
            days.run_day(nodes, day)
        log = days.run_day(nodes, days.ROLLED_BACK, days.NOT_PROMOTED)
        assert "moved back" in log
        with pytest.raises(paramo.FailedPrecondition, match="undo the rollb"):
            versions.promote(days.ROLLED_BACK, force=True)
        with pytest.raises(paramo.FailedPrecondition, match="drop the day"):
            versions.promote(days.PROMOTED[0], force=True)
        assert len(versions.list()) == days.REFUSED
        assert versions.get("production").number == days.PROMOTED[-1]

        days.run_day(nodes, days.STOPPED)
        version = versions.get("production")
        assert (version.number, version.day_count) == (days.STOPPED, 3)
        wanted = np.loadtxt("scores.txt")
        assert np.ptp(wanted) > 0.1
        np.testing.assert_allclose(days.score_production(), wanted, atol=1e-5)
        last = nodes.cli("history", days.MODEL)[-1]
        assert last["state"] == "finished"
        assert last["examples"] == version.metrics["train_examples"]

        days.run_day(nodes, days.PROMOTED[0])
        assert "moved back" in days.run_day(
            nodes, days.ROLLED_BACK, days.NOT_PROMOTED
        )
        log = days.run_day(nodes, days.REFUSED, days.NOT_PROMOTED)
        assert "share of positives" in log
        assert versions.get("production") == version
