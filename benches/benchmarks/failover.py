"""How long clients wait when a node fails or a leader moves, beside Apache Kafka 4.4.0.

    benches/run failover                            every scenario, with both brokers and both
                                                    clients; takes about 20 minutes
    benches/run failover --rounds 3 --broker ottla --scenario leader
    benches/run failover --rounds 20 --broker ottla --scenario stop --client librdkafka \
-X retry.backoff.ms=20 --new-clients --partitions 1 --limit-ms 200

Three combined nodes with default timeouts, replication factor 3 and `min.insync.replicas=2`. A
client writes to each of three partitions every 5 ms with `acks=all`, commits transactions, or
commits offsets. A figure is the longest time without an acknowledgement from the affected partition
or coordinator. With `--partitions`, a failed node can lead several partitions, and the slowest one
counts.

    leader        kill -9 of the leader of the partition
    controller    kill -9 of the leader of the partition, which is also the active controller
    transactions  kill -9 of the transaction coordinator, which also leads one of the partitions
    commits       kill -9 of the group coordinator
    freeze        SIGSTOP to the leader of the partition; the clients have a request timeout of 1 s,
                  because they would wait 30 or 60 s
    freeze-active the same for a leader that is also the active controller
    stop          SIGTERM to the leader of the partition
    election      election of another preferred leader
    reassignment  reassignment that removes the leader from the replicas
"""

import argparse
import shutil
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benches.lib.cluster import BenchCluster, run_with_librdkafka, wait_until
from benches.lib.progress import CLIENTS, TOPIC
from benches.lib.side_by_side import KINDS, build
from compat.lib.jvm import ToolJvm
from compat.lib.paths import TARGET

