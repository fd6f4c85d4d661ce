"""Quotas on Ottla and Apache Kafka: responses are compared field by field, and so are throttle
times and the rates of Java's tools. Each broker must also apply the quotas that the other has
written to the metadata log.
"""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import json
import select
import socket
import time

import pytest

from compat.comparisons.protocol.pair import Pair
from compat.lib.batches import batch
from compat.lib.harness import eventually, expect, expect_eq, expect_match
from compat.lib.kafka_codec import Connection

OPTIONS = {"quota.window.num": 3, "controller.quota.window.num": 2}
THROTTLED = 89
RATE = 1_000_000


def _entity(**parts):
    return [
        {"EntityType": kind.replace("_", "-"), "EntityName": name} for kind, name in parts.items()
    ]


def _entry(entity, *ops):
    """An entity with its changes. Each change is a key and its new value, or None to remove it."""
    ops = [{"Key": key, "Value": value or 0.0, "Remove": value is None} for key, value in ops]
    return {"Entity": entity, "Ops": ops}


def _changes():
    """Yields requests that test different parts of the validation."""
    produced, fetched, requests, changes, connections = (
        "producer_byte_rate",
        "consumer_byte_rate",
        "request_percentage",
        "controller_mutation_rate",
        "connection_creation_rate",
    )
    alice, app, ip = _entity(user="alice"), _entity(client_id="app"), _entity(ip="10.0.0.1")
    yield [_entry(alice, (produced, 1000.0), (fetched, 2000.0), (requests, 12.5), (changes, 0.5))]
    yield [
        _entry(
            alice, (produced, None), (fetched, 3000.0), (connections, None), ("no_such_key", None)
        )
    ]
    yield [
        _entry(_entity(user="alice", client_id="app"), (produced, 5.0)),
        _entry(_entity(client_id=None, user=None), (produced, 6.0)),
        _entry(_entity(user=None), (produced, 7.0)),
        _entry(_entity(client_id=None), (produced, 8.0)),
        _entry(app, (produced, 9.0)),
    ]
    yield [
        _entry(ip, (connections, 5.0)),
        _entry(_entity(ip=None), (connections, 6.0)),
        _entry(_entity(ip="::1"), (connections, 7.0)),
    ]
    for number in (
        0.0,
        -1.0,
        0.5,
        1.0000000001,
        2147483648.0,
        1e19,
        float("inf"),
        float("-inf"),
        float("nan"),
    ):
        yield [_entry(alice, (produced, number))]
        yield [_entry(app, (fetched, number))]
        yield [_entry(alice, (requests, number))]
        yield [_entry(app, (changes, number))]
        yield [_entry(ip, (connections, number))]
    yield [_entry([], (produced, 1.0))]
    yield [_entry(alice)]
    yield []
    yield [
        _entry(_entity(user=""), (produced, 1.0)),
        _entry(_entity(ip=""), (connections, 1.0)),
        _entry(_entity(group="g"), (produced, 1.0)),
    ]
    yield [
        _entry(_entity(user="a", ip="10.0.0.1"), (connections, 1.0)),
        _entry(_entity(ip="no.such.host.invalid"), (connections, 1.0)),
    ]
    yield [
        _entry(alice, (connections, 1.0)),
        _entry(ip, (produced, 1.0)),
        _entry(app, ("SCRAM-SHA-256", 1.0)),
    ]
    yield [_entry(alice, (produced, 11.0), (produced, 12.0))]
    yield [
        _entry(app, (produced, 13.0)),
        _entry(app, (produced, 14.0)),
        _entry(alice, (produced, 15.0)),
    ]
    yield [_entry(_entity(user="first") + _entity(user="second"), (produced, 16.0))]


