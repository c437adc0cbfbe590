"""Real runs name the worker that the others wait for."""

import contextlib
import re

import pytest

from dashboard_support import request
from support.jobs import cli
from support.local_cluster import PatientCluster
from support.rank_pool import RankPool
from support.waiting import wait_until

pytest.importorskip("torch")
import holdup_runs  # noqa: E402


@pytest.fixture(scope="module")
def local(local_faults):
    with PatientCluster(servers=1, shards=1, faults=local_faults) as local:
        yield local


def test_every_placement_times_its_waits_and_names_a_hung_worker(
    local, tmp_path
):
    def warnings(rank):
        log = tmp_path / f"log{rank}"
        text = log.read_text() if log.exists() else ""
        return re.findall(r"job (\w+)-job has waited \d+ s for (.*)", text)

    def held_job(kind):
        def describe():
            return cli(local.address, "job", "describe", f"{kind}-job")

        try:
            return wait_until(lambda: (x := describe())["awaited"] and x, 0.5)
        except AssertionError:
            print(describe(), *(x.read_text() for x in tmp_path.glob("log*")))
            raise

    def held_up():
        url = f"http://{local.processes[0]['metrics']}/metrics"
        return int(re.search(r"\n\w+_jobs_held_up (\d+)", request(url)[1])[1])

    hung = set(holdup_runs.OPTIONS) - {"evaluating"}
    with contextlib.closing(RankPool(tmp_path, "holdup_runs")) as ranks:
        finish = ranks.start(2, holdup_runs.train_all, local.address, tmp_path)
        wait_until(
            lambda: hung <= dict(warnings(0)).keys() or ranks.has_ended(0),
            period=0.2,
        )
        assert not ranks.has_ended(0), finish()
        pid = int((tmp_path / "pid1").read_text())
        for kind in holdup_runs.OPTIONS:
            job = held_job(kind)
            by_pid = {x["pid"]: x for x in job["workers"]}
            second, [first] = by_pid.pop(pid), by_pid.values()
            cause = "has ended no step" if kind in hung else "is evaluating"
            assert f"pid {pid}), which {cause}" in job["verdict"]
            assert job["awaited"] == [second["worker"]]
            assert second["compute_ms"] >= 1000 * holdup_runs.SLOW_SECONDS
            if kind not in ("bsp", "ssp"):  # there, it depends on the timing
                assert first["wait_ms"] > 0
            has_tables = kind not in ("replicate", "local")
            assert (first["push_ms"] > 0) == has_tables
        wait_until(lambda: held_up() == len(hung), period=0.2)
        [problem] = cli(local.address, "status")["problems"]
        assert problem["check"] == "jobs" and f"pid {pid}" in problem["found"]
        (tmp_path / "resume").touch()
        assert finish() == [None, None]
    assert dict(warnings(0)).keys() == hung and not warnings(1)
    assert "pull of" not in (tmp_path / "log0").read_text()  # blames servers
    assert all(f"pid {pid})" in awaited for _, awaited in warnings(0))
    wait_until(lambda: held_up() == 0, period=0.2)


def test_the_wait_for_a_slow_fsdp_rank_is_not_compute(local, tmp_path):
    with contextlib.closing(RankPool(tmp_path, "holdup_runs")) as ranks:
        fast, slow = ranks.start(2, holdup_runs.time_fsdp, local.address)()
    assert slow[0] >= 1000 * holdup_runs.FSDP_SECONDS
    # Each of the two delays is half of the difference.
    assert fast[1] - slow[1] > 0.6 * (slow[0] - fast[0]) > 0
    assert slow[0] - fast[0] > 600 * holdup_runs.FSDP_SECONDS
