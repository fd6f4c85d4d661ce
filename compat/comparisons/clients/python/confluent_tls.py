"""confluent-kafka (librdkafka) with any security settings: writes records and reads them back.

BOOTSTRAP TOPIC COUNT KEY=VALUE...; prints "ok" or the error.
"""

import sys
import time

from confluent_kafka import Consumer, Producer

WAIT_S = 60


def main(bootstrap, topic, count, *settings):
    errors = []
    conf = {
        "bootstrap.servers": bootstrap,
        "error_cb": lambda error: errors.append(f"{error.name()}: {error.str()}"),
        **dict(setting.split("=", 1) for setting in settings),
    }
    expected = [f"{topic} {n}" for n in range(int(count))]
    producer = Producer(conf | {"acks": "all", "linger.ms": 0, "message.timeout.ms": WAIT_S * 1000})
    failures = []
    producer.poll(2)
    if errors:
        print(errors[0])
        return
    for value in expected:
        producer.produce(
            topic, value, on_delivery=lambda error, _: error and failures.append(str(error))
        )
    left = producer.flush(WAIT_S)
    consumer = Consumer(conf | {"group.id": f"{topic}-group", "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    read, end = [], time.monotonic() + WAIT_S
    while len(read) < len(expected) and time.monotonic() < end:
        message = consumer.poll(1)
        if message is not None and not message.error():
            read.append(message.value().decode())
    consumer.close()
    print(
        "ok"
        if read == expected and not (failures or left)
        else f"read {read[:5]}.., failures {failures[:3]}, {left} left, errors {errors[:3]}"
    )


main(*sys.argv[1:])
