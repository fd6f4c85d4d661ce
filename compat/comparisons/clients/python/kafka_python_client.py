"""Runs scenario.py with kafka-python."""

import sys
import time

from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import ConfigResource, ConfigResourceType
from scenario import WAIT_S, Record, Stored, run


class KafkaPython:
    def __init__(self, bootstrap):
        self.conf = {"bootstrap_servers": bootstrap}
        self.admin = KafkaAdminClient(**self.conf)

    def create_topic(self, topic, partitions, config):
        self.admin.create_topics(
            {topic: {"num_partitions": partitions, "replication_factor": 1, "configs": config}}
        )

    def delete_topic(self, topic):
        self.admin.delete_topics([topic])

    def partition_count(self, topic):
        if topic not in self.admin.list_topics():
            return 0
        (found,) = self.admin.describe_topics([topic])
        return len(found["partitions"])

    def topic_config(self, topic, key):
        found = self.admin.describe_configs(
            [ConfigResource(ConfigResourceType.TOPIC, topic)], config_filter="all"
        )
        return found["topic"][topic][key]["value"]

    def produce(self, topic, records, codec):
        producer = KafkaProducer(
            **self.conf,
            acks="all",
            enable_idempotence=True,
            linger_ms=50,
            compression_type=None if codec == "none" else codec,
        )
        sent = [
            producer.send(topic, r.value, r.key, r.headers, r.partition, r.timestamp_ms)
            for r in records
        ]
        producer.flush(WAIT_S)
        reports = [f.get(WAIT_S) for f in sent]
        producer.close(WAIT_S)
        return [(r.partition, r.offset) for r in reports]

    def read(self, topic, partition, count):
        consumer = KafkaConsumer(**self.conf, enable_auto_commit=False)
        at = TopicPartition(topic, partition)
        consumer.assign([at])
        consumer.seek(at, 0)
        end = consumer.end_offsets([at])[at]

        got = []
        while consumer.position(at) < end:
            for message in consumer.poll(WAIT_S * 1000).get(at) or []:
                record = Record(
                    message.partition,
                    message.key,
                    message.value,
                    list(message.headers),
                    message.timestamp,
                )
                got.append(Stored(message.offset, record))
        consumer.close()
        return got

    def member(self, topic, group):
        return Member(self.conf, topic, group)

    def list_groups(self):
        return {g["group_id"] for g in self.admin.list_groups()}

    def describe_group(self, group):
        found = self.admin.describe_groups([group])[group]
        if found["error"]:
            raise AssertionError(found["error"])
        return found["group_state"], len(found["members"])

    def offset_at(self, topic, partition, time_ms):
        consumer = KafkaConsumer(**self.conf)
        at = TopicPartition(topic, partition)
        found = consumer.offsets_for_times({at: time_ms})[at]
        consumer.close()
        return found.offset if found else None

    def bounds(self, topic, partition):
        consumer = KafkaConsumer(**self.conf)
        at = TopicPartition(topic, partition)
        bounds = consumer.beginning_offsets([at])[at], consumer.end_offsets([at])[at]
        consumer.close()
        return bounds


# If poll() times out during a join, kafka-python 3.0.12 may lose the assignment and send no further
# requests, not even heartbeats. A member without an assignment therefore polls longer, and a member
# that receives no records is restarted.
JOIN_POLL_MS = 3000
SILENT_S = 20


class Member:
    def __init__(self, conf, topic, group):
        self.conf = conf
        self.topic = topic
        self.group = group
        self.consumer = self._new_consumer()
        self.started_at = time.time()
        # A member is restarted at most once, and only before its first records.
        self.may_restart = True

    def _new_consumer(self):
        return KafkaConsumer(
            self.topic,
            **self.conf,
            group_id=self.group,
            auto_offset_reset="earliest",
            enable_auto_commit=False,
            session_timeout_ms=10_000,
            heartbeat_interval_ms=300,
        )

    def poll(self, count):
        timeout_ms = 200 if self.assignment() else JOIN_POLL_MS
        polled = self.consumer.poll(timeout_ms, max_records=count)

        if polled:
            self.may_restart = False
        elif self.may_restart and time.time() - self.started_at > SILENT_S:
            self.close()
            self.consumer = self._new_consumer()
            self.may_restart = False
        return [message.value for messages in polled.values() for message in messages]

    def assignment(self):
        return {p.partition for p in self.consumer.assignment()}

    def commit(self):
        self.consumer.commit()

    def close(self):
        self.consumer.close(autocommit=False)


if __name__ == "__main__":
    run(KafkaPython, sys.argv)
