"""Tables are created, listed and dropped in a fixed number of requests."""

import contextlib

import grpc
import numpy as np
import pytest
import torch
from support.storage_cluster import FAILOVER, StorageCluster
from support.tls import TlsCluster, call

import paramo
import paramo.torch

SHARDS = 64
KEYS_AHEAD_MAX = 1 << 18  # KeyLister::kKeysAheadMax
ADS = "trainer:ctr:ads."


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    root = tmp_path_factory.mktemp("batch")
    with TlsCluster(root, servers=2, shards=4) as nodes:
        nodes.start()
        yield nodes


@pytest.fixture
def many_shards(tmp_path):
    with TlsCluster(tmp_path, servers=2, shards=SHARDS) as nodes:
        nodes.start()
        yield nodes


@pytest.fixture(scope="module")
def admin(nodes):
    with nodes.connect("admin") as admin:
        yield admin


def total(nodes, processes, metric, label=""):
    found = 0
    for process in processes:
        with nodes.channel("admin", process) as connection:
            found += sum(
                x.value
                for x in call(connection, "Admin/Stats").metrics
                if x.name == metric and label in x.labels
            )
    return found


def listings(nodes):
    return total(nodes, nodes.servers, "paramo_key_listings_total")


def successes(nodes, method):
    label = f'method="{method}",code="OK"'
    return total(
        nodes, ["coordinator"], "paramo_coordinator_calls_total", label
    )


def names(cluster, prefix):
    return {x["name"] for x in cluster.tables() if x["name"].startswith(prefix)}


def fill(cluster, name, count):
    table = cluster.table(name, dim=1)
    keys = np.arange(count, dtype=np.uint64)
    table.assign(keys, keys.astype(np.float32)[:, None])
    return table


def scanned(batches):
    return np.concatenate([batch.keys for batch in batches])


def assert_complete_and_ordered(keys, count, shards):
    np.testing.assert_array_equal(np.sort(keys), np.arange(count))
    assert (keys[1:] < keys[:-1]).sum() == shards - 1


def make_model(count):
    return torch.nn.ModuleList(
        [torch.nn.Embedding(10, 2) for _ in range(count)]
        + [torch.nn.Linear(2, 2) for _ in range(count)]
    )


@contextlib.contextmanager
def trained(cluster, name, model, **options):
    plain = torch.optim.Adagrad(model.parameters(), 0.1)
    with paramo.torch.distribute(
        model, plain, cluster, name=name, **options
    ) as optimizer:
        half = len(model) // 2
        sum(
            model[half + i](model[i](torch.arange(4))).sum()
            for i in range(half)
        ).backward()
        optimizer.step()
        yield optimizer


def test_tables_are_listed_in_few_requests_per_server(many_shards):
    nodes = many_shards
    with nodes.connect("admin") as admin:
        small = fill(admin, "small", 5000)
        before = listings(nodes)
        keys = scanned(small.scan(batch_rows=100))
        assert listings(nodes) - before == len(nodes.servers)
        assert_complete_and_ordered(keys, 5000, SHARDS)

        # A large table is listed as it is read.
        count = 3 * KEYS_AHEAD_MAX
        batches = fill(admin, "large", count).scan(batch_rows=4096)
        before = listings(nodes)
        first = next(batches)
        assert listings(nodes) - before == len(nodes.servers)
        keys = scanned([first, *batches])
        assert 3 * len(nodes.servers) <= listings(nodes) - before < SHARDS / 2
        assert_complete_and_ordered(keys, count, SHARDS)


def test_a_scan_lists_the_shards_of_a_dead_server_elsewhere(tmp_path):
    with StorageCluster(
        tmp_path, servers=2, shards=8, failure_timeout=FAILOVER
    ) as nodes:
        nodes.start()
        with paramo.connect(nodes.address) as cluster:
            count = 2 * KEYS_AHEAD_MAX
            batches = fill(cluster, "rows", count).scan(batch_rows=4096)
            first = next(batches)
            nodes.kill("server-2")
            assert_complete_and_ordered(scanned([first, *batches]), count, 8)


def test_requests_for_a_model_do_not_grow_with_its_tables(nodes, admin, name):
    def costs(count):
        def counts():
            calls = [successes(nodes, x) for x in ("CreateTable", "DropTable")]
            return np.array([*calls, listings(nodes)])

        label, marks = f"{name}-{count}", [counts()]
        for existing in (None, "reset"):
            with trained(admin, label, make_model(count), existing=existing):
                marks.append(counts())
        assert len(names(admin, f"{label}.rows.")) == count
        admin.models.delete(label)
        assert not names(admin, label)
        return np.diff([*marks, counts()], axis=0).tolist()

    assert costs(6) == costs(2)


