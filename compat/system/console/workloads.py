"""Applications for test_alarms.py, with librdkafka. Arguments: BOOTSTRAP healthy|faulty. Each
function is a group and a client id.
"""

import itertools
import os
import sys
import threading
import time
import traceback
from contextlib import closing, suppress

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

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


def writer():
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
    first = [
        ("markers", 0, producer.commit_transaction),
        ("markers", 0, producer.abort_transaction),
        ("long", 0, producer.commit_transaction),
    ]
    for topic, seconds, end in itertools.chain(
        first, itertools.repeat(("long", 100, producer.commit_transaction))
    ):
        producer.begin_transaction()
        producer.produce(topic, "record")
        producer.flush()
        time.sleep(seconds)
        end()


def rare_commits():
    consumer = subscribe("events", {"auto.commit.interval.ms": 180_000})
    list(itertools.islice(records(consumer), 12))
    consumer.commit(asynchronous=False)
    read(consumer)


def batch_job():
    while True:
        with closing(subscribe("compacted")) as consumer:
            read(consumer, 12)
        time.sleep(70)


def idle():
    read(subscribe("idle"))


def behind_markers():
    read(subscribe("markers"))


def behind_transaction():
    read(subscribe("long"))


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
    """Commits in batches, so it restarts at a valid record before the one that it fails on."""
    while True:
        with closing(subscribe("single", MANUAL)) as consumer:
            for record in itertools.takewhile(
                lambda record: record.offset() != POISON_OFFSET, records(consumer)
            ):
                if record.offset() % 3 == 2:
                    consumer.commit(record, asynchronous=False)
        time.sleep(10)


def retrying():
    consumer = subscribe("single", MANUAL)
    while True:
        read_until_poison(consumer)
        time.sleep(2)
        consumer.seek(TopicPartition("single", 0, POISON_OFFSET))


def slow():
    for _ in records(subscribe("single")):
        time.sleep(2)


def blocked():
    read(subscribe("hanging"))


def blocked_without_members():
    with closing(subscribe("hanging")) as consumer:
        next(records(consumer))


def oversized():
    producer = Producer(settings())
    while True:
        with suppress(KafkaException):
            producer.produce("idle", "x" * 5000)
        time.sleep(5)


def fail(failure):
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
