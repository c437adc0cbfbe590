"""The models of releases 0.2.0 and 0.3.0 are converted when they are opened."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.fault_points import FaultPoints, point_names
from support.local_cluster import PatientCluster
from support.processes import started
from support.snapshots import command, table_names

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

import released_models  # noqa: E402

from paramo.torch import attach, continue_run, distribute  # noqa: E402

POINTS = [x for x in point_names() if x.startswith("client.convert.")]
NOT_CHECKED = "replica/model was not checked"


def unpack(release, directory):
    archive = Path(__file__).parents[3] / f"compat/{release}-torch.tar.xz"
    subprocess.run(["tar", "-xof", archive, "-C", directory], check=True)


@pytest.fixture
def cluster(tmp_path):
    """Has the models of release 0.3.0."""
    unpack("d2cd986c", tmp_path)
    with paramo.connect(PatientCluster(shards=1)) as cluster:
        cluster.restore("models", tmp_path, jobs=False)
        yield cluster


def expected(kind, runs=1):
    model, optimizers = released_models.build(kind, 0)
    released_models.train(model, optimizers, runs * released_models.STEPS)
    return model.state_dict()


def check_served(kind, name, *source, runs=1, **options):
    model = released_models.build(kind, 1)[0]
    attach(model, name, *source, **options)
    # The replicas of a version cannot list their rows for `state_dict`.
    found = model[1:].state_dict()
    found["0.weight"] = model[0](torch.arange(5)).detach()
    torch.testing.assert_close(found, expected(kind, runs))


def check_trains_on(cluster, kind, prefix=""):
    continue_run(prefix + kind, cluster)
    found = released_models.run(cluster, kind, 1, prefix)
    torch.testing.assert_close(found, expected(kind, runs=2))


def start_show(faults, cluster):
    arguments = "model", "show", "hybrid", f"--address={cluster.address}"
    return started(command(*arguments), env=os.environ | faults.environment)


@pytest.mark.parametrize("kind", ["servers", "hybrid", "replicate"])
def test_a_copy_trains_on_and_leaves_its_source(cluster, kind):
    cluster.models.copy(kind, f"copy.{kind}")
    assert cluster.models.show(f"copy.{kind}")["released"]
    check_trains_on(cluster, kind, "copy.")
    assert not cluster.models.show(f"copy.{kind}")["released"]
    cluster.models.copy(kind, "fresh", moments=False)
    check_served(kind, "fresh", cluster)
    check_trains_on(cluster, kind)


@pytest.mark.parametrize("kind", ["servers", "hybrid", "replicate"])
def test_a_version_is_served_and_trains_on(cluster, tmp_path, kind):
    store = tmp_path / "versions"
    if kind == "servers":
        cluster.models.publish(kind, store)
    else:
        with pytest.warns(UserWarning, match=NOT_CHECKED):
            cluster.models.publish(kind, store)
    check_served(kind, kind, store=store, version=1)
    cluster.models.branch(kind, 1, f"branch.{kind}")
    check_trains_on(cluster, kind, "branch.")


@pytest.mark.parametrize("kind", ["servers", "hybrid", "replicate"])
def test_a_snapshot_is_served_without_a_cluster(tmp_path, kind):
    unpack("d2cd986c", tmp_path)
    check_served(kind, kind, snapshot=("models", tmp_path))


def test_one_model_is_restored_and_converted(cluster, tmp_path):
    before = table_names(cluster)
    cluster.restore("models", tmp_path, models="hybrid", prefix="one.")
    check_trains_on(cluster, "hybrid", "one.")
    assert {x for x in table_names(cluster) if x[:4] != "one."} == before


def test_an_adaptation_keeps_the_step(cluster):
    model, [plain] = released_models.build("replicate", 1)
    continue_run("replicate", cluster)
    distribute(
        model, plain, cluster, name="replicate", existing="adapt"
    ).close()
    check_served("replicate", "replicate", cluster)
    assert cluster.models.show("replicate")["step"] == released_models.STEPS


@pytest.mark.parametrize("point", POINTS)
def test_a_killed_conversion_is_repeated(cluster, point):
    with (
        FaultPoints() as faults,
        faults.hold(point) as hold,
        start_show(faults, cluster),
    ):
        hold.kill()
    assert "hybrid.replica" in table_names(cluster)
    check_trains_on(cluster, "hybrid")
    assert "hybrid.replica" not in table_names(cluster)


@pytest.mark.parametrize("point", POINTS)
def test_a_slow_conversion_does_not_undo_later_training(cluster, point):
    with (
        FaultPoints() as faults,
        faults.hold(point) as hold,
        start_show(faults, cluster) as process,
    ):
        hold.wait()
        check_trains_on(cluster, "hybrid")
        hold.release()
        assert process.wait() == 0
    check_served("hybrid", "hybrid", cluster, runs=2)


def test_many_clients_convert_at_once(cluster):
    def show(_):
        with paramo.connect(cluster.address) as own:
            return own.models.show("hybrid")["tables"]

    with ThreadPoolExecutor(8) as pool:
        first, *others = pool.map(show, range(8))
    assert "hybrid.model" in first and "hybrid.replica" not in first
    assert others == [first] * 7
    check_trains_on(cluster, "hybrid")


def test_a_reader_learns_how_to_get_the_model_converted(tmp_path):
    unpack("d2cd986c", tmp_path)
    with (
        PatientCluster(shards=1, tls=True) as local,
        paramo.connect(local) as admin,
        paramo.connect(local, tls_dir=f"{local.tls_dir}/../reader") as reader,
    ):
        admin.restore("models", tmp_path, jobs=False)
        assert {x["error"] for x in reader.models.list()} == {""}
        remedy = "run `paramo model show hybrid` once with the certificate"
        with pytest.raises(paramo.PermissionDenied, match=remedy):
            check_served("hybrid", "hybrid", reader)
        admin.models.show("hybrid")
        check_served("hybrid", "hybrid", reader)