def test_state_changes_of_an_operation_do_not_grow_with_the_tables(
    nodes, admin, name, tmp_path
):
    def calls():
        with nodes.channel("admin") as connection:
            metrics = call(connection, "Admin/Stats").metrics
        methods = "CreateTable", "AlterTable", "DropTable", "PublishRestore"
        return {
            x: sum(y.value for y in metrics if f'"{x}",code="OK"' in y.labels)
            for x in methods
        }

    def changes(operation, *arguments):
        before = calls()
        operation(*arguments)
        return {x: count - before[x] for x, count in calls().items()}

    def costs(count):
        label, models = f"{name}-{count}", admin.models
        with trained(admin, label, make_model(count)):
            pass
        return {
            "publish": changes(models.publish, label, tmp_path),
            "copy": changes(models.copy, label, f"{label}-copy"),
            "restore": changes(models.resume, label, 1),
            "delete": changes(models.delete, label),
        }

    few = costs(1)
    assert few["copy"]["CreateTable"] == few["restore"]["CreateTable"] == 1
    assert costs(3) == few


def test_dense_tensors_are_read_in_one_pull(admin, name):
    model = torch.nn.Sequential(*(torch.nn.Linear(2, 2) for _ in range(20)))
    plain = torch.optim.Adagrad(model.parameters(), 0.1)
    before = admin.stats["calls"]
    with paramo.torch.DistributedOptimizer(plain, admin, name=name) as wrapped:
        assert admin.stats["calls"] - before < 10
        model(torch.ones(1, 2)).sum().backward()
        expected = [p.grad**2 for p in model.parameters()]
        wrapped.step()
        before = admin.stats["pulls"]
        state = wrapped.state_dict()["state"]
        assert admin.stats["pulls"] - before == 1
    torch.testing.assert_close([x["sum"] for x in state.values()], expected)


def test_a_new_table_is_scanned_if_a_peer_may_have_trained_it(
    nodes, admin, name, monkeypatch
):
    def scans(label):
        before = listings(nodes)
        with trained(admin, label, make_model(3), workers=1):
            return (listings(nodes) - before) / len(nodes.servers)

    alone = scans(f"{name}-alone")
    monkeypatch.setenv("WORLD_SIZE", "2")
    assert scans(f"{name}-peer") == alone + 3


def test_a_refused_tensor_is_named_and_none_is_created(admin, name):
    admin.dense(name, {"b": np.zeros(2)})
    with pytest.raises(paramo.SchemaMismatch) as raised:
        admin.dense(name, {key: np.zeros(3) for key in "abc"})
    assert raised.value.table == f"{name}.b"
    assert names(admin, f"{name}.") == {f"{name}.b"}


def test_a_refused_embedding_is_named_and_no_other_is_created(admin, name):
    modules = [
        paramo.torch.Embedding(None, 2, name=f"{name}.{x}", cluster=admin, **y)
        for x, y in (("good", {}), ("bad", {"clip_norm": -1.0}))
    ]
    plain = torch.optim.SGD([x.weight for x in modules], 0.1)
    with pytest.raises(paramo.InvalidArgument) as raised:
        paramo.torch.DistributedOptimizer(plain, admin, name=f"{name}-run")
    assert raised.value.table == f"{name}.bad"
    assert not names(admin, f"{name}.")


def test_the_prefix_applies_to_every_table_of_a_batch(nodes, admin):
    own, other = admin.table("ads.old", 1), admin.table("feed.old", 1)
    with nodes.connect(ADS) as trainer:
        with pytest.raises(paramo.PermissionDenied) as raised:
            trainer._tables([("ads.new", 1, {}), ("feed.new", 1, {})])
        assert raised.value.table == "feed.new"
    with nodes.channel(ADS) as connection:
        with pytest.raises(grpc.RpcError, match="not `feed.old`"):
            call(
                connection,
                "Coordinator/DropTable",
                name=own.name,
                further_tables=[
                    {"name": other.name, "id": other._core.info["id"]}
                ],
            )
        call(
            connection,
            "Coordinator/DropTable",
            name=own.name,
            further_tables=[{"name": "ads.x", "id": other._core.info["id"]}],
        )
    assert names(admin, "ads.") | names(admin, "feed.") == {"feed.old"}


def test_a_search_ends_before_a_shard_that_is_not_served(nodes, admin, name):
    table = admin.table(name, dim=1)
    keys = admin._core.key_per_shard(table._core)
    table.assign(keys, np.ones((len(keys), 1), np.float32))
    request = {"table": table._core.info["id"], "queries": [1], "k": 9}
    with nodes.channel("admin", "server-1") as connection:

        def search(shard, *further):
            return call(
                connection,
                "Search/TopK",
                shard=shard,
                further_shards=further,
                **request,
            )

        own = []
        for shard in range(len(keys)):
            with contextlib.suppress(grpc.RpcError):
                assert list(search(shard).keys) == [keys[shard]]
                own.append(shard)
        other = min(set(range(len(keys))) - set(own))
        for bad in other, 2**32 - 1:
            reply = search(own[0], bad, own[1])
            assert reply.further_reached == 0
            assert list(reply.keys) == [keys[own[0]]]


def test_the_audit_log_has_every_table_of_a_batch(nodes, admin, name):
    admin.dense(name, {str(i): np.zeros(1) for i in range(40)})
    admin._core.drop_tables(list(names(admin, f"{name}.")))
    lines = nodes.output("coordinator").splitlines()
    for method in ("CreateTable", "DropTable"):
        own = [x for x in lines if f"method={method} result=OK" in x]
        assert all(any(f'"{name}.{i}"' in x for x in own) for i in range(40))
