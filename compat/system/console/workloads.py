"""Applications for test_alarms.py, with librdkafka. Arguments: BOOTSTRAP healthy|faulty.

The healthy applications are unusual, but must not raise an alarm. The faulty ones must be detected.
Each application is a function in SETS that runs in its own thread. The thread has the name of the
function, which is also the client id and the group id.
"""

import itertools
import os
import sys
import threading
import time
import traceback
from contextlib import closing, suppress

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

# The offset of a record in the topic `single` that some applications cannot process.
POISON_OFFSET = 5
MANUAL = {"enable.auto.commit": False}


def settings():
    return {"bootstrap.servers": sys.argv[1], "client.id": threading.current_thread().name}


def subscribe(topic, options=None):
    consumer = Consumer(
        {
            **settings(),
            "group.id": threading.current_thread().name,
            "auto.offset.reset": "earliest",
            **(options or {}),
        }
    )
    consumer.subscribe([topic])
    return consumer


def records(consumer, seconds=float("inf")):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        if (record := consumer.poll(1)) is not None and not record.error():
            yield record


def read(consumer, seconds=float("inf")):
    for _ in records(consumer, seconds):
        pass


# Healthy applications


def writer():
    """Writes to the topics that the consumers read, twice a second."""
    producer = Producer({**settings(), "enable.idempotence": True})
    for number in itertools.count():
        producer.produce("events", "event", partition=number % 6)
        producer.produce("single", "event")
        producer.produce("compacted", "state", str(number % 11))
        time.sleep(0.5)
        producer.poll(0)


def transactions():
    """Leaves markers and an aborted record at the end of one topic. Then keeps each transaction
    open for 100 s.
    """
    producer = Producer(
        {**settings(), "transactional.id": "long", "transaction.timeout.ms": 600_000}
    )
    producer.init_transactions()

    def begin_with_record(topic):
        producer.begin_transaction()
        producer.produce(topic, "record")
        producer.flush()

    begin_with_record("markers")
    producer.commit_transaction()
    begin_with_record("markers")
    producer.abort_transaction()

    begin_with_record("long")
    producer.commit_transaction()
    while True:
        begin_with_record("long")
        time.sleep(100)
        producer.commit_transaction()


def rare_commits():
    """Commits after its first records, and then only every three minutes."""
    consumer = subscribe("events", {"auto.commit.interval.ms": 180_000})
    for _ in itertools.islice(records(consumer), 12):
        pass
    consumer.commit(asynchronous=False)
    read(consumer)


def batch_job():
    """Reads for a short time, and has no member between its runs."""
    while True:
        with closing(subscribe("compacted")) as consumer:
            read(consumer, 12)
        time.sleep(70)


def idle():
    """Reads a topic that gets no records."""
    read(subscribe("idle"))


def behind_markers():
    """Reads a topic that ends with transaction markers and an aborted record."""
    read(subscribe("markers"))


def behind_transaction():
    """Reads a topic that ends with an open transaction most of the time."""
    read(subscribe("long"))


# Faulty applications


def prefetching():
    """Hangs after a minute, while its client keeps fetching."""
    with closing(subscribe("events", {"max.poll.interval.ms": 3_600_000})) as consumer:
        read(consumer, 70)
        threading.Event().wait()


def read_until_poison(consumer):
    for record in records(consumer):
        if record.offset() == POISON_OFFSET:
            return
        consumer.commit(record, asynchronous=False)


def crashing():
    """Ends at the poison record, and starts again. It only commits every third record, so it
    restarts at a valid record before the one that it fails on.
    """
    while True:
        with closing(subscribe("single", MANUAL)) as consumer:
            for record in records(consumer):
                if record.offset() == POISON_OFFSET:
                    break
                if record.offset() % 3 == 2:
                    consumer.commit(record, asynchronous=False)
        time.sleep(10)


def retrying():
    """Stays in its group, and fetches the poison record again and again."""
    consumer = subscribe("single", MANUAL)
    while True:
        read_until_poison(consumer)
        time.sleep(2)
        consumer.seek(TopicPartition("single", 0, POISON_OFFSET))


def slow():
    """Processes records more slowly than they are written."""
    for _ in records(subscribe("single")):
        time.sleep(2)


def blocked():
    """Reads a topic in which the check leaves a hanging transaction."""
    read(subscribe("hanging"))


def blocked_without_members():
    """Reads one record of that topic, and leaves its group."""
    with closing(subscribe("hanging")) as consumer:
        next(records(consumer))


def oversized():
    """Keeps sending records that the broker rejects as too large."""
    producer = Producer(settings())
    while True:
        with suppress(KafkaException):
            producer.produce("idle", "x" * 5000)
        time.sleep(5)


def fail(failure):
    """Ends the whole process after an exception in any thread."""
    traceback.print_exception(failure.exc_value)
    os._exit(1)


SETS = {
    "healthy": (
        writer,
        transactions,
        rare_commits,
        batch_job,
        idle,
        behind_markers,
        behind_transaction,
    ),
    "faulty": (prefetching, crashing, retrying, slow, blocked, blocked_without_members, oversized),
}
threading.excepthook = fail
for application in SETS[sys.argv[2]]:
    threading.Thread(target=application, name=application.__name__).start()
