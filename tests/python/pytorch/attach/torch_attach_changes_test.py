"""An attached module keeps one whole version while its store changes."""

import shutil

import paramo
import pytest
from support.waiting import wait_until

torch = pytest.importorskip("torch")

from support.attached_shop import ITEMS, USERS, Towers, distribute, step  # noqa: E402
from paramo.torch import attach  # noqa: E402
from support.serving import serve  # noqa: E402
from torch.testing import assert_close  # noqa: E402

NEVER = 3600


def build(name, cluster=None, words=2):
    model = Towers(name, cluster)
    model.register_buffer("vocabulary", torch.arange(words))
    return model


@pytest.fixture
def release(cluster, name, tmp_path):
    """Trains a new model, promotes it, and returns its predictions."""

    def run(words=2):
        model = build(name, cluster, words)
        with distribute(model, cluster, name, existing="reset") as optimizer:
            predictions = step(model, optimizer)
            version = optimizer.publish(tmp_path).result()
        paramo.Versions(name, tmp_path).promote(version)
        return predictions

    return run


def test_a_reused_number_is_another_version(release, name, tmp_path):
    first, model = release(), build(name)
    versions = paramo.Versions(name, tmp_path)
    deleted = versions.get(1)
    with (
        serve(name, tmp_path) as (local, client),
        attach(model, name, replicas=client, refresh_every=NEVER) as attached,
    ):
        dense = attached.dense_part(USERS, ITEMS)
        shutil.rmtree(tmp_path / "models" / name)
        second = release()
        assert_close(model(USERS, ITEMS), first)
        local.restart(0)
        assert_close(model(USERS, ITEMS), second)
        with pytest.raises(paramo.FailedPrecondition, match="another"):
            dense.look_up(USERS, ITEMS)
    with pytest.raises(paramo.InvalidArgument, match="not the version 1"):
        versions.promote(deleted)
    with pytest.raises(paramo.InvalidArgument, match="not the version 1"):
        attach(model, name, version=deleted, store=tmp_path)


def test_every_shard_loads_a_described_version(release, name, tmp_path):
    release()
    release()
    with serve(name, tmp_path, shards=2) as (local, client):
        first = paramo.Versions(name, tmp_path).get(1)
        paramo.Replicas(local.addresses[0]).describe(version=first, deadline=60)
        assert [x["loaded"] for x in client.status()] == [[1, 2], [1, 2]]


def test_a_module_that_cannot_follow_keeps_its_version(release, name, tmp_path):
    first, model = release(), build(name)

    def has_dropped_version_2():
        with pytest.raises(paramo.InvalidArgument, match="vocabulary has"):
            attached.refresh()
        return all(2 not in x["loaded"] for x in client.status())

    with (
        serve(name, tmp_path, "--grace=5s", shards=2) as (local, client),
        attach(model, name, replicas=client, refresh_every=NEVER) as attached,
    ):
        for number in 2, 3:
            release(words=3)
            local.wait_for(number)
        assert_close(model(USERS, ITEMS), first)
        client.describe(version=2)  # the last use, after that of version 1
        assert paramo.Versions(name, tmp_path).prune(1) == [1]
        wait_until(has_dropped_version_2, 0.25)
        assert_close(model(USERS, ITEMS), first)
