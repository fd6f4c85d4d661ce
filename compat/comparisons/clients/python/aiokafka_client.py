"""Runs scenario.py with aiokafka. The scenario is synchronous, so the event loop runs in a separate
thread.
"""

import asyncio
import sys
import threading

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewTopic
from aiokafka.admin.config_resource import ConfigResource, ConfigResourceType
from scenario import WAIT_S, Record, Stored, run

LOOP = asyncio.new_event_loop()


def wait(coroutine):
    """Runs a coroutine on the event loop thread, and returns its result."""
    return asyncio.run_coroutine_threadsafe(coroutine, LOOP).result(2 * WAIT_S)


class AioKafka:
    def __init__(self, bootstrap):
        self.conf = {"bootstrap_servers": bootstrap}
        threading.Thread(target=LOOP.run_forever, daemon=True).start()
        self.admin = wait(self._start(AIOKafkaAdminClient))

    async def _start(self, kind, *topics, **conf):
        """Creates and starts a client, which aiokafka requires to happen on the event loop."""
        client = kind(*topics, **self.conf, **conf)
        await client.start()
        return client

    def create_topic(self, topic, partitions, config):
        wait(self.admin.create_topics([NewTopic(topic, partitions, 1, topic_configs=config)]))

    def delete_topic(self, topic):
        wait(self.admin.delete_topics([topic]))

    def partition_count(self, topic):
        if topic not in wait(self.admin.list_topics()):
            return 0
        (found,) = wait(self.admin.describe_topics([topic]))
        return len(found["partitions"])

    def topic_config(self, topic, key):
        (answer,) = wait(
            self.admin.describe_configs([ConfigResource(ConfigResourceType.TOPIC, topic)])
        )
        (resource,) = answer.resources
        _error_code, _error_message, _type, _name, entries = resource
        return next(value for name, value, *_ in entries if name == key)

    def produce(self, topic, records, codec):
        async def send():
            producer = await self._start(
                AIOKafkaProducer,
                acks="all",
                enable_idempotence=True,
                linger_ms=50,
                compression_type=None if codec == "none" else codec,
            )
            sent = [
                await producer.send(topic, r.value, r.key, r.partition, r.timestamp_ms, r.headers)
                for r in records
            ]
            reports = await asyncio.gather(*sent)
            await producer.stop()
            return [(r.partition, r.offset) for r in reports]

        return wait(send())

    def read(self, topic, partition, count):
        async def read():
            consumer = await self._start(AIOKafkaConsumer)
            consumer.assign([TopicPartition(topic, partition)])
            consumer.seek(TopicPartition(topic, partition), 0)
            got = [await consumer.getone() for _ in range(count)]
            await consumer.stop()
            return got

        return [
            Stored(m.offset, Record(m.partition, m.key, m.value, list(m.headers), m.timestamp))
            for m in wait(read())
        ]

    def member(self, topic, group):
        settings = {
            "group_id": group,
            "auto_offset_reset": "earliest",
            "enable_auto_commit": False,
            "session_timeout_ms": 10_000,
            "heartbeat_interval_ms": 300,
        }
        return Member(wait(self._start(AIOKafkaConsumer, topic, **settings)))

    def list_groups(self):
        return {group[0] for group in wait(self.admin.list_consumer_groups())}

    def describe_group(self, group):
        (answer,) = wait(self.admin.describe_consumer_groups([group]))
        error, _group_id, state, _protocol_type, _protocol, members, *_ = answer.groups[0]
        if error:
            raise AssertionError(f"error {error}")
        return state, len(members)

    def offset_at(self, topic, partition, time_ms):
        at = TopicPartition(topic, partition)
        found = self._ask(lambda consumer: consumer.offsets_for_times({at: time_ms}))[at]
        return found.offset if found else None

    def bounds(self, topic, partition):
        at = TopicPartition(topic, partition)
        beginnings = self._ask(lambda consumer: consumer.beginning_offsets([at]))
        ends = self._ask(lambda consumer: consumer.end_offsets([at]))
        return beginnings[at], ends[at]

    def _ask(self, question):
        """Returns the result of the coroutine `question(consumer)` for a temporary consumer."""

        async def ask():
            consumer = await self._start(AIOKafkaConsumer)
            answer = await question(consumer)
            await consumer.stop()
            return answer

        return wait(ask())


class Member:
    def __init__(self, consumer):
        self.consumer = consumer

    def poll(self, count):
        polled = wait(self.consumer.getmany(timeout_ms=200, max_records=count))
        return [message.value for messages in polled.values() for message in messages]

    def assignment(self):
        return {p.partition for p in self.consumer.assignment()}

    def commit(self):
        wait(self.consumer.commit())

    def close(self):
        wait(self.consumer.stop())


if __name__ == "__main__":
    run(AioKafka, sys.argv)