def _filters():
    def component(kind, match_type, match=None):
        return {"EntityType": kind, "MatchType": match_type, "Match": match}

    yield []
    for kind in ("user", "client-id", "ip", "group", ""):
        for match_type, match in (
            (0, "alice"),
            (0, "app"),
            (0, "10.0.0.1"),
            (0, None),
            (1, None),
            (1, "x"),
            (2, None),
            (2, "x"),
            (3, None),
        ):
            yield [component(kind, match_type, match)]
    yield [component("user", 0, "alice"), component("client-id", 0, "app")]
    yield [component("user", 2), component("client-id", 1)]
    yield [component("user", 2), component("ip", 2)]
    yield [component("user", 0, "alice"), component("user", 0, "bob")]


def _described(pair, side):
    answer = pair.settled(side, "DescribeClientQuotas", 1, {"Components": [], "Strict": False})
    found = [
        (
            sorted((part["EntityType"], part["EntityName"] or "") for part in entry["Entity"]),
            sorted((value["Key"], value["Value"]) for value in entry["Values"]),
        )
        for entry in answer["Entries"]
    ]
    return sorted(found)


def _records(ctx, broker):
    """Returns the quota records of the metadata log. The parts of an entity and the records of a
    request are sorted.
    """
    files = sorted((broker.data_dir / "__cluster_metadata-0").glob("*.log"))
    result = ctx.tool(
        "kafka-dump-log",
        "--cluster-metadata-decoder",
        "--files",
        ",".join(map(str, files)),
        broker=broker,
    )
    records = [
        json.loads(line.split("payload: ", 1)[1])
        for line in result.lines
        if line.startswith("| ") and "CLIENT_QUOTA_RECORD" in line
    ]
    return sorted(json.dumps(record) for record in records)


def _set(pair, *entries):
    """Sets quotas on both brokers and waits until they apply. With Apache Kafka, the request
    returns earlier.
    """
    for side in (0, 1):
        answer = pair.settled(
            side, "AlterClientQuotas", 1, {"Entries": [*entries], "ValidateOnly": False}
        )
        expect_eq([entry["ErrorCode"] for entry in answer["Entries"]], [0] * len(entries), "errors")
    time.sleep(1)


def _brokers(ctx):
    return [
        ctx.new_broker(OPTIONS, kind="kafka", name="kafka"),
        ctx.new_broker(OPTIONS, name="tested"),
    ]


@pytest.mark.ci
def test_answers(ctx):
    """Quotas are set, rejected, described and stored as with Apache Kafka."""
    brokers = _brokers(ctx)
    pair = Pair([broker.bootstrap for broker in brokers])
    for entries in _changes():
        for validate_only in (True, False):
            pair.ask(
                "AlterClientQuotas",
                {"Entries": entries, "ValidateOnly": validate_only},
                note=str(entries),
            )
    eventually(lambda: _described(pair, 0) == _described(pair, 1), "the same quotas are described")
    for components in _filters():
        for strict in (False, True):
            pair.ask(
                "DescribeClientQuotas",
                {"Components": components, "Strict": strict},
                note=f"{components}, strict: {strict}",
            )
    controllers = Pair([broker.controller for broker in brokers])
    controllers.ask(
        "AlterClientQuotas",
        {
            "Entries": [_entry(_entity(user="carol"), ("producer_byte_rate", 1.0))],
            "ValidateOnly": False,
        },
    )
    pair.expect_no_differences()
    controllers.expect_no_differences()
    assert _records(ctx, brokers[1]) == _records(ctx, brokers[0]), "records in the metadata log"


class Waits:
    """Sends requests of separate clients to both brokers and returns their throttle times."""

    def __init__(self, pair):
        self.pair, self.clients = pair, 0

    def connections(self):
        self.clients += 1
        return [
            Connection(self.pair.schemas, address, f"client-{self.clients}")
            for address in self.pair.addresses
        ]

    def ask(self, connections, api, version, message):
        answers = [connection.call(api, version, message) for connection in connections]
        kafka, ours = (answer["ThrottleTimeMs"] for answer in answers)
        what = f"{api} {version}: Apache Kafka lets wait {kafka} ms, this {ours} ms"
        # The two requests are not sent at exactly the same time, so allow a tolerance.
        expect(abs(kafka - ours) <= 250 + kafka * 0.1 and (kafka > 0) == (ours > 0), what)
        return answers

    def codes(self, answers, field):
        kafka, ours = ([result["ErrorCode"] for result in answer[field]] for answer in answers)
        expect_eq(ours, kafka, "errors")
        return ours[0]


