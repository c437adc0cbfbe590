"""The position of a stream: its offsets and its changing partitions."""

import contextlib
import itertools
import sqlite3
import threading

import pytest
from support import young_cluster

import paramo

torch = pytest.importorskip("torch", reason="torch is not installed")

import position_runs  # noqa: E402
from pytorch.fixtures.count_model import WAIT  # noqa: E402
from position_runs import kill, numbers, plain_model, step  # noqa: E402

from paramo.torch import DifferenceWarning, Stream  # noqa: E402
from paramo.torch.data import listing, stream  # noqa: E402
from paramo.torch.data.ledger import Cover, Lane  # noqa: E402
from paramo.torch.data.source import Held  # noqa: E402

pytestmark, client = position_runs.MARKS, position_runs.client
young_clusters, address, cluster = young_cluster.FIXTURES


@pytest.mark.parametrize(
    ("items", "message"),
    [([7], "yielded 7"), ([(1, 4), (2, 4)], "offset 4 after 4")],
)
def test_wrong_offsets_are_named(client, items, message):
    _, optimizer = plain_model(client, f"offsets-{len(items)}")
    with optimizer, pytest.raises(paramo.InvalidArgument, match=message):
        next(optimizer.batches(Stream(["a"], lambda *_: items, 5)))


class Hours:
    """A store in which partition n has the records 2n and 2n + 1."""

    def __init__(self, hours):
        self.hours, self.before_listing = hours, lambda: None

    def partitions(self):
        self.before_listing()
        return self.hours

    def read(self, hour, offset):
        if hour not in self.hours:
            raise FileNotFoundError(hour)
        return [(2 * hour + x, x + 1) for x in range(offset, 2)]


def train_loop(model, optimizer, data, after_step=lambda: None):
    taken = []
    for ids in optimizer.batches(data):
        step(model, optimizer, ids)
        taken += ids.tolist()
        after_step()
    return sorted(taken)


@pytest.mark.parametrize("placement", ["servers", "hybrid", "replicate"])
def test_the_position_of_rotating_partitions_is_bounded(
    client, placement, monkeypatch
):
    monkeypatch.setattr(stream, "_FORGET_AFTER_PARTITIONS", 3)
    store, taken = Hours([]), []
    data = Stream(store.partitions, store.read, 2, follow=False)
    model, optimizer = plain_model(client, f"hours-{placement}", placement)
    with optimizer:
        for hour in range(12):
            store.hours = range(max(0, hour - 1), hour + 1)
            taken += train_loop(model, optimizer, data)
        assert taken == list(range(24))
        assert model(torch.arange(24)).eq(1).all()
        assert optimizer.position()["offsets"] == dict.fromkeys(range(7, 12), 2)
        lanes = optimizer._paramo_run.batches.feed.current().lanes
        assert max(lane.slot for lane in lanes) < 5

        store.hours = range(12, 20)  # one wrong listing forgets none of its own
        train_loop(model, optimizer, data)
        store.hours = range(10, 20)
        assert train_loop(model, optimizer, data) == []


@pytest.mark.parametrize("fault", ["raised OSError", "has not returned"])
def test_a_stream_outlasts_its_listing(client, fault, monkeypatch):
    store, is_back = Hours([0, 1]), threading.Event()

    def fail():
        if fault == "raised OSError":
            raise OSError
        is_back.wait(WAIT)

    data = Stream(store.partitions, store.read, 2, follow=False)
    model, optimizer = plain_model(client, f"outage{next(numbers)}")
    with optimizer:
        for ids in itertools.islice(optimizer.batches(data), 1):
            step(model, optimizer, ids)
        store.hours, store.before_listing = [1, 2], fail
        with (
            monkeypatch.context() as patch,
            pytest.warns(DifferenceWarning, match=fault) as found,
        ):
            if fault == "has not returned":
                patch.setattr(listing, "_HANG_SECONDS", 0)
            assert train_loop(model, optimizer, data) == [2, 3]
        assert len(found) == 1
        store.before_listing = lambda: None
        is_back.set()
        assert train_loop(model, optimizer, data) == [4, 5]


def test_a_listing_may_be_bound_to_its_thread(client):
    store = Hours([0, 1])
    model, optimizer = plain_model(client, "bound")
    with optimizer, contextlib.closing(sqlite3.connect(":memory:")) as database:
        store.before_listing = lambda: database.execute("select 1")
        data = Stream(store.partitions, store.read, 2, follow=False)
        assert sorted(train_loop(model, optimizer, data)) == [0, 1, 2, 3]
        store.hours = [1, 2]
        assert train_loop(model, optimizer, data) == [4, 5]


def test_only_a_removed_partition_may_fail_to_be_read(client):
    store = Hours([0])
    model, optimizer = plain_model(client, "removed")

    def read(hour, offset):
        for record in Hours([hour]).read(hour, offset):
            store.read(hour, offset)
            yield record

    with optimizer:
        data = Stream(store.partitions, read, follow=False)
        with pytest.warns(DifferenceWarning, match="0 has disappeared"):
            assert train_loop(model, optimizer, data, store.hours.clear) == [0]
        with pytest.raises(FileNotFoundError):
            train_loop(model, optimizer, Stream(lambda: [0], read))
        store.hours = [0]
        assert train_loop(model, optimizer, data) == [1]


@pytest.mark.parametrize("placement", ["servers", "hybrid", "replicate"])
def test_skipped_offsets_are_stored_without_a_step(client, placement):
    items = [(1, 1), (Stream.SKIP, 3), (2, 4), (Stream.SKIP, 6)]
    asked = []

    def read(_, offset):
        asked.append(offset)
        return [x for x in items if x[1] > offset]

    data = Stream(["a"], read, 2, follow=False)
    for epochs, wanted, end in (1, [1, 2], 6), (2, [], 9):
        model, optimizer = plain_model(client, f"gap-{placement}", placement)
        taken = []
        while optimizer.epoch < epochs:
            taken += train_loop(model, optimizer, data)
        assert taken == wanted
        assert optimizer.position()["offsets"] == {"a": end}
        kill(optimizer)
        items += [(Stream.SKIP, 8), (Stream.SKIP, 9)]
    assert asked == [0, 6]


@pytest.mark.parametrize("batch_size", [1, 5])
def test_a_repeated_batch_ends_where_its_gap_ended(batch_size):
    """The second read does not report the gap from 1 to 3."""
    lane = Lane("a", 0, 1, 0, covers=[Cover(3, "dead", 0, [0], {})])
    data = Stream(["a"], lambda *_: [(7, 1), (8, 4)], batch_size, collate=list)
    source = stream.StreamSource(data)
    found = source.read({1: Held(lane, 0, 0, 0)}, 0)
    masked = [(batch, bool(ticket.covers)) for ticket, batch in found]
    assert masked == [([7], True), ([8], False)]
