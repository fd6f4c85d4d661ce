"""An unmodified Kafka Streams application (java/): exact results, and no lost records if the
application or the broker is killed.
"""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import re
import shutil

import pytest

from compat.comparisons.streams.app import (
    CHANGELOG,
    PARTITIONS,
    REPARTITION,
    SESSION_MS,
    STEP_MS,
    App,
    Topics,
    older,
)
from compat.lib.harness import eventually, expect, expect_eq, expect_in, expect_not_in
from compat.lib.jvm import table

# Allow short sessions, so that a killed instance is detected soon. For groups of the streams
# protocol, the broker sets the timeouts.
SETTINGS = {
    "group.min.session.timeout.ms": 1000,
    "group.streams.min.session.timeout.ms": 1000,
    "group.streams.session.timeout.ms": SESSION_MS,
    "group.streams.min.heartbeat.interval.ms": 100,
    "group.streams.heartbeat.interval.ms": 300,
    "group.streams.assignment.interval.ms": 100,
    "group.streams.initial.rebalance.delay.ms": 500,
}
# KIP-1071: the broker knows the topology, creates the internal topics and assigns the tasks.
BY_BROKER = {"group.protocol": "streams"}
LINES = 8000
ORDERS = 5000
CUSTOMERS = 300
WINDOW_MS = 10_000
SOURCES = ("lines", "orders", "payments", "customers")
# A transaction that is open when a broker stops must not time out before the next broker has
# started.
EXACTLY_ONCE = {
    "processing.guarantee": "exactly_once_v2",
    "producer.transaction.timeout.ms": 120000,
}
# Session timeout for exactly-once applications whose broker restarts. It prevents a rebalance, in
# which Streams may find unclean stores and lose records; see exactly_once_application_killed().
LONG_SESSION_MS = 60000
# Delay per record in microseconds. A round then takes seconds, so that the application can be
# killed in the middle of it.
SLOW = 500
MIDDLE = (LINES + 2 * ORDERS) // 4
# Configs of the application's internal topics, as Apache Kafka shows them.
INTERNAL = {
    **dict.fromkeys(
        (
            "words-repartition",
            "window-words-repartition",
            "paid-left-repartition",
            "paid-right-repartition",
            "billed-repartition",
        ),
        REPARTITION,
    ),
    **dict.fromkeys(("counts-changelog", "customers-changelog"), CHANGELOG),
    **dict.fromkeys(
        ("paid-this-join-store-changelog", "paid-other-join-store-changelog"),
        "4 delete retention.ms=90020000",
    ),
    "windows-changelog": "4 compact,delete retention.ms=90010000",
}


class Data(Topics):
    """Input and expected results for java/StreamsTopology.java."""

    def __init__(self, ctx, broker):
        super().__init__(ctx, broker, SOURCES, ("counts", "windows"), ("paid", "billed"))
        self.rounds = 0

    def send(self):
        """Writes a round of records to every input topic, and updates the expected results."""
        # The customers are written before the first order. With equal timestamps, the join could
        # process either of them first.
        rows = [("customers", None, -1, f"customer-{n}", f"name-{n}") for n in range(CUSTOMERS)]
        for n in range(self.rounds * LINES, (self.rounds + 1) * LINES):
            words = [f"w-{n % 50}", f"w-{n % 7}", f"id-{n}"]
            rows.append(("lines", n, n, "", " ".join(words)))
            self.counts["counts"].update(words)
            start_ms = (self.first_ms + n * STEP_MS) // WINDOW_MS * WINDOW_MS
            self.counts["windows"].update(f"{word}@{start_ms}" for word in words[:2])
        for n in range(self.rounds * ORDERS, (self.rounds + 1) * ORDERS):
            customer = f"customer-{n * 7 % CUSTOMERS}"
            rows.append(("orders", n, n, f"till-{n % 9}", f"order-{n} {customer}"))
            rows.append(("payments", n * 3 + 1, n, "", f"order-{n} {n * 5}"))
            self.joins["paid"][f"order-{n}"] = f"{customer} {n * 5}"
            self.joins["billed"][f"order-{n}"] = customer.replace("customer", "name")
        self.rounds += 1
        self.put(rows)


