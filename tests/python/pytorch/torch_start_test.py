"""The round trips from `distribute` to the end of the first step."""

import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.waiting import wait_until

import paramo
from paramo.internal import Link
from paramo.reused_records import ReusedRecords

torch = pytest.importorskip("torch")
from placed_model import PLACEMENTS  # noqa: E402
from torch import nn  # noqa: E402

from paramo.torch.allreduce import status  # noqa: E402
from paramo.torch.run import presence  # noqa: E402
from paramo.torch.team import team_of  # noqa: E402

ROUND_TRIPS_MAX = 150
# Opening the connections to the servers, the session and the group.
UNSEEN_ROUND_TRIPS = 15
# With two replicas, besides pulls and pushes. A change of the cluster's state
# waits until the servers have it, and "" is the function that scans a table.
REQUESTS = dict.fromkeys(["create_table", "create_tables", "create_tensors"], 5)
REQUESTS |= {"join": 7, "drop_table": 5, "drop_tables": 5}
REQUESTS |= dict.fromkeys(
    ["list_tables", "show_model", "job_sessions", "delete_job", "barrier", ""],
    1,
)


class Counter:
    """Adds up the round trips that this thread waits for in the C++ client."""

    def __init__(self, client):
        self._client, self.total = client, UNSEEN_ROUND_TRIPS

    def __enter__(self):
        self._before = self._sent()
        sys.setprofile(self._note)
        return self

    def __exit__(self, *_):
        sys.setprofile(None)

    def _sent(self):
        stats = self._client.stats
        return stats["pulls"] + 2 * stats["pushes"]

    def _note(self, frame, event, function):
        if event[:2] != "c_" or type(function.__self__).__name__ != "PyCapsule":
            return
        if "/paramo/" not in frame.f_code.co_filename:
            return
        if event == "c_call":
            self._before = self._sent()
        elif event == "c_exception":
            self.total += 1
        else:
            self.total += self._sent() - self._before
            self.total += REQUESTS.get(function.__name__, 0)


class Net(nn.Module):
    def __init__(self, tables, kind):
        super().__init__()
        device = "meta" if kind == "meta" else "cpu"
        self.tables = nn.ModuleList(
            nn.Embedding(4, 2, sparse=True, device=device)
            for _ in range(tables)
        )
        self.out = nn.Linear(2, 1).requires_grad_(kind != "sparse-adam")

    def forward(self, ids):
        return self.out(sum(table(ids) for table in self.tables)).sum()


def count_start(client, wrap, tables, kind, finishes=True, **options):
    model = Net(tables, kind)
    if kind == "sparse-adam":
        plain = torch.optim.SparseAdam(model.tables.parameters())
    else:
        plain = torch.optim.SGD(model.parameters(), lr=0.1)
    with Counter(client) as counter:
        optimizer = wrap(model, plain, client, existing="resume", **options)
        model(torch.arange(4)).backward()
        optimizer.step()
    if finishes:
        optimizer.close()
    else:
        optimizer.checkpoint()
        optimizer.__exit__(ValueError, ValueError(), None)
    return counter.total


@pytest.fixture
def client(address):
    with paramo.connect(address) as client:
        yield client


@pytest.fixture(autouse=True)
def no_timers(monkeypatch):
    monkeypatch.setattr(presence, "BEAT_SECONDS", 3600)
    monkeypatch.setattr(presence, "SILENCE_SECONDS", 3600)
    monkeypatch.setattr(status, "_POLL_SECONDS", 3600)


@pytest.mark.parametrize(
    ("placement", "kind", "labels"),
    [
        ("servers", "sparse-adam", [None] * 2),
        ("servers", "meta", "aab"),
        ("job", "meta", [None] * 2),
        ("job", "weights", "aab"),
        ("hybrid", "weights", [None] * 2),
        ("hybrid", "meta", "aab"),
    ],
)
def test_a_start_does_not_grow_with_the_tables(
    client, name, placement, kind, labels
):
    """Starts a new model, restarts its run, and begins the next run."""
    few, many = (
        [
            count_start(
                client,
                PLACEMENTS[placement],
                tables,
                kind,
                finishes=number > 0,
                name=f"{name}-{tables}",
                run=label,
            )
            for number, label in enumerate(labels)
        ]
        for tables in (3, 30)
    )
    assert few == many
    assert max(many) <= ROUND_TRIPS_MAX


def test_the_workers_of_a_job_meet_once_for_all_tables(address, name):
    def work(tables):
        with paramo.connect(address) as client:
            options = {"name": f"{name}-{tables}", "workers": 2}
            model = Net(tables, "weights")
            plain = torch.optim.SGD(model.parameters(), lr=0.1)
            with PLACEMENTS["job"](model, plain, client, **options):
                rows = [x(torch.arange(4)).tolist() for x in model.tables]
                return client._barriers, rows

    with ThreadPoolExecutor(2) as pool:
        few, many = (list(pool.map(work, [n, n])) for n in (6, 12))
    assert few[0] == few[1] and many[0] == many[1]
    assert few[0][0] == many[0][0]


def test_a_worker_meets_one_of_release_0_4_0_for_each_table(address, name):
    def work(is_released):
        with (
            paramo.connect(address) as client,
            client.job(name, workers=2, timeout=60) as job,
        ):
            if is_released:
                for barrier in ("torch-before", "torch-after") * 7:
                    job.barrier(barrier)
            else:
                team_of(client).once_for_tables(lambda: None, 7)
            return client._barriers

    with ThreadPoolExecutor(2) as pool:
        assert list(pool.map(work, [False, True])) == [14, 14]


def test_reused_records_hide_no_commit_barrier_or_drop(client, name):
    other = paramo.Records(client, name)
    records = ReusedRecords(client, name, ["a", "b"])

    def read():
        return {k: x.value for k, x in records.get(["a", "b"]).items()}

    first = other.commit({"a": b"1"})
    with records.reusing():
        assert read() == {"a": b"1"}
        other.commit({"a": b"2"})
        assert read() == {"a": b"1"}
        with ThreadPoolExecutor(1) as pool:
            assert pool.submit(read).result() == {"a": b"2"}
        assert records.commit({"a": b"lost"}, {"a": first}) is None
        assert read() == {"a": b"2"}

        other.commit({"a": b"3"})
        assert records.commit({"b": b"4"}, {"b": 0})
        assert read() == {"a": b"3", "b": b"4"}

        other.commit({"a": None})
        Link(client).note_barrier()
        assert read() == {"b": b"4"}

        client.drop(name)
        wait_until(lambda: records.identity() is None)
        assert read() == {}
