"""confluent-kafka (librdkafka): replaces the members of a group one by one, from the classic to the
consumer protocol and back.

Arguments: BOOTSTRAP PREFIX.
"""

import sys
import time
from functools import partial

import steps
from confluent_kafka import Consumer
from confluent_kafka.admin import AdminClient, NewTopic

WAIT_S = 90
PARTITIONS = 4
CLASSIC = {"group.protocol": "classic", "session.timeout.ms": 10000, "heartbeat.interval.ms": 1000}
CONSUMER = {"group.protocol": "consumer"}


class Group:
    def __init__(self, bootstrap, topic, group, strategy):
        self.bootstrap = bootstrap
        self.topic = topic
        self.group = group
        self.strategy = strategy
        self.members = []

    def join(self, protocol):
        strategy = {"partition.assignment.strategy": self.strategy} if protocol is CLASSIC else {}
        consumer = Consumer(
            {
                "bootstrap.servers": self.bootstrap,
                "group.id": self.group,
                "auto.offset.reset": "earliest",
                "enable.auto.commit": False,
                **protocol,
                **strategy,
            }
        )
        consumer.subscribe([self.topic])
        self.members.append(consumer)
        return consumer

    def leave(self, consumer):
        self.members.remove(consumer)
        consumer.close()

    def wait_for_balance(self, what):
        """Polls all members until the assignment is balanced. `what` names the step in errors."""
        deadline = time.monotonic() + WAIT_S
        while True:
            for consumer in self.members:
                message = consumer.poll(0.1)
                if message is not None and message.error():
                    raise AssertionError(f"{what}: {message.error()}")

            owned = [{p.partition for p in consumer.assignment()} for consumer in self.members]
            if is_balanced(owned):
                return
            if time.monotonic() > deadline:
                raise AssertionError(f"{what}: {owned}")


def is_balanced(assignments):
    """Returns whether every partition has one owner, and all members have equally many."""
    sizes = [len(assignment) for assignment in assignments]
    assigned = set().union(*assignments)
    has_one_owner_each = len(assigned) == PARTITIONS and sum(sizes) == PARTITIONS
    return has_one_owner_each and min(sizes) == max(sizes)


def there_and_back(bootstrap, prefix, strategy):
    topic = f"{prefix}-{strategy}"
    admin = AdminClient({"bootstrap.servers": bootstrap})
    admin.create_topics([NewTopic(topic, PARTITIONS, 1)])[topic].result(WAIT_S)
    group = Group(bootstrap, topic, f"{topic}-group", strategy)

    # Upgrade the group, and downgrade it again.
    classic = group.join(CLASSIC)
    group.wait_for_balance("a classic group")
    consumer = group.join(CONSUMER)
    group.wait_for_balance("a consumer joined it")
    group.leave(consumer)
    group.wait_for_balance("the consumer left")

    # Replace the classic member.
    consumer = group.join(CONSUMER)
    group.wait_for_balance("a consumer joined again")
    group.leave(classic)
    group.wait_for_balance("the classic member left")

    # Return to the classic protocol, first beside the consumer and then in the empty group.
    classic = group.join(CLASSIC)
    group.wait_for_balance("a classic member joined a consumer group")
    group.leave(classic)
    group.leave(consumer)
    classic = group.join(CLASSIC)
    group.wait_for_balance("a classic member joined the empty group")
    group.leave(classic)


def main():
    bootstrap, prefix, *strategies = sys.argv[1:]
    sys.exit(
        steps.run(
            (strategy, partial(there_and_back, bootstrap, prefix, strategy))
            for strategy in strategies
        )
    )


if __name__ == "__main__":
    main()