def scene(ctx, kind=None, settings=SETTINGS):
    broker = ctx.new_broker(settings, kind=kind)
    return broker, Data(ctx, broker)


@pytest.mark.timeout(900)
def test_life(ctx):
    """Exact results, internal topics, restore from changelogs, reset."""
    broker, data = scene(ctx)
    data.send()
    app = App(ctx, broker, data.prefix)
    data.settled()
    app.leave()
    data.exact()
    assert data.internal() == INTERNAL, "settings of the topics that the application made"
    read_is_deleted(ctx, broker, data)

    shutil.rmtree(app.state_dir)
    data.send()
    app = App(ctx, broker, data.prefix)
    data.settled()
    app.leave()
    data.exact()
    assert app.restored()["counts"] >= LINES, f"the counts come back from their changelog\n{app}"
    assert app.restored()["customers"] >= CUSTOMERS, (
        f"the customers come back from their changelog\n{app}"
    )

    reset(ctx, broker, data)
    shutil.rmtree(app.state_dir)
    app = App(ctx, broker, data.prefix)
    data.settled()
    app.leave()
    data.exact(times=2)


def read_is_deleted(ctx, broker, data):
    """Streams deletes processed records from the repartition topics."""
    topic = data.topic("words-repartition")
    expect(sum(offsets(ctx, broker, topic, "earliest")) > 0, f"nothing of {topic} was deleted")


def offsets(ctx, broker, topic, time):
    result = ctx.tool("kafka-get-offsets", "--topic", topic, "--time", time, broker=broker)
    return [int(line.rsplit(":", 1)[1]) for line in result.lines]


def reset(ctx, broker, data):
    """Runs the reset tool for a stopped application, first as a dry run."""
    tool = [
        "kafka-streams-application-reset",
        "--application-id",
        data.prefix,
        "--input-topics",
        ",".join(map(data.topic, SOURCES)),
    ]
    committed, topics = group_offsets(ctx, broker, data), data.internal()
    start = {(source, partition): "0" for source in SOURCES for partition in range(PARTITIONS)}
    for last in ("--dry-run", None):
        result = ctx.tool(*tool, *filter(None, [last]), broker=broker)
        rewound = re.findall(
            rf"^Topic: {data.prefix}-(\S+) Partition: (\d+) Offset: (\d+)$",
            result.out,
            re.MULTILINE,
        )
        expect_eq(
            {(source, int(partition)): offset for source, partition, offset in rewound},
            start,
            "offsets to go back to",
            result,
        )
        for name in topics:
            expect_in(data.topic(name), result.out, result)
        # The offsets of deleted topics are removed shortly after the topics.
        wanted = committed if last else start
        eventually(
            lambda: group_offsets(ctx, broker, data) == wanted,
            f"the offsets {wanted} after {result.command}",
        )
        expect_eq(
            data.internal(), topics if last else {}, f"internal topics after {result.command}"
        )


def group_offsets(ctx, broker, data):
    result = ctx.tool("kafka-consumer-groups", "--describe", "--group", data.prefix, broker=broker)
    expect_not_in("Error:", result.out, result)
    return {
        (row["TOPIC"].removeprefix(f"{data.prefix}-"), int(row["PARTITION"])): row["CURRENT-OFFSET"]
        for row in table(result.out, "GROUP")
    }


def in_the_middle(ctx, broker, data, **config):
    """Starts the application, and returns when it has processed a part of a round."""
    app = App(ctx, broker, data.prefix, slow=SLOW, **config)
    app.reaches("the middle", lambda app: app.records() >= MIDDLE)
    expect(app.records() < 3 * MIDDLE, f"already past the middle\n{app}")
    return app


