"""Share groups (KIP-932) with Java's share consumers: each record is delivered once, released
records are delivered again, and the group survives broker restarts.
"""

import pytest

from compat.lib.harness import eventually, expect_eq
from compat.lib.jvm import table

# Group members follow changes within a second, and records that are not acknowledged are soon
# delivered again.
PROMPT = {
    "group.share.min.heartbeat.interval.ms": 100,
    "group.share.heartbeat.interval.ms": 200,
    "group.share.min.session.timeout.ms": 1000,
    "group.share.session.timeout.ms": 6000,
    "group.share.assignment.interval.ms": 100,
    "group.share.min.record.lock.duration.ms": 1000,
}
EARLIEST = "share.auto.offset.reset=earliest"


class Shared:
    """A topic, and a share group that reads it from the beginning."""

    def __init__(self, ctx, kind=None, settings=(), **options):
        self.ctx, self.group, self.sent = ctx, ctx.unique("share"), []
        self.broker = ctx.new_broker({**PROMPT, **dict(settings)}, kind=kind, **options)
        self.topic = ctx.topic(broker=self.broker)
        self.configure(EARLIEST)

    def configure(self, settings, **options):
        return self.tool(
            "kafka-configs",
            "--alter",
            "--entity-type",
            "groups",
            "--entity-name",
            self.group,
            "--add-config",
            settings,
            **options,
        )

    def tool(self, *args, **options):
        return self.ctx.tool(*args, broker=self.broker, **options)

    def send(self, count):
        lines = [f"r{len(self.sent) + n}" for n in range(count)]
        self.ctx.produce(self.topic, lines, broker=self.broker)
        self.sent += lines
        return lines

    def read(self, count, *args):
        """Reads `count` records with one consumer, which acknowledges them unless `args` contain
        other instructions.
        """
        done = self.tool(
            "kafka-console-share-consumer",
            "--topic",
            self.topic,
            "--group",
            self.group,
            "--max-messages",
            count,
            "--timeout-ms",
            15_000,
            *args,
        )
        return done.out.split()

    def member(self):
        return self.ctx.tool_start(
            "kafka-console-share-consumer",
            "--topic",
            self.topic,
            "--group",
            self.group,
            broker=self.broker,
        )

    def offsets(self):
        rows = table(
            self.tool("kafka-share-groups", "--describe", "--offsets", "--group", self.group).out,
            "GROUP",
        )
        return {int(row["PARTITION"]): (row["START-OFFSET"], row["LAG"]) for row in rows}

    def all_read(self):
        def nothing_is_left():
            offsets = self.offsets()
            return offsets and all(lag == "0" for _, lag in offsets.values())

        eventually(nothing_is_left, "all records are acknowledged", timeout_s=30)


@pytest.mark.ci
@pytest.mark.timeout(900)
def test_one_by_one(ctx):
    """Records are delivered once, released, and rejected."""
    shared = Shared(ctx)
    sent = shared.send(10)
    assert shared.read(10) == sent, "read by one consumer"
    shared.all_read()
    more = shared.send(4)
    assert shared.read(4, "--release") == more, "given back"
    assert shared.read(4) == more, "read again"
    given_up = shared.send(3)
    assert shared.read(3, "--reject") == given_up, "given up"
    last = shared.send(1)
    assert shared.read(1) == last, "read behind those"
    shared.all_read()


@pytest.mark.timeout(900)
def test_together(ctx):
    """Several consumers share one partition."""
    shared = Shared(ctx)
    members = [shared.member() for _ in range(3)]

    def all_are_there():
        rows = table(
            shared.tool(
                "kafka-share-groups", "--describe", "--members", "--group", shared.group
            ).out,
            "GROUP",
        )
        return len(rows) == 3

    eventually(all_are_there, "three members", timeout_s=60)
    for _ in range(10):
        shared.send(20)
    shared.all_read()
    read = [line for member in members for line in member.stop().out.split()]
    assert sorted(read) == sorted(shared.sent), "what all of them have read"


