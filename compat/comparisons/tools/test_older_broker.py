"""Ottla's commands and tools with a broker of Apache Kafka 3.9, which lacks some of the APIs that
they use.
"""

import os

import pytest

from compat.lib.harness import expect, expect_in
from compat.lib.toolchains import older_kafka

RELEASE = "3.9"
SETTINGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
}
# Commands with a part of their output.
COMMANDS = [
    ("topic create orders --partitions 2", "created orders"),
    ("produce orders --key a one --transactional --compression zstd", ""),
    ("consume orders --exit --set isolation.level=read_committed", "one"),
    ("consume orders --exit --group billing", "one"),
    ("group list --type classic", "billing"),
    ("group seek billing --to start --yes", "moved group billing"),
    ("group describe billing", "orders"),
    ("group delete billing --yes", "deleted group billing"),
    ("config set topic/orders retention.ms=100000 --yes", "is now 100000"),
    ("topic describe orders", "retention.ms=100000"),
    ("acl allow alice read topic:orders", "alice"),
    ("quota set --user alice producer_byte_rate=1000", "alice"),
    ("txn list", "CompleteCommit"),
    ("log-dirs", "online"),
    ("cluster quorum", "leader"),
    ("cluster health", "healthy"),
    ("kafka-topics --describe --topic orders --bootstrap-server {server}", "PartitionCount: 2"),
    (
        "kafka-consumer-groups --describe --group none --bootstrap-server {server}",
        "Consumer group 'none' does not exist.",
    ),
    ("topic create unused", "created unused"),
    ("topic delete unused --yes", "deleted unused"),
]
# Commands that need a newer broker, with the release that the error names.
TOO_NEW = [
    ("config get group/billing", "4.0"),
    ("consume orders --exit --group billing --set group.protocol=consumer", "4.0"),
    ("kafka-transactions --bootstrap-server {server} list --transactional-id-pattern a.*", "4.1"),
]


@pytest.mark.ottla
def test_older_broker(ctx):
    """Commands and tools: Apache Kafka 3.9."""
    broker = ctx.new_broker(SETTINGS, kind="kafka", start=False)
    broker.jars = older_kafka(RELEASE)
    broker.overrides.update(
        {
            "controller.quorum.voters": f"1@{broker.controller}",
            "controller.quorum.bootstrap.servers": "",
        }
    )
    broker.write_properties()
    ctx.product(
        "format",
        "-t",
        broker.cluster_id,
        "--release-version",
        RELEASE,
        "-c",
        broker.properties_path,
    )
    broker.start()

    def run(command, rc):
        words = command.format(server=broker.bootstrap).split()
        return ctx.sh(
            os.environ["OTTLA_BIN"], *words, env={"OTTLA_BROKERS": broker.bootstrap}, rc=rc
        )

    for command, output in COMMANDS:
        result = run(command, 0)
        expect_in(output, result.all, result)
    for command, release in TOO_NEW:
        result = run(command, None)
        expect(result.rc == 1, f"{command} does not fail", result)
        expect_in(f"Apache Kafka {release}", result.all, result)
