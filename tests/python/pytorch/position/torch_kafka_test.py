"""Runs the manual's recipe for Kafka against librdkafka's mock cluster."""

import contextlib
import itertools
import os
import re
from pathlib import Path

import pytest
from support import young_cluster
from support.waiting import wait_until

torch = pytest.importorskip("torch", reason="torch is not installed")
kafka = pytest.importorskip("confluent_kafka")

import position_runs  # noqa: E402
from mock_kafka import TOPIC, MockKafka  # noqa: E402
from position_runs import plain_model, step, take  # noqa: E402

pytestmark, client = position_runs.MARKS, position_runs.client
young_clusters, address, cluster = young_cluster.FIXTURES
PAGE = Path(os.environ["PARAMO_SOURCE"]) / "docs/train/data_position.md"
CODE = re.search(r"### Kafka\n.*?```python\n(.*?)```", PAGE.read_text(), re.S)
exec(CODE[1], RECIPE := {})


@pytest.fixture
def start(monkeypatch):
    """Starts a cluster, and closes the recipe's consumers before it."""
    with contextlib.ExitStack() as stack:

        def closing(make):
            return lambda *x: stack.enter_context(contextlib.closing(make(*x)))

        monkeypatch.setitem(RECIPE, "Consumer", closing(kafka.Consumer))
        yield closing(MockKafka)


def open_stream(broker, batch_size, **options):
    return RECIPE["kafka_stream"](broker.servers, TOPIC, batch_size, **options)


def train(model, optimizer, batches, count):
    taken = []
    while len(taken) < count:
        step(model, optimizer, ids := next(batches))
        taken += ids.tolist()
    return taken


def count_files():
    return len(os.listdir("/proc/self/fd"))


def test_hundreds_of_partitions_need_few_files(client, start):
    broker = start(300, 6)
    broker.produce(range(600))
    model, optimizer = plain_model(client, "kafka-wide")
    before = count_files()
    stream = open_stream(broker, 8)
    with optimizer, contextlib.closing(optimizer.batches(stream)) as batches:
        taken = train(model, optimizer, batches, 600)
        assert count_files() - before < 100
        assert sorted(taken) == list(range(600))


def test_a_new_loop_repeats_what_was_only_read_ahead(client, start):
    broker = start(3)
    broker.produce(range(48))
    stream = open_stream(broker, 2)
    model, optimizer = plain_model(client, "kafka-loops")
    taken = []
    with optimizer, contextlib.ExitStack() as loops:
        for total in 12, 24, 36, 48:  # the earlier loops are still open
            batches = optimizer.batches(optimizer.prefetch(stream))
            loops.callback(batches.close)
            taken += train(model, optimizer, batches, total - len(taken))
        assert sorted(taken) == list(range(48))


def test_a_reopened_partition_skips_nothing(start):
    broker = start(1)
    broker.produce(range(5))
    stream = open_stream(broker, 1)
    for offset in 3, 0, 4, 1:
        with contextlib.closing(stream.read(0, offset)) as reader:
            found = itertools.islice(filter(None, reader), 5 - offset)
            assert list(found) == [(n, n + 1) for n in range(offset, 5)]


def test_a_rewind_of_the_consumer_repeats_nothing(start):
    """librdkafka rewinds a partition if the retry of a lookup of its oldest
    offset comes after the partition was assigned again."""
    broker = start(1)
    broker.produce(range(5))
    with contextlib.closing(open_stream(broker, 1).read(0, 3)) as reader:
        found = filter(None, reader)
        assert [next(found), next(found)] == [(3, 4), (4, 5)]
        consumer = reader.gi_frame.f_locals["consumer"]
        consumer.seek(kafka.TopicPartition(TOPIC, 0, 0))
        broker.produce([5])
        assert next(found) == (5, 6)


def test_a_backlog_beyond_the_buffers_is_read_in_order(start):
    broker = start(2)
    broker.produce(range(2000), padding=100_000)
    stream = open_stream(broker, 1)
    readers = [stream.read(x, 0) for x in stream.partitions()]
    found = [[], []]

    def drain(partition):
        found[partition] += itertools.takewhile(bool, readers[partition])
        return len(found[partition]) == 1000

    # While the second partition is not read, its records fill the buffer.
    found[1] += filter(None, [next(readers[1])])
    wait_until(
        lambda: (
            drain(0) or readers[0].gi_frame.f_locals["queued_bytes"] >= 2**26
        )
    )
    assert readers[0].gi_frame.f_locals["queued_bytes"] < 2**26 + 200_000
    wait_until(lambda: all([drain(0), drain(1)]))
    for x, reader in enumerate(readers):
        assert found[x] == [(2 * n + x, n + 1) for n in range(1000)]
        reader.close()


@pytest.mark.parametrize("placement", ["servers", "hybrid", "replicate"])
def test_a_transactions_marker_may_expire(client, start, placement):
    broker = start(1)
    broker.produce(range(10), in_transaction=True)
    name, end = f"kafka-marker-{placement}", 11
    stream = open_stream(broker, 10)
    read = stream.read
    model, optimizer = plain_model(client, name, placement)

    def read_until_stored(partition, offset):
        for item in read(partition, offset):
            if not item and optimizer.position()["offsets"] == {0: end}:
                raise position_runs.Stopped
            yield item

    stream.read = read_until_stored
    with pytest.raises(position_runs.Stopped), optimizer:
        batches = optimizer.batches(stream)
        assert train(model, optimizer, batches, 10) == list(range(10))
        next(batches)
    broker.produce([20])
    broker.expire(end)
    assert take(client, name, open_stream(broker, 1), 1, placement)[0] == [[20]]


def test_expired_records_are_skipped_only_on_request(client, start, capfd):
    broker, name = start(1), "kafka-expired"
    for number in range(5):
        broker.produce([number])
    assert take(client, name, open_stream(broker, 1), 1)[0] == [[0]]
    broker.expire(3)
    _, optimizer = plain_model(client, name)
    failure = pytest.raises(kafka.KafkaException, match="Offset out of range")
    with optimizer, failure:
        next(optimizer.batches(open_stream(broker, 1)))
    stream = open_stream(broker, 1, skip_expired=True)
    taken, position = take(client, name, stream, 2)
    assert (taken, position["offsets"]) == ([[3], [4]], {0: 5})
    assert "offset reset (at offset 1" in capfd.readouterr().err
