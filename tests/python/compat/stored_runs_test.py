"""Labelled runs and external checkpoints that releases since 0.5.0 stored."""

import contextlib
from pathlib import Path

import pytest
from archives import unpack, unpacked_cluster
from support.local_cluster import PatientCluster
from support.rank_pool import RankPool
from support.waiting import TIMEOUT

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

import released_external as external  # noqa: E402
import released_days as daily  # noqa: E402
import released_marks as marks  # noqa: E402
import released_run_ids as run_ids  # noqa: E402
import released_runs as runs  # noqa: E402
from released_runs import RUN_STEPS, STORED_STEPS  # noqa: E402

from paramo.torch import RunFinished, attach  # noqa: E402

RELEASES = [
    "c5e0233e",
    "236a64cd",
    "eea50de8",
    "5ddf7912",
    "57b2a58d",
    "1a8d40d2",
    "52d45c07",
]
DAILY_RELEASES = RELEASES[1:]
MARKS_RELEASES = RELEASES[2:]
RUN_ID_RELEASES = RELEASES[6:]
REMAINING_STEPS = RUN_STEPS - STORED_STEPS


@contextlib.contextmanager
def new_cluster():
    with PatientCluster(shards=2) as local, paramo.connect(local) as cluster:
        yield cluster


@pytest.fixture(scope="module", params=RELEASES)
def release(request):
    return request.param


@pytest.fixture(scope="module")
def labelled(release, tmp_path_factory):
    store = unpack(release, "runs", tmp_path_factory.mktemp("runs"))
    with new_cluster() as cluster:
        cluster.restore("runs", store)
        yield cluster


@pytest.fixture
def files(release, tmp_path):
    return unpack(release, "external", tmp_path)


@pytest.fixture(scope="module")
def ranks(tmp_path_factory):
    pool = RankPool(tmp_path_factory.mktemp("ranks"), "released_external")
    with contextlib.closing(pool):
        yield pool


def assert_trained(weights, model, *steps_per_run):
    torch.testing.assert_close(weights, runs.expected(model, *steps_per_run))


def assert_exits(cluster, placement, ending, label):
    with (
        pytest.raises(RunFinished) as raised,
        runs.opened(cluster, placement, ending, label, 1, existing="reset"),
    ):
        pass
    assert raised.value.code == 0


def listed_runs(cluster, name):
    listed = cluster.models.show(name)["runs"]
    return [(x["name"], x["first_step"], x["last_step"]) for x in listed]


@pytest.mark.parametrize("placement", runs.PLACEMENTS)
def test_a_finished_label_exits_and_a_new_one_continues(labelled, placement):
    assert_exits(labelled, placement, "finished", "monday")
    with runs.opened(labelled, placement, "finished", "tuesday", 1) as run:
        model, optimizer, _ = run
        assert (optimizer.steps, optimizer.run_steps) == (RUN_STEPS, 0)
        assert runs.train(*run) == RUN_STEPS
        assert_trained(model.weights(), runs.Net(0), RUN_STEPS, RUN_STEPS)
    assert listed_runs(labelled, f"{placement}-finished") == [
        ("monday", 0, RUN_STEPS),
        ("tuesday", RUN_STEPS, 2 * RUN_STEPS),
    ]


@pytest.mark.parametrize("placement", runs.PLACEMENTS)
def test_an_unfinished_label_restarts_where_it_stopped(labelled, placement):
    model_of = labelled, placement, "unfinished"
    assert_exits(*model_of, "monday")
    # A restart resets nothing.
    with runs.opened(*model_of, "tuesday", 1, existing="reset") as run:
        model, optimizer, _ = run
        assert (optimizer.run_steps, optimizer.epoch) == (STORED_STEPS, 1)
        assert_trained(model.weights(), runs.Net(0), RUN_STEPS, STORED_STEPS)
        assert runs.train(*run) == REMAINING_STEPS
        assert_trained(model.weights(), runs.Net(0), RUN_STEPS, RUN_STEPS)
    assert_exits(*model_of, "tuesday")


def test_the_servers_keep_applying_the_weight_decay(labelled):
    stored = labelled.table("bsp-finished.rows.items").rule_params
    assert stored["weight_decay"] == pytest.approx(runs.ADAGRAD["weight_decay"])


def continue_run(files, address, name, label):
    """Returns the step at the start, the steps taken and the last weights."""
    with external.Run(files, address, name, label, seed=1) as run:
        first = run.optimizer.steps
        if name in external.CHECKPOINTS:
            run.load()
        assert run.optimizer.steps == STORED_STEPS
        assert_trained(run.model.weights(), external.Net(0), STORED_STEPS)
        return first, run.train(), run.model.weights()


@pytest.fixture(scope="module")
def restored(release, tmp_path_factory):
    files = unpack(release, "external", tmp_path_factory.mktemp("external"))
    with new_cluster() as cluster:
        cluster.restore("external", files / "cluster")
        yield cluster


