"""The Kafka of tests: librdkafka's mock cluster, or the real one that KAFKA_SERVERS names.

The mock is the one of `test.mock.num.brokers`. Its C functions also create topics, delete records and stop brokers.
"""

import ctypes
import os
import uuid
from contextlib import contextmanager

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    Producer,
    TopicPartition,
    cimpl,
)
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic

from ropewalk.events.kafka import KafkaTopic
from tests.support.waiting import Wait, until_sync

REAL_SERVERS = os.environ.get("KAFKA_SERVERS", "")
PATIENCE_S = 60


class Cluster:
    servers: str

    def settings(self, **more):
        return {"bootstrap.servers": self.servers, "log_level": 0} | {
            name.replace("_", "."): value for name, value in more.items()
        }

    def topic(self, partitions=1, **options):
        """Create a topic with a new name."""
        name = f"topic-{uuid.uuid4().hex[:8]}"
        self.create(name, partitions)
        return KafkaTopic(name, self.servers, **options)

    def produce(self, topic, messages, **options):
        """Send pairs of a key and a value. `options` are those of `Producer.produce`."""
        producer, errors = Producer(self.settings(enable_idempotence=True, message_max_bytes=2**21)), []
        for key, value in messages:
            producer.produce(topic.name, value, key, on_delivery=lambda error, _: errors.append(error), **options)
        assert producer.flush(PATIENCE_S) == 0
        assert not any(errors)

    def transact(self, topic, messages, *, commits=True):
        producer = Producer(self.settings(transactional_id=uuid.uuid4().hex))
        producer.init_transactions(PATIENCE_S)
        producer.begin_transaction()
        for key, value in messages:
            producer.produce(topic.name, value, key)
        producer.flush(PATIENCE_S)
        (producer.commit_transaction if commits else producer.abort_transaction)(PATIENCE_S)

    @contextmanager
    def consumer(self, group="tests"):
        consumer = Consumer(self.settings(group_id=group, enable_auto_commit=False, enable_partition_eof=True))
        try:
            yield consumer
        finally:
            consumer.close()

    def messages(self, topic):
        """Return all messages that a topic has now, in the order of each partition."""
        with self.consumer() as consumer:
            left = set(consumer.list_topics(topic.name, PATIENCE_S).topics[topic.name].partitions)
            consumer.assign([TopicPartition(topic.name, each, OFFSET_BEGINNING) for each in left])
            messages, wait = [], Wait()
            while left:
                if (message := consumer.poll(0.05)) is None:
                    wait.pause_sync()
                elif message.error() is None:
                    messages.append(message)
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    left.discard(message.partition())
            return messages

    def committed(self, topic, group, partition=0):
        with self.consumer(group) as consumer:
            return consumer.committed([TopicPartition(topic.name, partition)], PATIENCE_S)[0].offset


class MockCluster(Cluster):
    """Brokers in this process, numbered from 1."""

    def __init__(self, brokers=1):
        # The library that the extension has loaded answers for it.
        self._library = library = ctypes.CDLL(cimpl.__file__)
        library.rd_kafka_conf_new.restype = library.rd_kafka_new.restype = ctypes.c_void_p
        library.rd_kafka_mock_cluster_new.restype = ctypes.c_void_p
        library.rd_kafka_mock_cluster_bootstraps.restype = ctypes.c_char_p
        settings, error = ctypes.c_void_p(library.rd_kafka_conf_new()), ctypes.create_string_buffer(512)
        library.rd_kafka_conf_set(settings, b"log_level", b"0", error, ctypes.c_size_t(512))
        self._client = ctypes.c_void_p(library.rd_kafka_new(0, settings, error, ctypes.c_size_t(512)))
        self._cluster = ctypes.c_void_p(library.rd_kafka_mock_cluster_new(self._client, brokers))
        self.servers = library.rd_kafka_mock_cluster_bootstraps(self._cluster).decode()
        self.show_ids(True)

    def _call(self, name, *arguments):
        return getattr(self._library, f"rd_kafka_mock_{name}")(self._cluster, *arguments)

    def close(self):
        self._call("cluster_destroy")
        self._library.rd_kafka_destroy(self._client)

    def show_ids(self, has_ids):
        self._call("set_controller_id", 1 if has_ids else -1)

    def create(self, name, partitions):
        assert self._call("topic_create", name.encode(), partitions, 1) == 0

    def delete(self, name):
        assert self._call("topic_delete", name.encode()) == 0

    def delete_records(self, topic, partition, *, before):
        assert self._call("partition_delete_records", topic.name.encode(), partition, ctypes.c_int64(before)) == 0

    def refuse_next_batch(self, code):
        self._call("push_request_errors_array", ctypes.c_int16(0), ctypes.c_size_t(1), (ctypes.c_int * 1)(code))

    def produce_with_header(self, topic, key, value, name):
        """Send a message whose header has any bytes as its name, which the Python client can't."""
        library, size = self._library, ctypes.c_size_t
        library.rd_kafka_brokers_add(self._client, self.servers.encode())
        # Each part follows its `rd_kafka_vtype_t`.
        parts = 1, topic.name.encode(), 4, value, size(len(value)), 5, key, size(len(key)), 9, name, b"", size(0)
        assert library.rd_kafka_producev(self._client, *parts, 0) == 0
        assert library.rd_kafka_flush(self._client, PATIENCE_S * 1_000) == 0

    def accept_batches(self):
        self._call("clear_request_errors", ctypes.c_int16(0))

    def set_leader(self, topic, partition, broker):
        assert self._call("partition_set_leader", topic.name.encode(), partition, broker) == 0

    def set_coordinator(self, group, broker):
        assert self._call("coordinator_set", b"group", group.encode(), broker) == 0

    def refuse_groups(self):
        """Answer the next searches for a coordinator as a broker does if a permission is missing."""
        codes = (ctypes.c_int * 1_000)(*[KafkaError.GROUP_AUTHORIZATION_FAILED] * 1_000)
        self._call("push_request_errors_array", ctypes.c_int16(10), ctypes.c_size_t(len(codes)), codes)

    @contextmanager
    def down(self, broker=1):
        assert self._call("broker_set_down", broker) == 0
        try:
            yield
        finally:
            assert self._call("broker_set_up", broker) == 0


class RealCluster(Cluster):
    servers = REAL_SERVERS

    def __init__(self):
        self._admin = AdminClient(self.settings(allow_auto_create_topics=False))

    def _leaders(self, name):
        partitions = self._admin.list_topics(name, PATIENCE_S).topics[name].partitions
        return sum(each.leader >= 0 for each in partitions.values())

    def create(self, name, partitions):
        self._admin.create_topics([NewTopic(name, partitions)])[name].result()
        until_sync(lambda: self._leaders(name) == partitions)

    def grow(self, name, partitions):
        self._admin.create_partitions([NewPartitions(name, partitions)])[name].result()
        until_sync(lambda: self._leaders(name) == partitions)

    def delete(self, name):
        self._admin.delete_topics([name])[name].result()
        until_sync(lambda: not self._leaders(name))

    def delete_records(self, topic, partition, *, before):
        for each in self._admin.delete_records([TopicPartition(topic.name, partition, before)]).values():
            each.result()
