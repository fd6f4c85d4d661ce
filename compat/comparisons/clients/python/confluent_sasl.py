"""confluent-kafka (librdkafka) over SASL: writes records and reads them back with a group, slowly
enough for the login to expire.

Arguments: BOOTSTRAP TOPIC MECHANISM USER PASSWORD COUNT SECONDS. Writing and reading the COUNT
records take about SECONDS each. With OAUTHBEARER, USER is empty and PASSWORD is the URL of the
token provider.

It prints "ok", "refused REASON" if the login fails, or a description of any other failure.
"""

import json
import sys
import time
import urllib.request

from confluent_kafka import Consumer, KafkaError, Producer

WAIT_S = 60


def main(bootstrap, topic, mechanism, user, password, count, seconds):
    values = [f"{mechanism} {number}" for number in range(int(count))]
    pause_s = float(seconds) / len(values)
    refusals = []

    def on_error(error):
        if error.code() == KafkaError._AUTHENTICATION:
            refusals.append(error.str())

    conf = {"bootstrap.servers": bootstrap, "error_cb": on_error}
    conf |= login_settings(mechanism, user, password)

    producer = Producer(conf | {"acks": "all", "linger.ms": 0})
    # A refused login is reported through `on_error` during the poll.
    producer.poll(2)
    if refusals:
        print(f"refused {refusals[0]}")
        return

    failures = produce_slowly(producer, topic, values, pause_s)
    undelivered = producer.flush(WAIT_S)

    consumer = Consumer(
        conf | {"group.id": f"{topic}-{mechanism}", "auto.offset.reset": "earliest"}
    )
    read = consume_slowly(consumer, topic, len(values), pause_s)
    consumer.close()

    if read != values or failures or undelivered or refusals:
        print(
            f"read {read[:5]}.., failures {failures[:3]}, {undelivered} left,"
            f" refusals {refusals[:3]}"
        )
    else:
        print("ok")


def login_settings(mechanism, user, password):
    settings = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": mechanism}
    if mechanism == "OAUTHBEARER":
        return settings | {"oauth_cb": lambda _: fetch_token(url=password)}
    return settings | {"sasl.username": user, "sasl.password": password}


def fetch_token(url):
    """Returns a new token, and the time at which librdkafka is to consider it expired."""
    with urllib.request.urlopen(url, data=b"grant_type=client_credentials") as response:
        grant = json.load(response)

    # With the real expiry time, librdkafka would send the old token once more and reconnect within
    # a second, which is too soon for brokers.
    return grant["access_token"], time.time() + grant["expires_in"] / 2


def produce_slowly(producer, topic, values, pause_s):
    """Sends the values. Returns the list of delivery errors, to which a later flush may add."""
    failures = []

    def on_delivery(error, _message):
        if error:
            failures.append(str(error))

    for value in values:
        producer.produce(topic, value, on_delivery=on_delivery)
        producer.poll(pause_s)
    return failures


def consume_slowly(consumer, topic, count, pause_s):
    """Returns `count` values, or those that have arrived within WAIT_S."""
    consumer.subscribe([topic])
    values = []
    deadline = time.monotonic() + WAIT_S
    while len(values) < count and time.monotonic() < deadline:
        message = consumer.poll(1)
        if message is not None and not message.error():
            values.append(message.value().decode())
            time.sleep(pause_s)
    return values


main(*sys.argv[1:])
