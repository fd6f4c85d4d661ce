"""Records the DescribeConfigs responses of Apache Kafka that src/core/config/describe_kafka.rs
expects from Ottla.
"""

import re
import shutil
import subprocess
import sys
import tempfile
import time
from functools import partial
from pathlib import Path

from compat.lib.kafka_codec import Connection, Schemas

JAVA = ("java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp")
TIMEOUT_S = 180
RESOURCE_TYPES = {"TOPIC": 2, "BROKER": 4, "CLIENT_METRICS": 16, "GROUP": 32}
CLUSTER_ID = "AAAAAAAAAAAAAAAAAAAA_g"
SET_CONFIG = 0
# The names of the values of `ConfigSource` and `ConfigType`, in the order of their ids.
SOURCES = (
    "UNKNOWN",
    "DYNAMIC_TOPIC_CONFIG",
    "DYNAMIC_BROKER_CONFIG",
    "DYNAMIC_DEFAULT_BROKER_CONFIG",
    "STATIC_BROKER_CONFIG",
    "DEFAULT_CONFIG",
    "DYNAMIC_BROKER_LOGGER_CONFIG",
    "DYNAMIC_CLIENT_METRICS_CONFIG",
    "DYNAMIC_GROUP_CONFIG",
)
TYPES = (
    "UNKNOWN",
    "BOOLEAN",
    "STRING",
    "INT",
    "SHORT",
    "LONG",
    "DOUBLE",
    "LIST",
    "CLASS",
    "PASSWORD",
)
# The described resources with their dynamic values. describe_kafka.rs sets the same values.
RESOURCES = {
    "TOPIC:t": {"retention.ms": "1000", "cleanup.policy": "compact, delete"},
    "TOPIC:internal": {"internal.segment.bytes": "5000"},
    "BROKER:1": {
        "message.max.bytes": "3000000",
        "num.io.threads": "9",
        "log.roll.jitter.ms": "5",
        "leader.replication.throttled.rate": "1000",
    },
    "BROKER:": {
        "message.max.bytes": "2000000",
        "log.retention.ms": "2000",
        "log.flush.interval.ms": "77",
        "my.own": "x",
    },
    "GROUP:g": {
        "consumer.session.timeout.ms": "50000",
        "share.auto.offset.reset": "earliest",
        "streams.task.offset.interval.ms": "20000",
    },
    "GROUP:none": {},
    "CLIENT_METRICS:m": {"interval.ms": "1000", "match": "client_id=a"},
}


def record(libs, properties):
    """Starts a broker with these jars and this file, and returns one row for each key of each
    resource.
    """
    settings = properties.read_text()
    address = re.search(r"^listeners=PLAINTEXT://([^,]+)", settings, re.MULTILINE)[1]
    data_dir = Path(re.search(r"^log.dirs=(.+)", settings, re.MULTILINE)[1])
    if data_dir.exists():
        sys.exit(f"{data_dir} exists, but {properties.name} needs it as a new log directory")

    with tempfile.TemporaryFile("w+") as log:
        try:
            return _describe_new_broker(libs, properties, address, log)
        except (AssertionError, OSError, subprocess.CalledProcessError) as error:
            log.seek(0)
            sys.exit(f"failed to record DescribeConfigs: {error}\n{log.read()[-3000:]}")
        finally:
            shutil.rmtree(data_dir, ignore_errors=True)


def _describe_new_broker(libs, properties, address, log):
    java = (*JAVA, f"{libs}/*")
    format_arguments = ["format", "-t", CLUSTER_ID, "--standalone", "-c", properties]
    subprocess.run(
        [*java, "kafka.tools.StorageTool", *format_arguments], check=True, stdout=log, stderr=log
    )

    with subprocess.Popen([*java, "kafka.Kafka", properties], stdout=log, stderr=log) as broker:
        try:
            connection = _eventually(lambda: Connection(Schemas(libs), address))
            _create_topics(connection)
            _set_dynamic_values(connection)
            return _describe_resources(connection)
        finally:
            broker.kill()


def _eventually(attempt):
    """Repeats the function while it fails an assertion or cannot reach the broker."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return attempt()
        except AssertionError, OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


def _resource(name):
    kind, name = name.split(":")
    return {"ResourceType": RESOURCE_TYPES[kind], "ResourceName": name}


def _create_topics(connection):
    topics = [
        {"Name": name.removeprefix("TOPIC:"), "NumPartitions": 1, "ReplicationFactor": 1}
        for name in RESOURCES
        if name.startswith("TOPIC:")
    ]
    created = connection.call("CreateTopics", 7, {"Topics": topics, "timeoutMs": 30_000})
    assert not any(topic["ErrorCode"] for topic in created["Topics"]), created


def _set_dynamic_values(connection):
    for name, values in RESOURCES.items():
        configs = [
            {"Name": key, "ConfigOperation": SET_CONFIG, "Value": value}
            for key, value in values.items()
        ]
        altered = connection.call(
            "IncrementalAlterConfigs", 1, {"Resources": [{**_resource(name), "Configs": configs}]}
        )
        assert altered["Responses"][0]["ErrorCode"] == 0, altered


def _describe_resources(connection):
    # The broker applies the changes in order, after it has responded. When the last one is visible,
    # all are.
    last_resource = list(RESOURCES)[-1]
    _eventually(partial(_rows, connection, last_resource))

    rows = []
    for resource in RESOURCES:
        rows += _eventually(partial(_rows, connection, resource))
    return rows


def _rows(connection, resource):
    """Returns the rows of a resource. Fails while the broker lacks some of its dynamic values."""
    response = connection.call(
        "DescribeConfigs", 4, {"Resources": [_resource(resource)], "IncludeSynonyms": True}
    )
    configs = sorted(response["Results"][0]["Configs"], key=lambda config: config["Name"])
    dynamic = {
        config["Name"]
        for config in configs
        if SOURCES[config["ConfigSource"]].startswith("DYNAMIC")
    }
    assert configs and dynamic >= RESOURCES[resource].keys(), (
        f"{resource} lacks dynamic values: {RESOURCES[resource].keys() - dynamic}"
    )
    return [_row(resource, config) for config in configs]


def _row(resource, config):
    synonyms = [
        f"{SOURCES[synonym['Source']]}:{synonym['Name']}={_value_text(synonym)}"
        for synonym in config["Synonyms"]
    ]
    columns = [
        resource,
        config["Name"],
        _value_text(config),
        SOURCES[config["ConfigSource"]],
        "ro" if config["ReadOnly"] else "rw",
        "secret" if config["IsSensitive"] else "-",
        TYPES[config["ConfigType"]],
        ";".join(synonyms),
    ]
    return "|".join(columns)


def _value_text(entry):
    return "~" if entry["Value"] is None else entry["Value"]
