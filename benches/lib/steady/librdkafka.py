"""The librdkafka clients of the benchmark `steady`. clients.py describes the commands."""

import itertools
import json
import os
import random
import struct
import sys
import threading
import time
import traceback
from collections import Counter

from confluent_kafka import Consumer, KafkaException, Producer

POLL_TIMEOUT_S = 0.1
TIMESTAMP = struct.Struct(">q")


class Load:
    def __init__(self, settings, topic, clients):
        self.settings = settings
        self.topic = topic

        # Guards `latencies_us` and `received`.
        self.lock = threading.Lock()
        self.latencies_us = Counter()
        self.received = 0
        self.acknowledged = 0
        self.is_sending = True
        self.is_consuming = True

        self.producers = [Producer(settings) for _ in range(clients)]
        self.consumers = [spawn(self._consume) for _ in range(clients)]

    def start(self, records_per_s, record_bytes, has_keys):
        self.sender = spawn(self._produce, 1e9 / records_per_s, record_bytes, has_keys)

    def sample(self):
        with self.lock:
            latencies_us = self.latencies_us
            self.latencies_us = Counter()
        return {
            "latencies_us": latencies_us,
            "acknowledged": self.acknowledged,
            "received": self.received,
        }

    def stop(self):
        self.is_sending = False
        self.sender.join()
        for producer in self.producers:
            producer.flush()
        self.producers.clear()

    def close(self):
        self.is_consuming = False
        for consumer in self.consumers:
            consumer.join()

    def _produce(self, interval_ns, record_bytes, has_keys):
        generator = random.Random(1)
        padding = generator.randbytes(record_bytes - TIMESTAMP.size)

        start_ns = time.monotonic_ns()
        for number, producer in enumerate(itertools.cycle(self.producers)):
            if not self.is_sending:
                break
            intended_ns = start_ns + int(number * interval_ns)
            if (early_ns := intended_ns - time.monotonic_ns()) > 0:
                time.sleep(early_ns / 1e9)

            key = generator.randbytes(8) if has_keys else None
            value = TIMESTAMP.pack(intended_ns) + padding
            producer.produce(self.topic, value, key, on_delivery=self._on_delivery)
            # Runs the delivery callbacks.
            producer.poll(0)

    def _on_delivery(self, error, _message):
        if error:
            raise KafkaException(error)
        self.acknowledged += 1

    def _consume(self):
        group = {"group.id": self.topic, "auto.offset.reset": "earliest"}
        consumer = Consumer({**self.settings, **group})
        consumer.subscribe([self.topic])

        while self.is_consuming:
            message = consumer.poll(POLL_TIMEOUT_S)
            if message is None:
                continue
            if message.error():
                raise KafkaException(message.error())

            (intended_ns,) = TIMESTAMP.unpack_from(message.value())
            with self.lock:
                self.latencies_us[(time.monotonic_ns() - intended_ns) // 1000] += 1
                self.received += 1
        consumer.close()


def spawn(work, *arguments):
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


def fail(failure):
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def main():
    threading.excepthook = fail
    load = None
    for line in sys.stdin:
        arguments = json.loads(line)
        command = arguments.pop("command")
        if command == "connect":
            load = Load(**arguments)
            response = None
        else:
            response = getattr(load, command)(**arguments)
        print(json.dumps(response or {}), flush=True)


if __name__ == "__main__":
    main()
