"""An ordinary client that measures the latency and the memory of a broker while another client
attacks it.
"""

import multiprocessing
import os
import threading
import time

from compat.lib.batches import batch
from compat.lib.harness import eventually, expect
from compat.lib.kafka_codec import Connection, Schemas
from compat.lib.paths import KAFKA_HOME

WAIT_MAX_S = 3
P99_FACTOR_MAX = 3
# Other programs on the machine can raise the latency of one round. A fault of the broker raises it
# in all of them.
ROUNDS_MAX = 5
MEMORY_MAX_MB = 500
COORDINATOR_RETRIED = {14, 15, 16}


class Canary:
    """An ordinary client. It repeatedly opens a connection and produces a record or alters a topic
    config, and measures the latency and the memory of the broker.
    """

    def __init__(self, ctx, broker=None):
        self.schemas = Schemas(KAFKA_HOME / "libs")
        self.broker = broker or ctx.new_broker()
        self.connection = self.connect()
        self.create(["canary"])
        self.waits, self.errors = [], []
        self.stopped = threading.Event()

    def connect(self):
        connection = Connection(self.schemas, self.broker.bootstrap)
        connection.socket.settimeout(120)
        return connection

    def create(self, names, partitions=1):
        for start in range(0, len(names), 1000):
            topics = [
                {"Name": name, "NumPartitions": partitions, "ReplicationFactor": 1}
                for name in names[start : start + 1000]
            ]
            answer = self.connection.call(
                "CreateTopics", 7, {"Topics": topics, "timeoutMs": 60_000}
            )
            expect(
                all(topic["ErrorCode"] == 0 for topic in answer["Topics"]),
                f"topics were not created: {answer['Topics'][0]}",
            )

    def coordinator(self, key, key_type=0):
        """Waits until FindCoordinator succeeds for this group (key type 0) or transactional id (key
        type 1).
        """

        def is_found():
            request = {"KeyType": key_type, "CoordinatorKeys": [key]}
            return (
                self.connection.call("FindCoordinator", 4, request)["Coordinators"][0]["ErrorCode"]
                == 0
            )

        eventually(is_found, f"a coordinator for {key[:20]}")

    def call_coordinator(self, api, version, request):
        """Repeats the request until the coordinator has loaded its partition, and returns the
        response.
        """
        found = []

        def is_loaded():
            found[:] = [self.connection.call(api, version, request)]
            return found[0]["ErrorCode"] not in COORDINATOR_RETRIED

        eventually(is_loaded, f"an answer to {api}")
        return found[0]

    def attack(self, name, attack, cpu_max_s=None, growth_max_mb=None):
        """Runs the attack until the latency of one round is within the factor. The absolute limits
        apply to every round. `growth_max_mb` limits the memory that the broker uses in addition to
        that before the attack.
        """
        for _ in range(ROUNDS_MAX):
            if self._round(name, attack, cpu_max_s, growth_max_mb) < P99_FACTOR_MAX:
                return
        raise AssertionError(
            f"the p99 of ordinary requests rose to more than {P99_FACTOR_MAX} times its quiet value"
            f" in {ROUNDS_MAX} rounds"
        )

    def _round(self, name, attack, cpu_max_s, growth_max_mb):
        """The factor by which the attack raises the 99th percentile."""
        self.waits = []
        self.stopped.clear()
        threads = [
            threading.Thread(target=self._measure, args=[request], daemon=True)
            for request in (self._produce, self._alter)
        ]
        for thread in threads:
            thread.start()
        time.sleep(3)
        quiet, self.waits = self.waits, []
        memory = Memory(self.broker.pid)
        cpu_s, start = broker_cpu_s(self.broker), time.monotonic()
        exit_code = run_beside(attack)
        took_s = time.monotonic() - start
        # Includes the work that the broker does after its response.
        time.sleep(3)
        cpu_s = broker_cpu_s(self.broker) - cpu_s
        # The latency of requests in flight counts as well.
        self.stopped.set()
        for thread in threads:
            thread.join(120)
        peak_mb, growth_mb = memory.peak_mb(), memory.growth_mb()
        expect(exit_code == 0, "the attack failed; standard error has the reason")
        expect_no_panic(self.broker)
        expect(not self.errors, f"the ordinary client failed: {self.errors[:3]}")
        factor = _p99(self.waits) / _p99(quiet)
        print(
            f"{name}: {took_s:.1f} s, {cpu_s:.1f} CPU-s; ordinary requests p99"
            f" {_p99(quiet) * 1000:.1f} ms while quiet, {_p99(self.waits) * 1000:.1f} ms while"
            f" attacked ({factor:.1f} times), {max(self.waits) * 1000:.0f} ms at most; memory"
            f" {peak_mb:.0f} MB, {growth_mb:.1f} MB more than before",
            flush=True,
        )
        expect(
            max(self.waits) < WAIT_MAX_S,
            f"an ordinary request took {max(self.waits):.1f} s, more than {WAIT_MAX_S} s",
        )
        expect(
            peak_mb < MEMORY_MAX_MB,
            f"the broker used {peak_mb:.0f} MB, more than {MEMORY_MAX_MB} MB",
        )
        expect(
            growth_max_mb is None or growth_mb < growth_max_mb,
            f"the attack took {growth_mb:.1f} MB, more than {growth_max_mb} MB",
        )
        expect(
            cpu_max_s is None or cpu_s < cpu_max_s,
            f"the broker used {cpu_s:.1f} s of CPU, more than {cpu_max_s} s",
        )
        return factor

    def _measure(self, request):
        while not self.stopped.is_set():
            start = time.monotonic()
            try:
                connection = self.connect()
                request(connection)
                connection.close()
            except Exception as error:  # noqa: BLE001 (`attack` reports it)
                self.errors.append(repr(error))
            self.waits.append(time.monotonic() - start)
            time.sleep(0.02)

    def _produce(self, connection):
        connection.call("Metadata", 12, {"Topics": [{"Name": "canary"}]})
        assert produce(connection, "canary", batch([b"x"])) == 0

    def _alter(self, connection):
        settings = [{"Name": "retention.ms", "ConfigOperation": 0, "Value": str(time.time_ns())}]
        resources = [{"ResourceType": 2, "ResourceName": "canary", "Configs": settings}]
        answer = connection.call("IncrementalAlterConfigs", 1, {"Resources": resources})
        assert answer["Responses"][0]["ErrorCode"] == 0


