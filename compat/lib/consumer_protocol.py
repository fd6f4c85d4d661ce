"""Broker settings for checks of groups of the consumer protocol (KIP-848)."""

# Use the shortest heartbeat intervals that Apache Kafka allows after lowering its minimums, so that
# a group follows changes within a second.
PROMPT = {
    "group.consumer.min.heartbeat.interval.ms": 100,
    "group.consumer.heartbeat.interval.ms": 200,
    "group.consumer.min.session.timeout.ms": 1000,
    "group.consumer.assignment.interval.ms": 100,
    "offsets.topic.num.partitions": 3,
}