@pytest.mark.timeout(900)
def test_administered(ctx):
    """Administrators reset, delete offsets, and delete groups."""
    shared = Shared(ctx)
    sent = shared.send(6)
    shared.read(6)
    shared.all_read()

    def groups(*args, rc=0):
        return shared.tool("kafka-share-groups", *args, "--group", shared.group, rc=rc)

    eventually(lambda: "Empty" in groups("--describe", "--state").out, "the last member is gone")
    groups("--reset-offsets", "--to-earliest", "--topic", shared.topic, "--execute")
    assert shared.offsets() == {0: ("0", "6")}, "back at the beginning"
    assert shared.read(6) == sent, "read once more"
    shared.all_read()
    eventually(lambda: "Empty" in groups("--describe", "--state").out, "the last member is gone")
    groups("--delete-offsets", "--topic", shared.topic)
    assert shared.read(6) == sent, "read by a group that has forgotten it"
    eventually(lambda: "Empty" in groups("--describe", "--state").out, "the last member is gone")
    assert "was successful" in groups("--delete").out
    assert shared.group not in shared.tool("kafka-share-groups", "--list").out, "the group is gone"


def dead_letters(ctx, shared, queue):
    """Rejects three records and releases two until their delivery limit. Returns the records that
    this adds to the queue.
    """

    def send(*lines, codec):
        ctx.produce(
            shared.topic,
            [f"source:header\t{line}" for line in lines],
            "--compression-codec",
            codec,
            "--reader-property",
            "parse.key=true",
            "--reader-property",
            "parse.headers=true",
            broker=shared.broker,
        )

    shared.configure("errors.deadletterqueue.copy.record.enable=false")
    send("k0\tv0", codec="none")
    shared.read(1, "--reject")
    shared.all_read()
    shared.configure("errors.deadletterqueue.copy.record.enable=true")
    send("k1\tv1", "k2\tv2", codec="gzip")
    shared.read(2, "--reject")
    shared.all_read()
    for line in ("k3\tv3", "k4\tv4"):
        send(line, codec="none")
        shared.read(2, "--release")
        shared.all_read()
    shown = [
        arg
        for field in ("headers", "key", "partition")
        for arg in ("--formatter-property", f"print.{field}=true")
    ]
    expect_eq(len(ctx.read(queue, broker=shared.broker)), 5, "records in the queue")
    lines = ctx.consume(queue, 5, *shown, broker=shared.broker)
    configs = shared.tool(
        "kafka-configs", "--describe", "--entity-type", "topics", "--entity-name", queue
    ).out
    # Apache Kafka writes the records of one acknowledgement in any order.
    return sorted(
        line.replace(shared.topic, "TOPIC").replace(shared.group, "GROUP") for line in lines
    ), sorted(configs.splitlines())


@pytest.mark.timeout(900)
def test_dead_letter_queue(ctx):
    """Rejected and undeliverable records reach the dead-letter queue as with Apache Kafka."""
    found = []
    for kind in ("kafka", ctx.suite.kind):
        shared = Shared(
            ctx,
            kind=kind,
            settings={"errors.deadletterqueue.auto.create.topics.enable": "true"},
            name=f"broker{len(found)}",
        )
        refused = shared.configure("errors.deadletterqueue.topic.name=__queue", rc=1)
        assert "DLQ topic name must not start with '__'" in refused.all
        shared.configure("errors.deadletterqueue.topic.name=dlq.queue,share.delivery.count.limit=2")
        found.append(dead_letters(ctx, shared, "dlq.queue"))
        shared.broker.stop()
    assert "Offset delivery count exceeded the threshold.\tk4\tv4" in found[0][0][4]
    assert found[1][0] == found[0][0], "records in the queue"
    assert found[1][1] == found[0][1], "settings of the created topic"


def stay(ctx, kill):
    shared = Shared(ctx, kind="kafka")
    member = shared.member()
    shared.send(20)
    shared.all_read()
    for kind in (ctx.suite.kind, "kafka", ctx.suite.kind):
        before = shared.offsets()
        shared.broker.kill9() if kill else shared.broker.stop()
        shared.broker.hand_over(kind).start()
        expect_eq(shared.offsets(), before, f"where the group is, on {kind}")
        shared.send(20)
        shared.all_read()
    read = member.stop().out.split()
    if not kill:  # what is read and not acknowledged when the broker is killed is read again
        expect_eq(sorted(read), sorted(shared.sent), "what the member has read")
    expect_eq(sorted(set(read)), sorted(shared.sent), "what the member has read, at least once")


@pytest.mark.timeout(1200)
def test_clean(ctx):
    """takeover: a share group continues across switches between Kafka and Ottla, clean stops."""
    stay(ctx, kill=False)


@pytest.mark.timeout(1200)
def test_killed(ctx):
    """takeover: a share group continues across switches between Kafka and Ottla, kill -9."""
    stay(ctx, kill=True)