def _produce(size, acks=1):
    data = {"Name": "t", "PartitionData": [{"Index": 0, "Records": batch([b"x" * size])}]}
    return {"Acks": acks, "TimeoutMs": 5000, "TopicData": [data]}


def _fetch():
    topic = {
        "Topic": "t",
        "Partitions": [{"Partition": 0, "FetchOffset": 0, "PartitionMaxBytes": 35_000}],
    }
    return {
        "ReplicaId": -1,
        "MaxWaitMs": 0,
        "MinBytes": 1,
        "MaxBytes": 1 << 20,
        "SessionEpoch": -1,
        "Topics": [topic],
    }


def _changes_of_partitions(waits):
    for create, extend, delete in ((5, 2, 4), (6, 3, 5), (7, 3, 6)):
        name = f"mutated-{create}"
        connections = waits.connections()
        topic = {"Name": name, "NumPartitions": 20, "ReplicationFactor": 1}
        codes = []
        for validate_only in (False, True):
            answers = waits.ask(
                connections,
                "CreateTopics",
                create,
                {
                    "Topics": [{**topic, "Name": f"{name}-{validate_only}"}],
                    "timeoutMs": 5000,
                    "validateOnly": validate_only,
                },
            )
            codes.append(waits.codes(answers, "Topics"))
        more = {
            "Topics": [{"Name": f"{name}-False", "Count": 30, "Assignments": None}],
            "TimeoutMs": 5000,
            "ValidateOnly": False,
        }
        codes.append(
            waits.codes(waits.ask(connections, "CreatePartitions", extend, more), "Results")
        )
        gone = {
            "TopicNames": [f"{name}-False"],
            "Topics": [{"Name": f"{name}-False"}],
            "TimeoutMs": 5000,
        }
        gone.pop("Topics" if delete < 6 else "TopicNames")
        codes.append(waits.codes(waits.ask(connections, "DeleteTopics", delete, gone), "Responses"))
        expect((THROTTLED in codes) == (create > 5), f"errors of version {create}: {codes}")


def test_waiting(ctx):
    """Throttle times equal Apache Kafka's."""
    pair = Pair([broker.bootstrap for broker in _brokers(ctx)])
    pair.create("t")
    waits = Waits(pair)
    quotas = (
        ("producer_byte_rate", 20_000.0),
        ("consumer_byte_rate", 20_000.0),
        ("controller_mutation_rate", 5.0),
    )
    _set(pair, _entry(_entity(client_id=None), *quotas))
    connections = waits.connections()
    for version, size in ((3, 30_000), (8, 34_000), (11, 40_000)):
        waits.ask(connections, "Produce", version, _produce(size))
    connections = waits.connections()
    for version in (7, 11):
        answers = waits.ask(connections, "Fetch", version, _fetch())
        sizes = [
            sum(
                len(part["Records"] or b"")
                for topic in answer["Responses"]
                for part in topic["Partitions"]
            )
            for answer in answers
        ]
        assert sizes[1] == sizes[0], "bytes of records"
    _changes_of_partitions(waits)
    # The most specific quota applies.
    _set(
        pair,
        _entry(
            _entity(user="ANONYMOUS", client_id=f"client-{waits.clients + 1}"),
            ("producer_byte_rate", 1e9),
        ),
        _entry(_entity(user="ANONYMOUS"), ("producer_byte_rate", 10_000.0)),
    )
    for is_free in (True, False):
        answers = waits.ask(waits.connections(), "Produce", 11, _produce(30_000))
        assert [answer["ThrottleTimeMs"] == 0 for answer in answers] == [is_free] * 2, (
            "whether the responses are throttled"
        )


def _is_open(connection):
    readable, _, _ = select.select([connection.socket], [], [], 0)
    try:
        return not readable or connection.socket.recv(1, socket.MSG_PEEK) != b""
    except ConnectionResetError:
        return False