# With one partition each, the leader of an internal topic is the coordinator.
SETTINGS = {"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1}
# How long the client is observed before an event, and at least after it.
OBSERVED_S = 0.5


@contextmanager
def terminate(cluster, _partition, node, signal_number):
    """Sends a signal to the node, and restarts the node at the end of the block."""
    node.process.send_signal(signal_number)
    if signal_number != signal.SIGSTOP:
        node.process.wait()
    yield
    node.kill9()
    node.start_as_configured()


@contextmanager
def move_leader(cluster, partition, node, keeps_replica):
    """Moves the leadership away from the node, and restores the replicas after the block."""
    replicas = cluster.assignment(partition)
    moved = replicas[1:] + replicas[:1] if keeps_replica else replicas[1:]
    cluster.reassign(TOPIC, partition, moved)
    if keeps_replica:
        cluster.elect_preferred_leaders()
    wait_until(lambda: cluster.partitions(TOPIC)[partition].leader != node.id)
    yield
    cluster.reassign(TOPIC, partition, replicas)


@dataclass(frozen=True)
class Scenario:
    # Context manager that affects the leader of a partition, and restores the cluster at its end.
    event: Callable = partial(terminate, signal_number=signal.SIGKILL)  # noqa: RUF009
    workload: str = "records"
    # The topic whose leader is affected.
    topic: str = TOPIC
    affects_controller: bool = False
    request_timeout_ms: int = 30_000

    def choose_partition(self, leaders, controller_id):
        if self.topic != TOPIC:
            return 0

        for partition, leader in leaders.items():
            if (leader == controller_id) == self.affects_controller:
                return partition

        # With a single partition there is no choice.
        return 0

    def affected_partitions(self, leaders, chosen):
        """A move affects only the chosen partition, and a signal all that its node leads."""
        if self.event.func is move_leader:
            return [chosen]
        return [partition for partition, leader in leaders.items() if leader == leaders[chosen]]


SCENARIOS = {
    "leader": Scenario(),
    "controller": Scenario(affects_controller=True),
    "transactions": Scenario(workload="transactions", topic="__transaction_state"),
    "commits": Scenario(workload="commits", topic="__consumer_offsets"),
    "freeze": Scenario(partial(terminate, signal_number=signal.SIGSTOP), request_timeout_ms=1000),
    "freeze-active": Scenario(
        partial(terminate, signal_number=signal.SIGSTOP),
        affects_controller=True,
        request_timeout_ms=1000,
    ),
    "stop": Scenario(partial(terminate, signal_number=signal.SIGTERM)),
    "election": Scenario(partial(move_leader, keeps_replica=True)),
    "reassignment": Scenario(partial(move_leader, keeps_replica=False)),
}


def measure(cluster, scenario, options, rounds):
    """Returns the interruptions of each client in milliseconds, one per round. All clients observe
    the same events.
    """
    gaps_by_client = [[] for _ in options.client]
    client_starts = rounds if options.new_clients else 1
    events_per_start = 1 if options.new_clients else rounds

    for _ in range(client_starts):
        # A new client must not connect to a leader that `settle` replaces.
        cluster.settle(TOPIC)
        with running_clients(cluster, scenario, options) as clients:
            for _ in range(events_per_start):
                for index, gap_ms in enumerate(interruptions_ms(cluster, clients, scenario)):
                    gaps_by_client[index].append(gap_ms)

    # Without any round, there are no results.
    return [gaps for gaps in gaps_by_client if gaps]


@contextmanager
def running_clients(cluster, scenario, options):
    settings = (
        scenario.workload,
        cluster.bootstrap,
        options.partitions,
        options.request_timeout_ms or scenario.request_timeout_ms,
        dict(options.librdkafka),
    )
    clients = [CLIENTS[name](*settings) for name in options.client]
    with ExitStack() as cleanup:
        for client in clients:
            client.start()
            cleanup.callback(client.end)
        yield clients


def interruptions_ms(cluster, clients, scenario):
    """Causes the event of the scenario once, and returns the longest gap of each client."""
    # The first requests of the clients create the internal topics, which `settle` needs.
    observe(clients)
    cluster.settle(TOPIC)
    leaders = cluster.settle(scenario.topic)
    partition = scenario.choose_partition(leaders, cluster.controller())

    # The elections of `settle` interrupt the clients too, so the measurement begins after them.
    observe(clients)
    since = time.time()
    # The gap of the event begins with an acknowledgement after `since`.
    observe(clients)

    with scenario.event(cluster, partition, cluster[leaders[partition]]):
        observe(clients)
        affected = scenario.affected_partitions(leaders, partition)
        return [
            max(client.longest_gap_ms(partition, since) for partition in affected)
            for client in clients
        ]


def observe(clients):
    """Returns when every client has an acknowledgement after `OBSERVED_S`."""
    end = time.time() + OBSERVED_S
    wait_until(lambda: all(client.has_progressed(end) for client in clients))


def run_scenarios(kind, options, work_dir, tools):
    """Prints a line per scenario and client. Returns the longest interruption in milliseconds."""
    rounds = options.kafka_rounds if kind == "kafka" else options.rounds
    longest_ms = 0
    with closing(BenchCluster(kind, work_dir, tools, SETTINGS | dict(options.override))) as cluster:
        cluster.create_topic(TOPIC, options.partitions)
        if options.idle_partitions:
            cluster.create_topic("idle", options.idle_partitions)

        for name in options.scenario or SCENARIOS:
            gaps_by_client = measure(cluster, SCENARIOS[name], options, rounds)
            for client, gaps in zip(options.client, gaps_by_client, strict=False):
                print(
                    f"{kind:8}{name:14}{client:12}{statistics.median(gaps):7.0f}"
                    f" ms{max(gaps):7.0f} ms",
                    flush=True,
                )
                longest_ms = max(longest_ms, *gaps)
    return longest_ms


def main():
    parser = argparse.ArgumentParser(
        prog="benches/run failover",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--rounds", type=int, default=10, help="events per scenario with Ottla")
    parser.add_argument(
        "--kafka-rounds",
        type=int,
        default=3,
        help="events per scenario with Apache Kafka, where each takes up to half a minute",
    )
    parser.add_argument("--broker", choices=KINDS, action="append")
    parser.add_argument("--scenario", choices=SCENARIOS, action="append")
    parser.add_argument("--client", choices=CLIENTS, action="append")
    parser.add_argument("--partitions", type=int, default=3)
    parser.add_argument(
        "--idle-partitions",
        type=int,
        default=0,
        help="partitions of another topic, whose leaders move too",
    )
    parser.add_argument(
        "--new-clients",
        action="store_true",
        help="start new clients for each event, so that they are connected only to the leaders",
    )
    parser.add_argument(
        "-X",
        dest="librdkafka",
        metavar="KEY=VALUE",
        type=lambda text: text.split("=", 1),
        action="append",
        default=[],
        help="setting of librdkafka",
    )
    parser.add_argument(
        "--override",
        metavar="KEY=VALUE",
        type=lambda text: text.split("=", 1),
        action="append",
        default=[],
        help="setting of the nodes",
    )
    parser.add_argument(
        "--request-timeout-ms", type=int, help="request timeout of the clients in all scenarios"
    )
    parser.add_argument(
        "--limit-ms", type=float, default=float("inf"), help="fail if an interruption is longer"
    )

    options = parser.parse_args()
    options.client = options.client or list(CLIENTS)
    run_with_librdkafka()
    build()

    work_dir = Path(tempfile.mkdtemp(prefix="bench-", dir=TARGET))
    # On SIGTERM, stop the nodes.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    tools = ToolJvm(work_dir)
    print(f"{'':34}{'median':>10}{'longest':>10}", flush=True)
    try:
        longest_ms = max(
            run_scenarios(kind, options, work_dir / kind, tools) for kind in options.broker or KINDS
        )
    finally:
        tools.close()
        shutil.rmtree(work_dir, ignore_errors=True)

    if longest_ms > options.limit_ms:
        sys.exit(
            f"an interruption of {longest_ms:.0f} ms exceeds the limit of {options.limit_ms:.0f} ms"
        )
