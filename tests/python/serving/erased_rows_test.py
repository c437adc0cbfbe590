"""Serving processes and attached models stop returning erased rows."""

import contextlib

import numpy as np
import pytest
from serving.scored_models import predict, write_csv, write_job
from support.scoring import ScoringGroup, printed, text_request
from support.serving import release, serve
from support.snapshots import files, train
from support.versions import make_model
from support.waiting import wait_until
from support.worker_runs import run

import paramo

ROWS = 3000  # enough for an index in each shard


def served_keys(client, table, version=None):
    """Returns those of the keys 0 to 3 that lookups and searches find."""
    keys = np.arange(4)
    lookup = client.lookup({table: keys}, version=version)
    assert not lookup.rows[table][~lookup.found[table]].any()
    found = set(keys[lookup.found[table]].tolist())
    query = np.ones((1, 32), np.float32)
    for approximate in False, True:
        best = client.topk(
            table, query, 4, approximate=approximate, version=version
        )
        if set(best.keys[0].tolist()) & {0, 1, 2, 3} != found:
            return None
    return found


def make_best(table, keys):
    table.assign(keys, np.full((len(keys), 32), 100, np.float32))


def test_every_version_loses_the_row(cluster, name, tmp_path):
    table = make_model(cluster, name, rows=ROWS)
    rows, flag = table.name, f"--approximate={table.name}"
    make_best(table, range(4))
    release(cluster, name, tmp_path)
    train(table, [9])
    release(cluster, name, tmp_path)
    with serve(name, tmp_path, flag, shards=2) as (_, client):
        assert served_keys(client, rows) == {0, 1, 2, 3}
        cluster.erase(rows, [1, 2])
        wait_until(lambda: served_keys(client, rows) == {0, 3})
        assert served_keys(client, rows, version=1) == {0, 3}

        make_best(table, [2])
        release(cluster, name, tmp_path)
        wait_until(lambda: served_keys(client, rows) == {0, 2, 3})
        paramo.Versions(name, tmp_path).rollback()
        wait_until(lambda: client.describe().version == 2)
        assert served_keys(client, rows, version=2) == {0, 3}
    with serve(name, tmp_path, flag) as (_, client):
        assert served_keys(client, rows) == {0, 3}


def test_a_store_of_copies_gets_the_erasures(cluster, name, tmp_path):
    table = make_model(cluster, name, rows=4)
    staging, live = tmp_path / "staging", tmp_path / "live"
    release(cluster, name, staging)
    cluster.erase(table.name, [1])
    paramo.Versions(name, staging).copy(1, live)

    def found():
        lookup = client.lookup({table.name: range(4)})
        return lookup.found[table.name].tolist()

    with serve(name, live, version=1) as (_, client):
        assert found() == [True, False, True, True]
        cluster.erase(table.name, [2], stores=live)
        wait_until(lambda: found() == [True, False, False, True])

    with serve(name, live, version=1) as (_, client):
        cluster.erase(table.name, [3])
        release(cluster, name, staging)
        paramo.Versions(name, staging).copy(2, live)
        wait_until(lambda: found() == [True, False, False, False])


def test_a_version_with_a_damaged_record_is_not_served(cluster, name, tmp_path):
    table = make_model(cluster, name, rows=4)
    release(cluster, name, tmp_path)
    cluster.erase(table.name, [1])
    release(cluster, name, tmp_path)
    (path,) = files(tmp_path / "models" / name / "erased")
    path.write_bytes(path.read_bytes()[:-1])
    with (
        serve(name, tmp_path) as (_, client),
        pytest.raises(paramo.DataLoss, match=path.name),
    ):
        client.lookup({table.name: [1]}, version=1)


def test_an_erased_value_scores_as_an_unseen_one(
    cluster, address, name, tmp_path
):
    data = {"categorical": ["user"]}
    run(write_job(tmp_path, name, data), f"--address={address}")
    release(cluster, name, tmp_path / "store")
    examples = {"user": ["3", "4", "unseen"]}
    with ScoringGroup(name, tmp_path / "store") as group:

        def scores():
            return printed(group.infer(text_request(examples)))

        gone, kept, unseen = scores()
        assert gone != unseen
        assert cluster.erase(name, [3], column="user").found == 1
        wait_until(lambda: scores() == [unseen, kept, unseen])
    file = write_csv(tmp_path / "examples.csv", examples)
    stored = predict(file, name, f"--store={tmp_path / 'store'}")
    assert stored == [unseen, kept, unseen]


def test_an_attached_version_loses_the_row(cluster, name, tmp_path):
    torch = pytest.importorskip("torch")
    paramo_torch = pytest.importorskip("paramo.torch")

    def build():
        return torch.nn.Sequential(torch.nn.Embedding(10, 2))

    model, ids = build(), torch.tensor([1, 2])
    plain = torch.optim.SGD(model.parameters(), lr=1)
    with paramo_torch.distribute(model, plain, cluster, name=name) as optimizer:
        model(ids).sum().backward()
        optimizer.step()
        optimizer.publish(tmp_path).result()
    served, options = build(), {"store": tmp_path, "unknown": "zeros"}
    with paramo_torch.attach(served, name, version=1, **options):
        assert served(ids).all()
        cluster.erase(f"{name}.rows.0", [1])
        wait_until(lambda: not served(ids)[0].any())
        assert served(ids)[1].all()


def test_a_loaded_checkpoint_leads_erasures_to_its_store(
    cluster, name, tmp_path
):
    torch = pytest.importorskip("torch")
    paramo_torch = pytest.importorskip("paramo.torch")

    @contextlib.contextmanager
    def trained(where):
        options = {"name": f"{name}-rows", "snapshots": tmp_path}
        model = torch.nn.Sequential(
            paramo_torch.Embedding(None, 2, cluster=where, **options)
        )
        plain = torch.optim.SGD(model.parameters(), lr=1)
        with paramo_torch.distribute(model, plain, where, name=name) as steps:
            model(torch.tensor([1, 2])).sum().backward()
            steps.step()
            yield model

    with trained(cluster) as model:
        state = model.state_dict()
    with (
        paramo.connect(paramo.LocalCluster(shards=1)) as other,
        trained(other) as model,
    ):
        assert other.erase(f"{name}-rows", [3]).stores == []
        model.load_state_dict(state)
        with pytest.raises(paramo.Aborted, match=str(tmp_path)):
            other.erase(f"{name}-rows", [1])


def test_a_model_from_a_snapshot_or_a_checkpoint_obeys(cluster, name, tmp_path):
    torch = pytest.importorskip("torch")
    paramo_torch = pytest.importorskip("paramo.torch")

    def build(**options):
        return torch.nn.Sequential(paramo_torch.Embedding(None, 2, **options))

    model = build(cluster=cluster, name=f"{name}-rows", snapshots=tmp_path)
    ids = torch.tensor([1, 2])
    plain = torch.optim.SGD(model.parameters(), lr=1)
    with paramo_torch.distribute(model, plain, cluster, name=name) as optimizer:
        model(ids).sum().backward()
        optimizer.step()
        state = model.state_dict()
    cluster.snapshot("s", tmp_path, models=[name])
    served = build(), build()
    sources = {"snapshot": ("s", tmp_path)}, {"checkpoint": state}
    for one, source in zip(served, sources, strict=True):
        paramo_torch.attach(one, name, unknown="zeros", **source).close()
        assert one(ids).all()
    paramo.SnapshotStore(tmp_path).delete("s")
    cluster.erase(f"{name}-rows", [1])
    wait_until(lambda: not any(one(ids)[0].any() for one in served))
    assert all(one(ids)[1].all() for one in served)
