"""confluent-kafka (librdkafka) over SASL: writes records and reads them back with a group, slowly
enough for the login to expire.

BOOTSTRAP TOPIC MECHANISM USER PASSWORD COUNT SECONDS; prints "ok", or "refused REASON" if the login
fails. With OAUTHBEARER, USER is empty and PASSWORD is the URL of the token provider.
"""

import json
import sys
import time
import urllib.request

from confluent_kafka import Consumer, KafkaError, Producer

WAIT_S = 60


def token(url):
    """A token and the expiry time that librdkafka assumes for it. The time is earlier than the real
    expiry. Otherwise librdkafka sends the old token once more and reconnects within a second, which
    is too soon for brokers.
    """
    with urllib.request.urlopen(url, data=b"grant_type=client_credentials") as answer:
        given = json.load(answer)
    return given["access_token"], time.time() + given["expires_in"] / 2


def main(bootstrap, topic, mechanism, user, password, count, seconds):
    count, pause_s = int(count), float(seconds) / int(count)
    refusals = []

    def on_error(error):
        if error.code() == KafkaError._AUTHENTICATION:
            refusals.append(error.str())

    conf = {
        "bootstrap.servers": bootstrap,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": mechanism,
        "error_cb": on_error,
    }
    if mechanism == "OAUTHBEARER":
        conf["oauth_cb"] = lambda _: token(password)
    else:
        conf |= {"sasl.username": user, "sasl.password": password}
    producer = Producer(conf | {"acks": "all", "linger.ms": 0})
    producer.poll(2)
    if refusals:
        print(f"refused {refusals[0]}")
        return
    failures = []
    for n in range(count):
        producer.produce(
            topic,
            f"{mechanism} {n}",
            on_delivery=lambda error, _: error and failures.append(str(error)),
        )
        producer.poll(pause_s)
    left = producer.flush(WAIT_S)
    consumer = Consumer(
        conf | {"group.id": f"{topic}-{mechanism}", "auto.offset.reset": "earliest"}
    )
    consumer.subscribe([topic])
    read, end = [], time.monotonic() + WAIT_S
    while len(read) < count and time.monotonic() < end:
        message = consumer.poll(1)
        if message is not None and not message.error():
            read.append(message.value().decode())
            time.sleep(pause_s)
    consumer.close()
    expected = [f"{mechanism} {n}" for n in range(count)]
    print(
        "ok"
        if read == expected and not (failures or left or refusals)
        else f"read {read[:5]}.., failures {failures[:3]}, {left} left, refusals {refusals[:3]}"
    )


main(*sys.argv[1:])
