"""The round trips from `distribute` to the end of the first step."""

import collections
import gc
import json
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.jobs import run_workers
from support.waiting import wait_until

import paramo
from paramo.internal import Link
from paramo.reused_records import ReusedRecords

torch = pytest.importorskip("torch")
from pytorch.fixtures.placed_model import PLACEMENTS  # noqa: E402
from torch import nn  # noqa: E402

from paramo.torch.allreduce import status  # noqa: E402
from paramo.torch.model import runs  # noqa: E402
from paramo.torch.model.store import ModelStore  # noqa: E402
from paramo.torch.run import heartbeat  # noqa: E402
from paramo.torch.run.facts import Early, Facts, Kind  # noqa: E402
from paramo.torch.run.label import FIRST, Label  # noqa: E402
from paramo.torch.run.recorder import RunRecorder  # noqa: E402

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
MEETINGS = "barrier", "run"  # of a job, and any collective of a group


@pytest.fixture(autouse=True)
def without_garbage_collection():
    """In Python 3.11.2, a collection can crash while another thread runs under
    `sys.setprofile` (CPython issue 101975)."""
    gc.disable()
    yield
    gc.enable()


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

    def _call(self, _name):
        self._before = self._sent()

    def _note(self, frame, event, function):
        if event == "call" or event == "return":
            return
        if type(function.__self__).__name__ != "PyCapsule":
            return
        if (function.__module__ or "").startswith("torch"):
            return
        if "/paramo/" not in frame.f_code.co_filename:
            return
        if event == "c_call":
            self._call(function.__name__)
        elif event == "c_exception":
            self.total += 1
        else:
            self.total += self._sent() - self._before
            self.total += REQUESTS.get(function.__name__, 0)


class Crew:
    """Counts the longest chain of round trips through several workers."""

    def __init__(self, size):
        self.counters, self.own = [], threading.local()
        self._barrier = threading.Barrier(size, self._align, timeout=60)

    def counter(self, client):
        self.own.counter = CrewCounter(client, self)
        self.counters.append(self.own.counter)
        return self.own.counter

    def meet(self):
        self._barrier.wait()

    def in_turn(self, is_first, task):
        """Decides a race. The loser also pays for the winner's requests."""
        for turn in (True, False):
            self.meet()
            if turn == is_first:
                task()
        self.meet()

    def _align(self):
        latest = max(x.total for x in self.counters)
        for counter in self.counters:
            counter.total = latest


class CrewCounter(Counter):
    def __init__(self, client, crew):
        super().__init__(client)
        self._crew = crew

    def _call(self, name):
        super()._call(name)
        if name in MEETINGS:
            self._crew.meet()
            self.total += name not in REQUESTS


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


def count_start(
    client, wrap, tables, kind, finishes=True, count=Counter, **options
):
    model = Net(tables, kind)
    if kind == "sparse-adam":
        plain = torch.optim.SparseAdam(model.tables.parameters())
    else:
        plain = torch.optim.SGD(model.parameters(), lr=0.1)
    if kind == "meta":
        options["table_options"] = {"init": paramo.Normal(1)}
    with count(client) as counter:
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
    monkeypatch.setattr(heartbeat, "BEAT_SECONDS", 3600)
    monkeypatch.setattr(heartbeat, "SILENCE_SECONDS", 3600)
    monkeypatch.setattr(status, "_POLL_SECONDS", 3600)


@pytest.mark.parametrize(
    ("placement", "kind", "labels"),
    [
        ("servers", "sparse-adam", [None] * 2),
        ("servers", "meta", "aab"),
        pytest.param("job", "meta", [None] * 2, marks=pytest.mark.soak),
        ("job", "weights", "aab"),
        pytest.param("hybrid", "weights", [None] * 2, marks=pytest.mark.soak),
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
        for tables in (3, 12)
    )
    assert few == many
    assert max(many) <= ROUND_TRIPS_MAX


@pytest.mark.parametrize("placement", ["job", "hybrid"])
def test_two_workers_start_labelled_runs(address, name, placement, monkeypatch):
    admit, before_step = RunRecorder.admit, RunRecorder.before_step

    def admit_in_turn(recorder):
        crew.in_turn(crew.own.number == 0, lambda: admit(recorder))

    def step_in_turn(recorder, team):
        crew.in_turn(team().rank == 0, lambda: before_step(recorder, team))

    def work(client, number):
        crew.own.number = number
        options = {"name": name, "run": label, "workers": 2}
        given = PLACEMENTS[placement], 8, "weights", index > 0, crew.counter
        return count_start(client, *given, **options)

    monkeypatch.setattr(RunRecorder, "admit", admit_in_turn)
    monkeypatch.setattr(RunRecorder, "before_step", step_in_turn)
    totals = []
    for index, label in enumerate("aab"):  # noqa: B007
        crew = Crew(2)
        totals += run_workers(address, 2, work)
    assert max(totals) <= ROUND_TRIPS_MAX


def test_a_worker_marks_the_run_if_its_leader_does_not(client, name):
    store = ModelStore(client, name)
    facts = Facts(name, "a", None, Kind.SERVERS, 0, 0, Early())
    label = Label(facts, store, FIRST, heartbeat.RunHeartbeat(store, "a"))
    label.begin(0)
    label.note_step(is_leader=False)
    assert runs.read(store)[0]["optimizers"] == [FIRST]


def test_combined_writes_are_one_commit_or_none(client, name):
    def write():
        store.write({"a": b"1"}, run={"step": 1, "clock": 1})
        store.edit("b", lambda old: old + b"3")
        store.write(run={"step": 2})

    store, other = ModelStore(client, name), ModelStore(client, name)
    other.write({"b": b"1"})
    with pytest.raises(ZeroDivisionError), store.combining():
        write()
        raise ZeroDivisionError
    assert other.names("") == ["b"]

    with store.records.reusing(), store.combining():
        assert store.run() == {}
        write()
        other.write({"b": b"2"}, run={"label": "x"})
    found = other.records.get(["a", "b", "run"])
    assert len({x.version for x in found.values()}) == 1
    assert (found["a"].value, found["b"].value) == (b"1", b"23")
    assert json.loads(found["run"].value) == dict(label="x", step=2, clock=1)


@pytest.fixture
def barriers(monkeypatch):
    """Counts those of each thread."""
    counts, barrier = collections.Counter(), paramo.Job.barrier

    def count(job, name):
        counts[threading.get_ident()] += 1
        barrier(job, name)

    monkeypatch.setattr(paramo.Job, "barrier", count)
    return lambda: counts.pop(threading.get_ident())


def test_the_workers_of_a_job_meet_once_for_all_tables(address, name, barriers):
    def work(tables):
        with paramo.connect(address) as client:
            options = {"name": f"{name}-{tables}", "workers": 2}
            model = Net(tables, "weights")
            plain = torch.optim.SGD(model.parameters(), lr=0.1)
            with PLACEMENTS["job"](model, plain, client, **options):
                rows = [x(torch.arange(4)).tolist() for x in model.tables]
                return barriers(), rows

    with ThreadPoolExecutor(2) as pool:
        few, many = (list(pool.map(work, [n, n])) for n in (2, 9))
    assert few[0] == few[1] and many[0] == many[1]
    assert few[0][0] == many[0][0]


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
