"""Records the DescribeConfigs responses of Apache Kafka that src/core/config/describe_kafka.rs
expects from Ottla.
"""
# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from compat.lib.kafka_codec import Connection, Schemas

JAVA = ("java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp")
TIMEOUT_S = 180
RESOURCE_TYPES = {"TOPIC": 2, "BROKER": 4, "CLIENT_METRICS": 16, "GROUP": 32}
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
    address, data = (
        re.search(r"^listeners=PLAINTEXT://([^,]+)", settings, re.MULTILINE)[1],
        Path(re.search(r"^log.dirs=(.+)", settings, re.MULTILINE)[1]),
    )
    if data.exists():
        sys.exit(f"{data} exists, but {properties.name} needs it as a new log directory")
    with tempfile.TemporaryFile("w+") as log:
        java, output = (*JAVA, f"{libs}/*"), {"stdout": log, "stderr": log}
        try:
            subprocess.run(
                [
                    *java,
                    "kafka.tools.StorageTool",
                    "format",
                    "-t",
                    "A" * 20 + "_g",
                    "--standalone",
                    "-c",
                    properties,
                ],
                check=True,
                **output,
            )
            with subprocess.Popen([*java, "kafka.Kafka", properties], **output) as broker:
                try:
                    return _describe(_eventually(lambda: Connection(Schemas(libs), address)))
                finally:
                    broker.kill()
        except (AssertionError, OSError, subprocess.CalledProcessError) as error:
            log.seek(0)
            sys.exit(f"failed to record DescribeConfigs: {error}\n{log.read()[-3000:]}")
        finally:
            shutil.rmtree(data, ignore_errors=True)


def _eventually(attempt):
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return attempt()
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


def _resource(name):
    kind, name = name.split(":")
    return {"ResourceType": RESOURCE_TYPES[kind], "ResourceName": name}


def _describe(connection):
    topics = [
        {"Name": name.removeprefix("TOPIC:"), "NumPartitions": 1, "ReplicationFactor": 1}
        for name in RESOURCES
        if name.startswith("TOPIC:")
    ]
    created = connection.call("CreateTopics", 7, {"Topics": topics, "timeoutMs": 30_000})
    assert not any(topic["ErrorCode"] for topic in created["Topics"]), created
    for name, values in RESOURCES.items():
        configs = [
            {"Name": key, "ConfigOperation": 0, "Value": value} for key, value in values.items()
        ]
        altered = connection.call(
            "IncrementalAlterConfigs", 1, {"Resources": [{**_resource(name), "Configs": configs}]}
        )
        assert altered["Responses"][0]["ErrorCode"] == 0, altered
    # The broker applies the changes in order, after it has responded. When the last one is visible,
    # all are.
    _eventually(lambda: _rows(connection, [*RESOURCES][-1]))
    return [row for name in RESOURCES for row in _eventually(lambda: _rows(connection, name))]


def _rows(connection, resource):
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
    value = lambda entry: "~" if entry["Value"] is None else entry["Value"]
    return [
        "|".join(
            [
                resource,
                config["Name"],
                value(config),
                SOURCES[config["ConfigSource"]],
                "ro" if config["ReadOnly"] else "rw",
                "secret" if config["IsSensitive"] else "-",
                TYPES[config["ConfigType"]],
                ";".join(
                    f"{SOURCES[synonym['Source']]}:{synonym['Name']}={value(synonym)}"
                    for synonym in config["Synonyms"]
                ),
            ]
        )
        for config in configs
    ]