class Memory:
    """Resident memory of a process since this object was created."""

    def __init__(self, pid):
        self.pid = pid
        # Resets the peak to the current value.
        with open(f"/proc/{pid}/clear_refs", "w") as clear:
            clear.write("5")
        self.before_mb = self.peak_mb()

    def peak_mb(self):
        with open(f"/proc/{self.pid}/status") as status:
            return next(int(line.split()[1]) for line in status if line.startswith("VmHWM")) / 1024

    def growth_mb(self):
        return self.peak_mb() - self.before_mb


def run_beside(attack):
    """Runs the attack in a process of its own, with a low priority: other clients do not wait for
    the interpreter lock or the CPU of the attacker. Returns the exit code.
    """
    attacker = multiprocessing.get_context("fork").Process(target=lambda: (os.nice(19), attack()))
    attacker.start()
    attacker.join()
    return attacker.exitcode


def expect_no_panic(broker):
    """A panic in the task of a connection closes only that connection, so a client cannot
    distinguish it from a rejected request.
    """
    panics = [line for line in broker.log_text().splitlines() if "panicked" in line]
    expect(not panics, f"the broker panicked: {panics[:3]}")


def broker_cpu_s(broker):
    with open(f"/proc/{broker.pid}/stat") as stat:
        fields = stat.read().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def _p99(waits):
    return sorted(waits)[len(waits) * 99 // 100]


def produce(connection, topic, records, partition=0):
    data = {"Name": topic, "PartitionData": [{"Index": partition, "Records": records}]}
    answer = connection.call("Produce", 9, {"Acks": 1, "TimeoutMs": 60_000, "TopicData": [data]})
    return answer["Responses"][0]["PartitionResponses"][0]["ErrorCode"]