@pytest.mark.timeout(900)
def test_application_killed(ctx):
    """The application is killed."""
    kill_application(ctx).none_lost()


@pytest.mark.timeout(900)
def test_exactly_once_application_killed(ctx):
    """Exactly once, the application is killed."""
    # Delete the state stores, but keep the transactional ids. If Streams finds unclean stores
    # during a rebalance, it loses records of other tasks, because it aborts the transaction that
    # all tasks share.
    kill_application(ctx, forget_stores, **EXACTLY_ONCE).exact()


def forget_stores(app):
    for folder in app.state_dir.glob("*/[0-9]*_[0-9]*"):
        shutil.rmtree(folder)


def kill_application(ctx, afterwards=lambda app: None, **config):
    broker, data = scene(ctx)
    data.send()
    app = in_the_middle(ctx, broker, data, **config)
    app.kill9()
    afterwards(app)
    app = App(ctx, broker, data.prefix, **config)
    data.settled()
    app.leave()
    return data


@pytest.mark.timeout(900)
def test_broker_killed(ctx):
    """The broker is killed."""
    kill_broker(ctx).exact()


@pytest.mark.ci
@pytest.mark.timeout(900)
def test_exactly_once_broker_killed(ctx):
    """Exactly once, the broker is killed."""
    kill_broker(ctx, **EXACTLY_ONCE, **{"session.timeout.ms": LONG_SESSION_MS}).exact()


def kill_broker(ctx, **config):
    broker, data = scene(ctx)
    data.send()
    app = in_the_middle(ctx, broker, data, **config)
    broker.kill9()
    broker.start()
    data.settled()
    app.leave()
    return data


@pytest.mark.timeout(1800)
def test_upgraded(ctx):
    """A Streams 3.5 application survives a killed broker and an upgrade with its state."""
    broker, data = scene(ctx)
    data.send()
    app = in_the_middle(ctx, broker, data, class_path=older)
    broker.kill9()
    broker.start()
    data.settled()
    app.leave()
    data.exact()
    data.send()
    app = App(ctx, broker, data.prefix)
    data.settled()
    app.leave()
    data.exact()


@pytest.mark.timeout(900)
def test_swapped(ctx):
    """Exactly once, the application continues while Apache Kafka's node is taken over and
    returned.
    """
    swap(ctx)


def swap(ctx, **config):
    broker, data = scene(
        ctx, "kafka", {**SETTINGS, "group.streams.session.timeout.ms": LONG_SESSION_MS}
    )
    data.send()
    app = in_the_middle(
        ctx, broker, data, **EXACTLY_ONCE, **{"session.timeout.ms": LONG_SESSION_MS}, **config
    )
    broker.stop()
    broker.hand_over(ctx.suite.kind).start()
    app.reaches("the last quarter", lambda app: app.records() >= 3 * MIDDLE)
    data.send()
    broker.kill9()
    broker.hand_over("kafka").start()
    data.settled()
    app.leave()
    data.exact()


@pytest.mark.timeout(900)
def test_two_instances(ctx):
    """A second instance joins and leaves."""
    broker, data = scene(ctx)
    data.send()
    standby = {"num.standby.replicas": 1}
    first = in_the_middle(ctx, broker, data, **standby)
    second = App(ctx, broker, data.prefix, "b", slow=SLOW, **standby)
    second.reaches("tasks", lambda app: min(app.tasks()) > 0)
    data.send()
    second.reaches("records", lambda app: app.records() >= MIDDLE)
    second.leave()
    data.settled()
    first.leave()
    data.exact()


