"""Models, data positions and versions that releases since 0.4.0 stored."""

import pytest
from archives import unpack

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

import released_positions as positions  # noqa: E402
import released_versions as shop  # noqa: E402
from pytorch.life import released_models  # noqa: E402

from paramo.torch import attach  # noqa: E402

RELEASES = [
    "97d8b3fd",
    "c5e0233e",
    "236a64cd",
    "eea50de8",
    "5ddf7912",
    "57b2a58d",
    "1a8d40d2",
    "52d45c07",
]


@pytest.fixture(scope="module", params=RELEASES)
def release(request):
    return request.param


@pytest.fixture(scope="module")
def upgraded(release):
    """A cluster of its own for the models of each release."""
    with paramo.LocalCluster(shards=2) as local, paramo.connect(local) as other:
        yield other


@pytest.fixture(scope="module")
def interrupted(release, upgraded, tmp_path_factory):
    store = unpack(release, "positions", tmp_path_factory.mktemp("positions"))
    upgraded.restore("positions", store)
    return upgraded


@pytest.fixture
def store(release, tmp_path):
    return unpack(release, "versions", tmp_path)


def check_served(number, **source):
    model = shop.build(1)[0]
    with attach(model, shop.NAME, **source) as attached:
        assert attached.version == number
        plain = shop.build(1)[0]
        plain.load_state_dict(shop.expected(number))
        ids = torch.arange(shop.ROWS)
        torch.testing.assert_close(model.eval()(ids), plain.eval()(ids))


def test_models_in_each_placement_serve_and_resume(release, upgraded, tmp_path):
    upgraded.restore("models", unpack(release, "torch", tmp_path))
    listed = {model["name"]: model for model in upgraded.models.list()}
    for kind in released_models.kinds(release):
        model = listed[kind]
        assert (model["step"], model["error"]) == (released_models.STEPS, "")
    upgraded.models.copy("hybrid", "copy")
    assert upgraded.models.show("copy")["entries"].keys() == {
        *released_models.build("hybrid", 0)[0].state_dict()
    }
    released_models.check(upgraded, release)


@pytest.mark.parametrize("source", positions.SOURCES)
@pytest.mark.parametrize("placement", positions.PLACEMENTS)
def test_an_interrupted_epoch_trains_each_example_once(
    interrupted, placement, source
):
    passes, stored = positions.PASSES[source], positions.STORED_STEPS[source]
    ids = torch.arange(positions.EXAMPLES)
    with positions.opened(interrupted, placement, source) as (model, optimizer):
        assert optimizer.steps == stored
        with torch.no_grad():
            rows, dense = model(ids).tolist()
        assert rows == dense and sum(rows) == stored * positions.BATCH
        trained = torch.cat(list(positions.steps(model, optimizer, source)))
        missing = [i for i, count in enumerate(rows) if count < passes]
        assert sorted(trained.tolist()) == missing
        with torch.no_grad():
            assert model(ids).tolist() == [[passes] * len(ids)] * 2


def test_a_version_store_keeps_its_versions_and_aliases(store):
    versions = paramo.Versions(shop.NAME, store)
    assert versions.aliases() == shop.ALIASES
    assert [x.version for x in versions.history()] == [1, 2, 3, 2]
    listed = versions.list()
    assert [(x.step, x.metrics, x.notes) for x in listed] == [
        (n * shop.STEPS, {"loss": 1 / n}, f"day {n}") for n in (1, 2, 3)
    ]
    assert [x.new_bytes < x.bytes for x in listed] == [False, True, True]
    for version in listed:
        paramo.SnapshotStore(version.snapshot_url).verify(version.snapshot)
    check_served(shop.ALIASES["canary"], store=store, version="canary")


def test_replicas_follow_the_rollbacks_of_a_stored_alias(store):
    versions = paramo.Versions(shop.NAME, store)
    with paramo.LocalReplicas(shop.NAME, store) as replicas:
        check_served(3, replicas=replicas.address)
        for number in 2, 1:
            assert versions.rollback().version == number
            replicas.wait_for(number)
            check_served(number, replicas=replicas.address)


def test_training_resumes_from_a_version_and_publishes_beside_it(
    store, upgraded
):
    upgraded.models.resume(shop.NAME, "production", store=store)
    model, plain = shop.build(1)
    with shop.distribute(model, plain, upgraded) as optimizer:
        shop.train(model, optimizer, 4)
        version = optimizer.publish(store).result()
    assert (version.number, version.step) == (4, 4 * shop.STEPS)
    versions = paramo.Versions(shop.NAME, store)
    versions.promote(version)
    # Version 3 needs files that the deleted version 1 wrote.
    assert versions.prune(keep=1) == [1]
    with paramo.LocalReplicas(shop.NAME, store) as replicas:
        check_served(4, replicas=replicas.address)
        versions.rollback()
        replicas.wait_for(3)
        check_served(3, replicas=replicas.address)
