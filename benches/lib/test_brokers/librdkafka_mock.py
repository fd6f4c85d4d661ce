"""Starts a new mock cluster of librdkafka with one broker for each line of input, and prints its address."""

import sys

from confluent_kafka import Producer

owners = []
print("ready", flush=True)
for _ in sys.stdin:
    # The cluster lives as long as the client that has created it.
    owners.append(Producer({"test.mock.num.brokers": 1}))
    (broker,) = owners[-1].list_topics(timeout=60).brokers.values()
    print(f"{broker.host}:{broker.port}", flush=True)
