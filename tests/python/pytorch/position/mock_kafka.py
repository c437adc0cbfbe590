"""librdkafka's mock cluster, with one topic, on the loopback interface.

Neither Debian nor conda-forge has a Kafka broker. The client is the real one,
and the mock speaks Kafka's protocol, but it also delivers aborted records.
"""

import ctypes
import json
import re
from pathlib import Path

import confluent_kafka as kafka

TOPIC = "clicks"


class MockKafka:
    def __init__(self, partitions, brokers=1):
        maps = Path("/proc/self/maps").read_text()
        lib = self._lib = ctypes.CDLL(re.search(r"/\S*librdkafka\S*", maps)[0])
        lib.rd_kafka_new.restype = ctypes.c_void_p
        lib.rd_kafka_mock_cluster_new.restype = ctypes.c_void_p
        lib.rd_kafka_mock_cluster_bootstraps.restype = ctypes.c_char_p
        error = ctypes.create_string_buffer(512)
        self._handle = ctypes.c_void_p(lib.rd_kafka_new(0, None, error, 512))
        self._mock = ctypes.c_void_p(
            lib.rd_kafka_mock_cluster_new(self._handle, brokers)
        )
        lib.rd_kafka_mock_topic_create(
            self._mock, TOPIC.encode(), partitions, 1
        )
        self.servers = lib.rd_kafka_mock_cluster_bootstraps(self._mock).decode()
        self._partitions = partitions

    def close(self):
        self._lib.rd_kafka_mock_cluster_destroy(self._mock)
        self._lib.rd_kafka_destroy(self._handle)

    def produce(self, numbers, in_transaction=False, padding=0):
        """Sends n to partition n modulo their count."""
        # The mock keeps only 5 MiB of each partition.
        config = {"bootstrap.servers": self.servers, "compression.type": "zstd"}
        if in_transaction:
            config["transactional.id"] = "writer"
        producer = kafka.Producer(config)
        producer.list_topics(TOPIC, timeout=60)
        if in_transaction:
            producer.init_transactions(60)
            producer.begin_transaction()
        for number in numbers:
            text = json.dumps(number) + " " * padding
            producer.produce(TOPIC, text, partition=number % self._partitions)
        assert producer.flush(60) == 0
        if in_transaction:
            producer.commit_transaction(60)

    def expire(self, before):
        """Deletes the offsets of partition 0 that precede this one."""
        error = self._lib.rd_kafka_mock_partition_delete_records(
            self._mock, TOPIC.encode(), 0, ctypes.c_int64(before)
        )
        assert error == 0
