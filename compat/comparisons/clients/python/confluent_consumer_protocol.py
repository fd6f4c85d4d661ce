"""confluent-kafka (librdkafka) in groups of the consumer protocol. Arguments: BOOTSTRAP PREFIX."""

import sys
import time
from collections import Counter

import steps
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic

WAIT_S = 90


class Member:
    """A consumer and all records that it has read."""

    def __init__(self, bootstrap, group, topics, **more):
        self.read = []
        self.consumer = Consumer(
            {
                "bootstrap.servers": bootstrap,
                "group.id": group,
                "group.protocol": "consumer",
                "auto.offset.reset": "earliest",
                "enable.auto.commit": False,
                "topic.metadata.refresh.interval.ms": 1000,
                **{key.replace("_", "."): value for key, value in more.items()},
            }
        )
        self.consumer.subscribe(topics)

    def poll(self):
        for message in self.consumer.consume(100, 0.05):
            if message.error():
                raise AssertionError(message.error())
            self.read.append((message.topic(), message.partition(), message.offset()))
            self.commit(message)

    def commit(self, message):
        """Commits the offset after a message. Repeats it if the member epoch has changed in the
        meantime.
        """
        deadline = time.monotonic() + WAIT_S
        while True:
            try:
                self.consumer.commit(message, asynchronous=False)
                return
            except KafkaException as error:
                is_stale = error.args[0].code() == KafkaError.STALE_MEMBER_EPOCH
                if not is_stale or time.monotonic() > deadline:
                    raise

    def owns(self):
        return {(p.topic, p.partition) for p in self.consumer.assignment()}

    def close(self):
        self.consumer.close()


class Steps:
    def __init__(self, bootstrap, prefix):
        self.bootstrap = bootstrap
        self.prefix = prefix
        self.admin = AdminClient({"bootstrap.servers": bootstrap})

    def topic(self, suffix, partitions):
        name = f"{self.prefix}-{suffix}"
        self.admin.create_topics([NewTopic(name, partitions, 1)])[name].result(WAIT_S)
        return name

    def member(self, group, *topics, **more):
        return Member(self.bootstrap, f"{self.prefix}-{group}", list(topics), **more)

    def send(self, topic, partitions, count):
        producer = Producer({"bootstrap.servers": self.bootstrap, "linger.ms": 5})
        for n in range(count):
            producer.produce(topic, f"value {n}", partition=n % partitions)
        assert producer.flush(WAIT_S) == 0, "not all records are sent"

    def share(self):
        """Members join and leave while records arrive, and each record is read once."""
        topic = self.topic("share", partitions=6)
        a = self.member("share-g", topic)
        poll_until([a], lambda: is_balanced(6, a), "the first member has everything")

        self.send(topic, partitions=6, count=60)
        b = self.member("share-g", topic)
        poll_until([a, b], lambda: is_balanced(6, a, b), "half of it each")

        self.send(topic, partitions=6, count=60)
        c = self.member("share-g", topic)
        poll_until([a, b, c], lambda: is_balanced(6, a, b, c), "a third of it each")
        poll_until([a, b, c], lambda: records_read(a, b, c) >= 120, "all is read")

        b.close()
        poll_until([a, c], lambda: is_balanced(6, a, c), "the others take over")
        self.send(topic, partitions=6, count=60)
        poll_until([a, c], lambda: records_read(a, b, c) >= 180, "all is read")

        expect_read_once(180, a, b, c)
        a.close()
        c.close()

    def topics_change(self):
        """A subscription by pattern picks up a new topic and new partitions."""
        first_topic = self.topic("change-1", partitions=2)
        pattern = f"^{self.prefix}-change-.*"
        a = self.member("change-g", pattern)
        b = self.member("change-g", pattern)
        poll_until([a, b], lambda: is_balanced(2, a, b), "the topic that is there is shared")

        second_topic = self.topic("change-2", partitions=2)
        self.admin.create_partitions([NewPartitions(first_topic, 4)])[first_topic].result(WAIT_S)
        poll_until([a, b], lambda: is_balanced(6, a, b), "what is new is shared")

        self.send(second_topic, partitions=2, count=40)
        poll_until([a, b], lambda: records_read(a, b) >= 40, "all is read")
        expect_read_once(40, a, b)
        a.close()
        b.close()

    def static(self):
        """A static member that restarts gets its partitions back."""
        topic = self.topic("static", partitions=4)
        a = self.member("static-g", topic, group_instance_id="a")
        b = self.member("static-g", topic, group_instance_id="b")
        poll_until([a, b], lambda: is_balanced(4, a, b), "2 partitions each")
        owned_by_b = b.owns()
        owned_by_a = a.owns()

        b.close()
        self.send(topic, partitions=4, count=40)
        new_b = self.member("static-g", topic, group_instance_id="b")
        poll_until(
            [a, new_b],
            lambda: new_b.owns() == owned_by_b and a.owns() == owned_by_a,
            "the member is back with its partitions",
        )

        poll_until([a, new_b], lambda: records_read(a, new_b) >= 40, "all is read")
        expect_read_once(40, a, new_b)
        a.close()
        new_b.close()

    def resume(self):
        """A new member continues at the offsets that the previous one has committed."""
        topic = self.topic("resume", partitions=2)
        self.send(topic, partitions=2, count=40)
        a = self.member("resume-g", topic)
        poll_until([a], lambda: records_read(a) >= 40, "all is read")
        a.close()

        self.send(topic, partitions=2, count=20)
        b = self.member("resume-g", topic)
        poll_until([b], lambda: records_read(a, b) >= 60, "what is new is read")
        expect_read_once(60, a, b)
        b.close()


def is_balanced(partitions, *members):
    """Returns whether every partition has exactly one owner, and the numbers of partitions per
    member differ by at most one.
    """
    counts = [len(member.owns()) for member in members]
    assigned = set().union(*(member.owns() for member in members))
    has_one_owner_each = len(assigned) == partitions and sum(counts) == partitions
    return has_one_owner_each and max(counts) - min(counts) <= 1


def records_read(*members):
    return sum(len(member.read) for member in members)


def expect_read_once(want, *members):
    times = Counter(record for member in members for record in member.read)
    twice = [record for record, n in times.items() if n > 1]
    assert not twice and len(times) == want, (
        f"{len(times)} records instead of {want}, read more than once: {twice[:10]}"
    )


def poll_until(members, condition, what):
    deadline = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < deadline, (
            f"not within {WAIT_S} s: {what}; they have {[sorted(m.owns()) for m in members]}"
        )
        for member in members:
            member.poll()


def main():
    group = Steps(*sys.argv[1:3])
    sys.exit(
        steps.run(
            [
                ("share", group.share),
                ("topics-change", group.topics_change),
                ("static", group.static),
                ("resume", group.resume),
            ]
        )
    )


if __name__ == "__main__":
    main()
