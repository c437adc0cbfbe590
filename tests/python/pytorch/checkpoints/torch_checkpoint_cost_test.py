"""A checkpoint receives each row once for the model, and once for moments."""

import copy

import pytest

import paramo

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
            assert count_tables(cluster, load)[1] == 3
            close(table.state_dict()["weight"], rows["weight"])
            close(run.state_dict()["state"], moments["state"])
