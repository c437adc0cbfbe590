"""Counts the bytes and the requests of saving and loading a checkpoint."""

import collections
import copy

import pytest

import paramo
from paramo.internal import Link

torch = pytest.importorskip("torch", reason="torch is not installed")
remote = pytest.importorskip("paramo.torch")
nn, close = torch.nn, torch.testing.assert_close

ROWS, DIM = 8000, 128
TABLE_BYTES = ROWS * DIM * 4


def train(model, optimizer, ids):
    optimizer.zero_grad()
    model(ids).square().sum().backward()
    optimizer.step()


def count_tables(cluster, call):
    """Returns the bytes that are received and sent, in sizes of the table."""
    before = cluster.stats
    call()
    names = "bytes_received", "bytes_sent"
    return [round((cluster.stats[x] - before[x]) / TABLE_BYTES) for x in names]


@pytest.mark.parametrize("stored", [ROWS, ROWS - 100])
def test_a_checkpoint_reads_the_rows_once_per_state(address, name, stored):
    with paramo.connect(address) as cluster:
        table = remote.Embedding(
            ROWS, DIM, cluster=cluster, name=name, init=paramo.Normal(1)
        )
        ids = torch.arange(ROWS - stored, ROWS)
        twin = nn.Embedding(ROWS, DIM)
        twin.weight.data.copy_(table(torch.arange(ROWS)).detach())
        plain, own = (
            torch.optim.Adagrad(x.parameters(), initial_accumulator_value=0.5)
            for x in (table, twin)
        )
        with remote.distribute(table, plain, cluster, name=f"{name}-m") as run:
            train(table, run, ids)
            train(twin, own, ids)
            # The servers send the moments only along with the values.
            assert count_tables(cluster, table.state_dict) == [1, 0]
            assert count_tables(cluster, run.state_dict) == [2, 0]
            rows, moments = copy.deepcopy(
                [table.state_dict(), run.state_dict()]
            )
            close(rows["weight"], twin.weight.detach())
            close(moments["state"][0]["sum"], own.state[twin.weight]["sum"])

            def load():
                table.load_state_dict(rows)
                run.load_state_dict(moments)

            load()  # stores the missing rows
            assert count_tables(cluster, load) == [3, 0]
            train(table, run, ids)
            # Both states are compared. The moments are written with values,
            # which are read for that.
            assert count_tables(cluster, load) == [4, 3]
            close(table.state_dict()["weight"], rows["weight"])
            close(run.state_dict()["state"], moments["state"])


def start(model, cluster, name):
    plain = torch.optim.Adagrad(model.parameters())
    tables = [key for key, _ in model.named_children()]
    return remote.distribute(model, plain, cluster, name=name, tables=tables)


class Tables(nn.ModuleList):
    def forward(self, ids):
        return sum(table(ids) for table in self)


def test_a_first_upload_omits_moments_that_are_zero(address, name):
    model = Tables([nn.Embedding(ROWS, DIM)])
    with paramo.connect(address) as cluster, start(model, cluster, name) as run:
        assert round(cluster.stats["bytes_sent"] / TABLE_BYTES) == 1
        assert not run.state_dict()["state"][0]["sum"].any()


@pytest.fixture
def count_requests(monkeypatch):
    """Returns a function that counts the requests that a call makes for the
    rows and the marks of tables."""
    counts = collections.Counter()

    def watch(owner, method, kind):
        def counting(self, *arguments, **options):
            counts[kind] += owner is Link or ".rows." in self.name
            return real(self, *arguments, **options)

        real = getattr(owner, method)
        monkeypatch.setattr(owner, method, counting)

    def count_requests(call, *arguments):
        counts.clear()
        call(*arguments)
        return +counts

    for kind, methods in (
        ("listings", ["scan", "_scan_keys"]),
        ("reads", ["pull", "_read"]),
        ("writes", ["assign", "delete"]),
    ):
        for method in methods:
            watch(paramo.Table, method, kind)
    watch(Link, "drop_tables", "drops")
    return count_requests


def test_a_small_table_takes_few_requests(address, name, count_requests):
    n = 3
    model = Tables(nn.Embedding(50, 2) for _ in range(n))
    with paramo.connect(address) as cluster, start(model, cluster, name) as run:
        train(model, run, torch.arange(9))
        states = copy.deepcopy([model.state_dict(), run.state_dict()])
        once = {"listings": n, "reads": n}
        for owner, state in zip((model, run), states, strict=True):
            assert count_requests(owner.state_dict) == once
            assert count_requests(owner.load_state_dict, state) == once
        train(model, run, torch.arange(9))
        written = {"writes": n, "drops": 1}
        found = count_requests(model.load_state_dict, states[0])
        assert found == once | written
        found = count_requests(run.load_state_dict, states[1])
        assert found == {"listings": 2 * n, "reads": 2 * n} | written


def test_moments_by_key_are_recognized_in_any_order(address, name):
    keys = torch.tensor([5, -3, 2**40, 0, -(2**62), 77])
    with paramo.connect(address) as cluster:
        table = remote.Embedding(None, DIM, cluster=cluster, name=name)
        plain = torch.optim.Adagrad(table.parameters())
        with remote.distribute(table, plain, cluster, name=f"{name}-m") as run:
            run.zero_grad()
            (table(keys) * torch.arange(1, 7)[:, None]).sum().backward()
            run.step()
            assert table.state_dict()["keys"].equal(keys.sort().values)
            state = run.state_dict()
            moments = state["state"][0]
            state["state"][0] = {k: x.flip(0) for k, x in moments.items()}
            run.load_state_dict(state)
            found = cluster.table(name).read(keys.numpy().view("uint64"))
            assert found.state["count"].tolist() == [1] * 6  # no write