def test_fewer_connections(ctx):
    """A lower max.connections closes open connections."""
    pair = Pair([broker.bootstrap for broker in _brokers(ctx)])
    for side, address in enumerate(pair.addresses):
        silent = [Connection(pair.schemas, address) for _ in range(8)]
        for connection in silent:
            connection.call("Metadata", 1, {"Topics": []})
        limit = {
            "ResourceType": 4,
            "ResourceName": "",
            "Configs": [{"Name": "max.connections", "ConfigOperation": 0, "Value": "5"}],
        }
        pair.settled(
            side, "IncrementalAlterConfigs", 1, {"Resources": [limit], "ValidateOnly": False}
        )
        left = lambda: sum(map(_is_open, silent))
        # Apache Kafka's threads close connections in parallel, and may close a few more than
        # necessary.
        eventually(lambda: 1 <= left() <= 5, "no more than five are open")


def _rates(ctx, broker, topic):
    """Returns the rates of a producer and a consumer in bytes per second."""
    records, size = 7000, 1000
    sent = ctx.tool(
        "kafka-producer-perf-test",
        "--topic",
        topic,
        "--num-records",
        records,
        "--record-size",
        size,
        "--throughput",
        -1,
        "--command-property",
        "batch.size=100000",
        "linger.ms=20",
        broker=broker,
        timeout=120,
    )
    produced = (
        float(expect_match(r"^7000 records sent, ([\d.]+) records/sec", sent.out, sent).group(1))
        * size
    )
    started = time.monotonic()
    read = ctx.tool(
        "kafka-consumer-perf-test",
        "--topic",
        topic,
        "--num-records",
        records,
        "--timeout",
        60_000,
        "--hide-header",
        broker=broker,
        timeout=120,
    )
    expect_eq(read.lines[-1].split(", ")[4], str(records), "records read", read)
    return produced, records * size / (time.monotonic() - started)


@pytest.mark.timeout(1200)
def test_rates(ctx):
    """Java's producer and consumer reach the permitted rate, before and after a takeover."""
    brokers = _brokers(ctx)
    pair = Pair([broker.bootstrap for broker in brokers])
    _set(
        pair, _entry(_entity(user=None), ("producer_byte_rate", RATE), ("consumer_byte_rate", RATE))
    )
    topic = "measured"
    pair.create(topic)
    reached = [_rates(ctx, broker, topic) for broker in brokers]
    print(f"bytes a second, produced and consumed: Apache Kafka {reached[0]}, tested {reached[1]}")
    # The rate never exceeds the quota by much. With few windows, it can be somewhat below the quota
    # because of the way in which Kafka measures it.
    assert all(0.5 * RATE < rate < 1.25 * RATE for rates in reached for rate in rates), (
        f"rates {reached}"
    )
    _takeover(ctx, brokers)


def _takeover(ctx, brokers):
    """Exchanges the two brokers. Both must still have the quota, and write a new one for the
    other.
    """
    kinds = [broker.kind for broker in brokers]
    for turn, order in enumerate((kinds[::-1], kinds)):
        for broker, kind in zip(brokers, order, strict=False):
            broker.stop()
            broker.hand_over(kind).start()
        pair = Pair([broker.bootstrap for broker in brokers])
        expect_eq(_described(pair, 0), _described(pair, 1), "quotas after a takeover")
        expect_eq(len(_described(pair, 0)), 1 + turn, "quotas")
        pair.create(f"t{turn}")
        data = {
            "Name": f"t{turn}",
            "PartitionData": [{"Index": 0, "Records": batch([b"x" * 900_000])}],
        }
        connections = [Connection(pair.schemas, address) for address in pair.addresses]
        told = [
            [
                connection.call("Produce", 11, {"Acks": 1, "TimeoutMs": 5000, "TopicData": [data]})[
                    "ThrottleTimeMs"
                ]
                for _ in range(4)
            ]
            for connection in connections
        ]
        expect(all(max(waits) > 0 for waits in told), f"producers wait: {told}")
        _set(pair, _entry(_entity(user=f"after-{turn}"), ("request_percentage", 50.0)))
