"""An ordinary client that measures the latency and the memory of a broker while another client
attacks it.
"""

import multiprocessing
import os
import threading
import time
from dataclasses import dataclass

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
# COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE and NOT_COORDINATOR.
COORDINATOR_RETRIED = {14, 15, 16}
TOPICS_PER_REQUEST = 1000
TOPIC_RESOURCE = 2
SET_CONFIG = 0


@dataclass
class Round:
    """The measurements of one run of an attack."""

    exit_code: int
    took_s: float
    # The CPU time and the memory of the broker.
    cpu_s: float
    peak_mb: float
    growth_mb: float
    # The latencies of the ordinary requests before and during the attack.
    quiet_waits_s: list
    attacked_waits_s: list

    @property
    def p99_factor(self):
        """The factor by which the attack has raised the 99th percentile of the latency."""
        return _p99(self.attacked_waits_s) / _p99(self.quiet_waits_s)

    def expect_within_limits(self, cpu_max_s, growth_max_mb):
        longest_wait_s = max(self.attacked_waits_s)
        expect(
            longest_wait_s < WAIT_MAX_S,
            f"an ordinary request took {longest_wait_s:.1f} s, more than {WAIT_MAX_S} s",
        )
        expect(
            self.peak_mb < MEMORY_MAX_MB,
            f"the broker used {self.peak_mb:.0f} MB, more than {MEMORY_MAX_MB} MB",
        )
        expect(
            growth_max_mb is None or self.growth_mb < growth_max_mb,
            f"the attack took {self.growth_mb:.1f} MB, more than {growth_max_mb} MB",
        )
        expect(
            cpu_max_s is None or self.cpu_s < cpu_max_s,
            f"the broker used {self.cpu_s:.1f} s of CPU, more than {cpu_max_s} s",
        )

    def __str__(self):
        return (
            f"{self.took_s:.1f} s, {self.cpu_s:.1f} CPU-s;"
            f" ordinary requests p99 {_p99(self.quiet_waits_s) * 1000:.1f} ms while quiet,"
            f" {_p99(self.attacked_waits_s) * 1000:.1f} ms while attacked"
            f" ({self.p99_factor:.1f} times), {max(self.attacked_waits_s) * 1000:.0f} ms at most;"
            f" memory {self.peak_mb:.0f} MB, {self.growth_mb:.1f} MB more than before"
        )


class Canary:
    """An ordinary client. It repeatedly opens a connection and produces a record or alters a topic
    config, and measures the latency and the memory of the broker.
    """

    def __init__(self, ctx, broker=None):
        self.schemas = Schemas(KAFKA_HOME / "libs")
        self.broker = broker or ctx.new_broker()
        self.connection = self.connect()
        self.create(["canary"])

        # The threads of a round add the latency of each request in seconds, and their errors.
        self.waits = []
        self.errors = []
        self.stopped = threading.Event()

    def connect(self):
        connection = Connection(self.schemas, self.broker.bootstrap)
        connection.socket.settimeout(120)
        return connection

    def create(self, names, partitions=1):
        for start in range(0, len(names), TOPICS_PER_REQUEST):
            topics = [
                {"Name": name, "NumPartitions": partitions, "ReplicationFactor": 1}
                for name in names[start : start + TOPICS_PER_REQUEST]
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
            response = self.connection.call("FindCoordinator", 4, request)
            return response["Coordinators"][0]["ErrorCode"] == 0

        eventually(is_found, f"a coordinator for {key[:20]}")

    def call_coordinator(self, api, version, request):
        """Repeats the request until the coordinator has loaded its partition, and returns the
        response.
        """

        def response_if_loaded():
            response = self.connection.call(api, version, request)
            return None if response["ErrorCode"] in COORDINATOR_RETRIED else response

        return eventually(response_if_loaded, f"an answer to {api}")

    def attack(self, name, attack, cpu_max_s=None, growth_max_mb=None):
        """Runs the attack until the latency of one round is within the factor. The absolute limits
        apply to every round. `growth_max_mb` limits the memory that the broker uses in addition to
        that before the attack.
        """
        for _ in range(ROUNDS_MAX):
            result = self._run_round(attack)
            expect(result.exit_code == 0, "the attack failed; standard error has the reason")
            expect_no_panic(self.broker)
            expect(not self.errors, f"the ordinary client failed: {self.errors[:3]}")

            print(f"{name}: {result}", flush=True)
            result.expect_within_limits(cpu_max_s, growth_max_mb)
            if result.p99_factor < P99_FACTOR_MAX:
                return
        raise AssertionError(
            f"the p99 of ordinary requests rose to more than {P99_FACTOR_MAX} times its quiet value"
            f" in {ROUNDS_MAX} rounds"
        )

    def _run_round(self, attack):
        """Sends ordinary requests, first to a quiet broker and then during the attack."""
        self.waits = []
        self.stopped.clear()
        threads = [
            threading.Thread(target=self._measure, args=[request], daemon=True)
            for request in (self._produce, self._alter)
        ]
        for thread in threads:
            thread.start()
        time.sleep(3)
        quiet_waits_s, self.waits = self.waits, []

        memory = Memory(self.broker.pid)
        cpu_before_s = broker_cpu_s(self.broker)
        start = time.monotonic()
        exit_code = run_beside(attack)
        took_s = time.monotonic() - start

        # The measurements include the work that the broker does after its response, and the latency
        # of the requests that are still in flight.
        time.sleep(3)
        cpu_s = broker_cpu_s(self.broker) - cpu_before_s
        self.stopped.set()
        for thread in threads:
            thread.join(120)

        return Round(
            exit_code=exit_code,
            took_s=took_s,
            cpu_s=cpu_s,
            peak_mb=memory.peak_mb(),
            growth_mb=memory.growth_mb(),
            quiet_waits_s=quiet_waits_s,
            attacked_waits_s=self.waits,
        )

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
        change = {
            "Name": "retention.ms",
            "ConfigOperation": SET_CONFIG,
            "Value": str(time.time_ns()),
        }
        resources = [
            {"ResourceType": TOPIC_RESOURCE, "ResourceName": "canary", "Configs": [change]}
        ]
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

    def attack_with_low_priority():
        os.nice(19)
        attack()

    attacker = multiprocessing.get_context("fork").Process(target=attack_with_low_priority)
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
        # The name of the program is in parentheses and may contain spaces. See proc(5).
        fields_after_name = stat.read().rsplit(")", 1)[1].split()
    user_ticks, system_ticks = map(int, fields_after_name[11:13])
    return (user_ticks + system_ticks) / os.sysconf("SC_CLK_TCK")


def _p99(waits):
    return sorted(waits)[len(waits) * 99 // 100]


def produce(connection, topic, records, partition=0):
    data = {"Name": topic, "PartitionData": [{"Index": partition, "Records": records}]}
    answer = connection.call("Produce", 9, {"Acks": 1, "TimeoutMs": 60_000, "TopicData": [data]})
    return answer["Responses"][0]["PartitionResponses"][0]["ErrorCode"]