@pytest.mark.ci
@pytest.mark.timeout(900)
def test_by_broker(ctx):
    """group.protocol=streams: exact results, internal topics, restore, reset."""
    broker, data = scene(ctx)
    data.send()
    app = App(ctx, broker, data.prefix, **BY_BROKER)
    data.settled()
    assert streams_group(ctx, broker, data, "--state")[0]["STATE"] == "Stable", "state of the group"
    assert len(streams_group(ctx, broker, data, "--members")) == 2, "members: a thread each"
    rows = streams_group(ctx, broker, data, "--offsets")
    assert {row["OFFSET-LAG"] for row in rows} == {"0"}, "what is left to read"
    app.leave()
    data.exact()
    assert data.internal() == INTERNAL, "settings of the topics that the broker made"

    shutil.rmtree(app.state_dir)
    data.send()
    app = App(ctx, broker, data.prefix, **BY_BROKER)
    data.settled()
    app.leave()
    data.exact()
    assert app.restored()["counts"] >= LINES, f"the counts come back from their changelog\n{app}"

    reset = (
        "--reset-offsets",
        "--all-input-topics",
        "--to-earliest",
        "--execute",
        "--delete-all-internal-topics",
    )
    ctx.tool("kafka-streams-groups", *reset, "--group", data.prefix, broker=broker)
    assert data.internal() == {}, "internal topics after the reset"
    shutil.rmtree(app.state_dir)
    app = App(ctx, broker, data.prefix, **BY_BROKER)
    data.settled()
    app.leave()
    data.exact(times=2)
    result = ctx.tool("kafka-streams-groups", "--delete", "--group", data.prefix, broker=broker)
    expect_in("successful", result.out, result)


def streams_group(ctx, broker, data, what):
    result = ctx.tool(
        "kafka-streams-groups", "--describe", "--group", data.prefix, what, broker=broker
    )
    return table(result.out, "GROUP")


@pytest.mark.timeout(900)
def test_by_broker_killed(ctx):
    """group.protocol=streams: one of two instances with standby tasks is killed."""
    broker, data = scene(ctx)
    ctx.tool(
        "kafka-configs",
        "--alter",
        "--entity-type",
        "groups",
        "--entity-name",
        data.prefix,
        "--add-config",
        "streams.num.standby.replicas=1",
        broker=broker,
    )
    data.send()
    first = in_the_middle(ctx, broker, data, **BY_BROKER)
    second = App(ctx, broker, data.prefix, "b", slow=SLOW, **BY_BROKER)
    second.reaches("active and standby tasks", lambda app: min(app.tasks()) > 0)
    data.send()
    second.reaches("records", lambda app: app.records() > 0)
    second.kill9()
    data.settled()
    first.leave()
    data.none_lost()


@pytest.mark.timeout(900)
def test_by_broker_static(ctx):
    """group.protocol=streams: a static instance restarts without a rebalance."""
    broker, data = scene(ctx)
    ctx.tool(
        "kafka-configs",
        "--alter",
        "--entity-type",
        "groups",
        "--entity-name",
        data.prefix,
        "--add-config",
        "streams.session.timeout.ms=60000",
        broker=broker,
    )
    epochs = []
    for _ in range(2):
        data.send()
        app = App(ctx, broker, data.prefix, **BY_BROKER, **{"group.instance.id": "static"})
        data.settled()
        app.leave()
        assert len(streams_group(ctx, broker, data, "--members")) == 2, (
            "members while the instance is stopped"
        )
        state = ctx.tool(
            "kafka-streams-groups",
            "--describe",
            "--group",
            data.prefix,
            "--state",
            "--verbose",
            broker=broker,
        )
        # The last columns are the group epoch, the assignment epoch and the number of members.
        epochs.append(state.lines[-1].split()[-3:])
    assert epochs[1] == epochs[0], "epochs and members after the restart"
    data.exact()


@pytest.mark.timeout(900)
def test_by_broker_swapped(ctx):
    """group.protocol=streams, exactly once: Apache Kafka's node is taken over and returned."""
    swap(ctx, **BY_BROKER)
