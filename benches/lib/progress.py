"""Clients that work continuously and record the time of each acknowledgement: librdkafka and Apache
Kafka's Java client. The gaps between these times show how long a failover blocks a client.

Each has the workloads `records`, `transactions` and `commits`. A transaction or an offset commit
has one acknowledgement for all partitions, which is recorded under partition 0. Times are those of
the wall clock, which the Java process shares.
"""

import itertools
import subprocess
import threading
import time
from collections import defaultdict
from pathlib import Path

from compat.lib.build import java_classes
from compat.lib.jvm import java_command

TOPIC = "written"
# The pause between two iterations of a workload.
INTERVAL_S = 0.005


class Client(threading.Thread):
    """A thread that runs a workload. `times` has the times of the acknowledgements by partition."""

    def __init__(self, workload, bootstrap, partitions, request_timeout_ms, librdkafka_settings):
        super().__init__(daemon=True)
        self.workload = workload
        self.bootstrap = bootstrap
        self.partitions = partitions
        self.request_timeout_ms = request_timeout_ms
        self.librdkafka_settings = librdkafka_settings

        self.times = defaultdict(list)
        self.has_ended = threading.Event()

    def end(self):
        self.has_ended.set()
        self.join(10)

    def has_progressed(self, since):
        """Returns whether every partition of the workload has an acknowledgement after this
        time.
        """
        if not self.is_alive():
            raise SystemExit(f"the client with the workload {self.workload} failed")
        partitions = range(self.partitions if self.workload == "records" else 1)
        return all(
            self.times[partition] and self.times[partition][-1] > since for partition in partitions
        )

    def longest_gap_ms(self, partition, since):
        """Returns the longest time between two acknowledgements after `since`. Requires at least
        two.
        """
        times = [at for at in self.times[partition] if at > since]
        return 1000 * max(later - earlier for earlier, later in itertools.pairwise(times))


class Librdkafka(Client):
    """Default settings, except for `linger.ms=0`, idempotence and the request timeout."""

    def run(self):
        # Each workload is the method of the same name.
        getattr(self, self.workload)()

    def records(self):
        producer = self.producer({})
        while not self.has_ended.is_set():
            for partition in range(self.partitions):
                producer.produce(TOPIC, b"x" * 100, partition=partition, on_delivery=self.delivered)
            # Runs the delivery callbacks.
            producer.poll(0)
            time.sleep(INTERVAL_S)

    def transactions(self):
        producer = self.producer({"transactional.id": "librdkafka"})
        producer.init_transactions()
        while not self.has_ended.is_set():
            producer.begin_transaction()
            for partition in range(self.partitions):
                producer.produce(TOPIC, b"x" * 100, partition=partition)
            producer.commit_transaction()
            self.times[0].append(time.time())
            time.sleep(INTERVAL_S)

    def commits(self):
        # Imported late: the package is only in the virtual environment of the Python clients.
        from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

        consumer = Consumer(
            {
                "bootstrap.servers": self.bootstrap,
                "group.id": "librdkafka",
                "enable.auto.commit": False,
                "log_level": 0,
                **self.librdkafka_settings,
            }
        )
        consumer.subscribe([TOPIC])

        # librdkafka leaves the retry to the application after these errors.
        retriable = (
            KafkaError.NOT_COORDINATOR,
            KafkaError.COORDINATOR_NOT_AVAILABLE,
            KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
        )

        while not self.has_ended.is_set():
            consumer.poll(INTERVAL_S)
            try:
                # Commit only as a member of the group. Only the time matters, so the offset is
                # always 0.
                if consumer.assignment():
                    consumer.commit(offsets=[TopicPartition(TOPIC, 0, 0)], asynchronous=False)
                    self.times[0].append(time.time())
            except KafkaException as error:
                if error.args[0].code() not in retriable:
                    raise
        consumer.close()

    def producer(self, settings):
        from confluent_kafka import Producer

        timeouts = {
            "request.timeout.ms": self.request_timeout_ms,
            "socket.timeout.ms": self.request_timeout_ms,
        }
        return Producer(
            {
                "bootstrap.servers": self.bootstrap,
                "enable.idempotence": True,
                "linger.ms": 0,
                "log_level": 0,
                **timeouts,
                **settings,
                **self.librdkafka_settings,
            }
        )

    def delivered(self, error, message):
        if error:
            raise SystemExit(f"a record was lost: {error}")
        self.times[message.partition()].append(time.time())


class Java(Client):
    """Runs java/Progress.java."""

    def __init__(self, *settings):
        super().__init__(*settings)
        class_path = java_classes("failover-client", Path(__file__).parent / "java")
        arguments = map(
            str, (self.workload, self.bootstrap, TOPIC, self.partitions, self.request_timeout_ms)
        )
        command = java_command(
            "-Xmx256m", "-Dkafka.loglevel=OFF", "-cp", class_path, "Progress", *arguments
        )
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)

    def run(self):
        for line in self.process.stdout:
            partition, time_ms = map(int, line.split())
            self.times[partition].append(time_ms / 1000)

    def end(self):
        self.process.kill()
        self.process.wait()


CLIENTS = {"librdkafka": Librdkafka, "java": Java}
