"""Uses a cluster with librdkafka and its default settings: librdkafka_clients.py BOOTSTRAP_SERVERS
[CLIENT_PROPERTIES].

The optional file has the security settings of a Java client.
"""

import re
import sys
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

TOPICS = [f"librdkafka-{index}" for index in range(10)]
RECORDS = 10_000
TIMEOUT_S = 60


def settings():
    """Returns the settings of librdkafka, translated from those of the Java client."""
    lines = Path(sys.argv[2]).read_text().splitlines() if len(sys.argv) > 2 else []
    java = dict(line.split("=", 1) for line in lines)
    login = dict(re.findall(r'(\w+)="(.*?)"', java.get("sasl.jaas.config", "")))
    own = {
        "bootstrap.servers": sys.argv[1],
        "security.protocol": java.get("security.protocol"),
        "ssl.ca.location": java.get("ssl.truststore.location"),
        "sasl.mechanism": java.get("sasl.mechanism"),
        "sasl.username": login.get("username"),
        "sasl.password": login.get("password"),
    }
    return {key: value for key, value in own.items() if value}


def addresses(client):
    return sorted(
        f"{broker.host}:{broker.port}"
        for broker in client.list_topics(timeout=TIMEOUT_S).brokers.values()
    )


def main():
    common = settings()
    admin = AdminClient(common)
    expect_same_metadata_everywhere(admin, common)

    for created in admin.create_topics([NewTopic(topic) for topic in TOPICS]).values():
        created.result(TIMEOUT_S)
    produce(common)
    expect_each_record_once(common)

    # Repeat the requests, because the client may choose another broker each time.
    for _ in range(20):
        assert not admin.list_consumer_groups().result(TIMEOUT_S).errors
        admin.describe_consumer_groups(["librdkafka"])["librdkafka"].result(TIMEOUT_S)

    for deleted in admin.delete_topics(TOPICS).values():
        deleted.result(TIMEOUT_S)


def expect_same_metadata_everywhere(admin, common):
    brokers = addresses(admin)
    for broker in brokers:
        view = addresses(AdminClient({**common, "bootstrap.servers": broker}))
        assert view == brokers, f"{broker} lists the brokers {view}, and another one {brokers}"


def produce(common):
    producer = Producer(common)
    for index in range(RECORDS):
        producer.produce(TOPICS[index % len(TOPICS)], str(index))
    assert producer.flush(TIMEOUT_S) == 0, "records were not acknowledged"


def expect_each_record_once(common):
    consumer = Consumer({**common, "group.id": "librdkafka", "auto.offset.reset": "earliest"})
    consumer.subscribe(TOPICS)
    values = [int(message.value()) for message in consumer.consume(RECORDS, TIMEOUT_S)]
    assert sorted(values) == list(range(RECORDS)), (
        f"read {len(values)} records, {len(set(values))} of them distinct"
    )

    # The consumer has stopped after RECORDS records, so only the offsets reveal later duplicates.
    stored = 0
    for topic in TOPICS:
        _start, end = consumer.get_watermark_offsets(TopicPartition(topic, 0), TIMEOUT_S)
        stored += end
    assert stored == RECORDS, f"the topics have {stored} records"
    consumer.close()


main()