@pytest.fixture
def empty():
    with new_cluster() as cluster:
        yield cluster


@pytest.mark.parametrize("name", external.CHECKPOINTS)
def test_a_checkpoint_rolls_back_its_cluster(ranks, restored, files, name):
    call = files, restored.address, name, "monday"
    for first, taken, weights in ranks.run(2, continue_run, *call):
        assert (first, taken) == (STORED_STEPS + 1, REMAINING_STEPS)
        assert_trained(weights, external.Net(0), RUN_STEPS)


@pytest.mark.parametrize("name", external.CHECKPOINTS)
def test_a_checkpoint_loads_into_an_empty_cluster(ranks, empty, files, name):
    """Also changes the number of ranks."""
    call = files, empty.address, name, "monday"
    ((first, taken, weights),) = ranks.run(1, continue_run, *call)
    assert (first, taken) == (0, REMAINING_STEPS)
    assert_trained(weights, external.Net(0), RUN_STEPS)


@pytest.mark.parametrize("name", ["save-snapshots", "dcp-inline"])
def test_a_new_label_starts_from_a_checkpoint(ranks, empty, files, name):
    call = files, empty.address, name, "tuesday"
    for _, taken, weights in ranks.run(2, continue_run, *call):
        assert taken == RUN_STEPS
        assert_trained(weights, external.Net(0), STORED_STEPS, RUN_STEPS)


def test_a_stopped_run_continues_without_a_checkpoint(ranks, restored, files):
    call = files, restored.address, external.STOPPED, "monday"
    for _, taken, weights in ranks.run(2, continue_run, *call):
        assert taken == REMAINING_STEPS
        assert_trained(weights, external.Net(0), RUN_STEPS)


@pytest.mark.parametrize("since", DAILY_RELEASES)
def test_archived_runs_and_versions_stay_in_use(since, tmp_path):
    store = unpack(since, "history", tmp_path) / "versions"
    days = list(range(1, daily.DAYS + 2))
    with new_cluster() as cluster:
        cluster.restore("history", tmp_path / "snapshots")
        with pytest.raises(RunFinished):
            daily.train_day(cluster, store, 1)
        assert daily.train_day(cluster, store, days[-1]).number == days[-1]
        assert listed_runs(cluster, daily.NAME) == [
            (daily.label(day), day - 1, day) for day in days
        ]
    versions = paramo.Versions(daily.NAME, store)
    assert [(x.number, x.step) for x in versions.list()] == [
        (day, day) for day in days
    ]
    assert [x.version for x in versions.history()] == days[:-1]
    assert versions.promote(2).previous == daily.DAYS
    assert versions.prune(keep=1) == [1, *days[2:-2]]
    for version, day in ("production", 2), ("latest", days[-1]):
        model = daily.build()
        with attach(model, daily.NAME, store=store, version=version):
            assert (model(daily.IDS) == day).all()


@pytest.mark.parametrize("since", MARKS_RELEASES)
def test_interrupted_writes_must_be_repeated(since, tmp_path):
    with contextlib.ExitStack() as stack:
        stack.enter_context(unpacked_cluster(since, "marks", tmp_path))
        nodes = stack.enter_context(marks.cluster_in(tmp_path))
        nodes.start()
        cluster = stack.enter_context(paramo.connect(nodes.address))
        with marks.start(model := marks.build(5), cluster, "uploaded"):
            assert (model(marks.IDS) == 5).all()
        with pytest.warns(UserWarning, match="is incomplete"):
            optimizer = marks.start(model := marks.build(5), cluster, "loaded")
        with optimizer:
            with pytest.raises(paramo.FailedPrecondition, match="incomplete"):
                marks.add_one(model, optimizer)
            model.load_state_dict(marks.build(7).state_dict())
            marks.add_one(model, optimizer)
            assert (model(marks.IDS) == 8).all()
        assert marks.count_marks(cluster) == 0


@pytest.mark.parametrize("since", RUN_ID_RELEASES)
def test_a_run_id_decides_which_run_continues(
    since: str, tmp_path: Path
) -> None:
    with (
        unpacked_cluster(since, "run_ids", tmp_path),
        run_ids.cluster_in(tmp_path) as nodes,
    ):
        nodes.start()
        with paramo.connect(nodes.address, timeout=TIMEOUT) as cluster:
            with run_ids.opened(cluster) as run:
                assert runs.train(*run) == REMAINING_STEPS
            # Only the id tells that another label continues this run.
            run_ids.report(cluster, "tuesday")
        (trained,) = nodes.cli("history", run_ids.MODEL)
        (named,) = nodes.cli("history", run_ids.JOB)
    assert (trained["state"], trained["steps"]) == ("finished", RUN_STEPS)
    assert (named["label"], named["state"]) == ("monday", "finished")
