"""Announced keys: servers load evicted rows early, and no result changes."""

import signal

import numpy as np
import pytest
from support import worker_runs
from support.background import Background
from support.processes import freeze
from support.storage_cluster import StorageCluster
from support.waiting import wait_until

import paramo
from paramo import _core

torch = pytest.importorskip("torch", reason="torch is not installed")

from support.lookup_models import Tables, batches, train, weights_of  # noqa: E402

import paramo.torch as remote  # noqa: E402

ROW_BYTES = 48  # of 4 floats with SGD


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    root = tmp_path_factory.mktemp("hints")
    with StorageCluster(root, servers=2, shards=2) as servers:
        servers.start()
        yield servers


@pytest.fixture
def client(servers):
    with paramo.connect(servers.address) as client:
        yield client
        for table in client.tables():
            client.drop(table["name"])


def counts(servers, name):
    metric = f"paramo_{name}_total"
    return np.array([servers.metric(x, metric) for x in servers.servers])


def limit(servers, table, budget):
    servers.cli("table", "alter", table, f"--memory-budget={budget}")


def evicted_table(servers, client, name):
    """Has 8,000 rows of -1 on disk, and room for 800."""
    before = counts(servers, "rows_evicted")
    table = client.table(name, dim=4, rule=paramo.SGD(lr=1), memory_budget=2)
    table.push(np.arange(8000), np.ones((8000, 4), np.float32))
    Background(servers).finish("eviction")
    assert all(counts(servers, "rows_evicted") >= before + 8000)
    limit(servers, name, 800 * ROW_BYTES)
    Background(servers).wait_for_backups()
    return table


def test_an_announced_row_is_read_once_on_each_replica(servers, client, name):
    table, keys = evicted_table(servers, client, name), np.arange(150)
    before = counts(servers, "rows_fetched")
    client.announce({table: [*keys, *keys, 2**60]})
    wait_until(lambda: all(counts(servers, "rows_fetched") == before + 150))
    # With eviction, a backup could lose a row before it applies the push.
    background = Background(servers)
    with background.paused("eviction"):
        for others in np.arange(1000, 8000).reshape(-1, 200):
            table.push(others, np.ones((200, 4), np.float32))
        background.wait_for_backups()
    background.finish("eviction")
    for server in servers.servers:
        assert servers.metric(server, "paramo_resident_rows") < 1000
    assert (table.pull(keys) == -1).all()
    table.push(keys, np.ones((150, 4), np.float32))
    background.wait_for_backups()
    assert all(counts(servers, "rows_fetched") == before + 150 + 7000)
    assert (table.pull(keys) == -2).all()
    assert sum(len(batch.keys) for batch in table.scan()) == 8000


class Ring:
    """A loader that fills `size` buffers in turn."""

    def __init__(self, data, size):
        self.data, self.read = data, 0
        self.buffers = [x.clone() for x in data[:size]]

    def __iter__(self):
        for batch in self.data:
            self.read += 1
            yield self.buffers[self.read % len(self.buffers)].copy_(batch)


@pytest.fixture(scope="module")
def unevicted():
    """The result without eviction, for each placement of the dense layers."""
    return {}


@pytest.mark.parametrize(
    ("dense", "buffers", "wrap", "ahead"),
    [
        ("servers", 16, None, 3),
        ("allreduce", 16, None, 3),
        ("servers", 3, None, 1),
        ("servers", 16, iter, 1),
    ],
)
def test_prefetch_reads_further_ahead_and_gives_the_same_bits(
    servers, client, unevicted, name, dense, buffers, wrap, ahead
):
    def run(name, evicts):
        model, loader, leads = Tables(), Ring(batches(16), buffers), []
        sgd = torch.optim.SGD(model.parameters(), 0.1)
        with remote.distribute(
            model, sgd, client, name=name, dense=dense
        ) as optimizer:
            train(model, optimizer, batches(2, seed=2))
            if evicts:
                table = model.sets[0][0]._rows.source()
                limit(servers, table.name, 100 * ROW_BYTES)
                Background(servers).finish("eviction")  # on both replicas
                wait_until(
                    lambda: (
                        client.announce({table: np.arange(8)})
                        or _core.announcing_helps(client._core)
                    )
                )
            before = counts(servers, "announced_keys")
            losses = train(
                model,
                optimizer,
                optimizer.prefetch(wrap(loader) if wrap else loader),
                before_step=lambda step: leads.append(loader.read - step),
            )
            assert max(leads) == (ahead if evicts else 1)
            if evicts:  # no step waits for its announcement
                wait_until(
                    lambda: all(counts(servers, "announced_keys") > before)
                )
            else:
                assert all(counts(servers, "announced_keys") == before)
            return losses, weights_of(model)

    if dense not in unevicted:
        unevicted[dense] = run(f"{name}-all", evicts=False)
    expected = unevicted[dense]
    torch.testing.assert_close(run(name, evicts=True), expected, rtol=0, atol=0)


def test_the_worker_announces_its_keys(servers, client, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    users = np.random.default_rng(1).integers(2000, size=5000)
    rows = "".join(f"{user % 2},u{user}\n" for user in users)
    (tmp_path / "d.csv").write_text(f"y,user\n{rows}")

    def run(job, prefix):
        worker_runs.write_job(
            {"format": "csv", "file": "d.csv"},
            job=job,
            tables={"prefix": prefix},
        )
        address = f"--address={servers.address}"
        worker_runs.run(worker_runs.JOB, address, "--save-weights=m.npz")
        return worker_runs.predict("d.csv")

    run("all-1", "all"), run("some-1", "some")
    evicted = counts(servers, "rows_evicted")
    limit(servers, "some.weight", 1000 * ROW_BYTES)
    Background(servers).finish("eviction")
    assert all(counts(servers, "rows_evicted") > evicted)
    before = counts(servers, "announced_keys")
    np.testing.assert_array_equal(run("some-2", "some"), run("all-2", "all"))
    assert all(counts(servers, "announced_keys") > before)


# Last, because the cluster may drop the stopped server.
def test_announcing_and_closing_do_not_wait_for_a_server(servers, client, name):
    table = evicted_table(servers, client, name)
    with paramo.connect(servers.address) as other:
        same = other.table(name)
        freeze(servers.processes["server-2"].pid)
        for _ in range(100):
            other.announce({same: np.arange(8000)})
    servers.processes["server-2"].send_signal(signal.SIGCONT)
    assert (table.pull(np.arange(8000)) == -1).all()
    with pytest.raises(paramo.InvalidArgument, match="keep"):
        client.announce({table: [1]}, keep=0)
