"""confluent-kafka (librdkafka) with transactions.

Arguments:
    BOOTSTRAP PREFIX         runs the steps, with this prefix in all names
    BOOTSTRAP open TOPIC ID  starts a transaction with this transactional id and leaves it open
"""

import os
import sys
import time

import steps
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

WAIT_S = 90
COPIED_RECORDS = 50


def transactional_producer(bootstrap, transactional_id):
    producer = Producer(
        {"bootstrap.servers": bootstrap, "transactional.id": transactional_id, "linger.ms": 0}
    )
    producer.init_transactions(WAIT_S)
    return producer


class Steps:
    def __init__(self, bootstrap, prefix):
        self.bootstrap = bootstrap
        self.prefix = prefix
        self.admin = AdminClient({"bootstrap.servers": bootstrap})

    def commit(self):
        """Commits and aborts transactions in turn. Consumers see only the committed ones."""
        topic = self._create_topic("commit", partitions=3)
        producer = self._producer("commit")

        for number in range(20):
            producer.begin_transaction()
            for partition in range(3):
                producer.produce(topic, str(number), partition=partition)
            if number % 2 == 0:
                producer.commit_transaction(WAIT_S)
            else:
                producer.abort_transaction(WAIT_S)

        even_numbers = [str(number) for number in range(0, 20, 2)]
        eventually(
            lambda: self._committed_values(topic, partitions=3) == [even_numbers] * 3,
            "what is committed is read, and nothing else",
        )

    def fenced(self):
        """A second producer with the same id fences the first one and aborts its transaction."""
        topic = self._create_topic("fenced")
        first = self._producer("fenced")
        first.begin_transaction()
        first.produce(topic, "lost")
        first.flush(WAIT_S)

        second = self._producer("fenced")
        try:
            first.commit_transaction(WAIT_S)
        except KafkaException as error:
            assert error.args[0].code() == KafkaError._FENCED, error
        else:
            raise AssertionError("the producer that was taken over commits")

        second.begin_transaction()
        second.produce(topic, "kept")
        second.commit_transaction(WAIT_S)
        eventually(lambda: self._committed_values(topic) == [["kept"]], "only the second is read")

    def offsets(self):
        """Records that are copied in transactions arrive once, and their offsets are committed."""
        source = self._create_topic("source")
        sink = self._create_topic("sink")
        values = [str(number) for number in range(COPIED_RECORDS)]

        source_producer = Producer({"bootstrap.servers": self.bootstrap})
        for value in values:
            source_producer.produce(source, value)
        source_producer.flush(WAIT_S)

        producer = self._producer("mover")
        consumer = self._consumer("mover")
        copy_with_aborts(consumer, source, producer, sink)
        consumer.close()

        eventually(lambda: self._committed_values(sink) == [values], "every value is moved once")
        (committed,) = self._consumer("mover").committed([TopicPartition(source, 0)], WAIT_S)
        assert committed.offset == COPIED_RECORDS, f"the group stands at {committed.offset}"

    def _create_topic(self, suffix, partitions=1):
        name = f"{self.prefix}-{suffix}"
        self.admin.create_topics([NewTopic(name, partitions, 1)])[name].result(WAIT_S)
        return name

    def _producer(self, suffix):
        return transactional_producer(self.bootstrap, f"{self.prefix}-{suffix}")

    def _consumer(self, group):
        return Consumer(
            {
                "bootstrap.servers": self.bootstrap,
                "group.id": f"{self.prefix}-{group}",
                "auto.offset.reset": "earliest",
                "enable.auto.commit": False,
                "isolation.level": "read_committed",
                "enable.partition.eof": True,
            }
        )

    def _committed_values(self, topic, partitions=1):
        """Returns the committed values of each partition, in order."""
        consumer = self._consumer("reader")
        consumer.assign([TopicPartition(topic, index, 0) for index in range(partitions)])

        values = [[] for _ in range(partitions)]
        finished_partitions = set()
        deadline = time.monotonic() + WAIT_S
        while len(finished_partitions) < partitions:
            assert time.monotonic() < deadline, f"no end of {topic}, read {values}"
            message = consumer.poll(0.2)
            if message is None:
                continue

            error = message.error()
            if error and error.code() == KafkaError._PARTITION_EOF:
                finished_partitions.add(message.partition())
            else:
                assert not error, error
                values[message.partition()].append(message.value().decode())

        consumer.close()
        return values


def copy_with_aborts(consumer, source, producer, sink):
    """Copies COPIED_RECORDS records, and commits their offsets in the same transactions. Every
    other transaction is aborted and repeated.
    """
    consumer.subscribe([source])
    copied = 0
    aborts_next = True
    deadline = time.monotonic() + WAIT_S

    while copied < COPIED_RECORDS:
        assert time.monotonic() < deadline, f"{copied} of {COPIED_RECORDS} moved"
        messages = [message for message in consumer.consume(10, 0.5) if not message.error()]
        if not messages:
            continue

        producer.begin_transaction()
        for message in messages:
            producer.produce(sink, message.value())
        position = consumer.position(consumer.assignment())
        producer.send_offsets_to_transaction(position, consumer.consumer_group_metadata(), WAIT_S)

        if aborts_next:
            producer.abort_transaction(WAIT_S)
            consumer.seek(TopicPartition(source, 0, messages[0].offset()))
        else:
            producer.commit_transaction(WAIT_S)
            copied += len(messages)
        aborts_next = not aborts_next


def eventually(condition, what):
    deadline = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < deadline, f"not within {WAIT_S} s: {what}"


def leave_open(bootstrap, topic, transactional_id):
    producer = transactional_producer(bootstrap, transactional_id)
    producer.begin_transaction()
    producer.produce(topic, "open")
    assert producer.flush(WAIT_S) == 0

    # Exit like a crashed client, without any cleanup.
    sys.stdout.flush()
    os._exit(0)


def main():
    if sys.argv[2] == "open":
        leave_open(sys.argv[1], *sys.argv[3:5])
    client = Steps(*sys.argv[1:3])
    named_steps = [
        ("commit", client.commit),
        ("fenced", client.fenced),
        ("offsets", client.offsets),
    ]
    sys.exit(steps.run(named_steps))


if __name__ == "__main__":
    main()
