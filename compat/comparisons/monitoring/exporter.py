"""Clusters of Apache Kafka and of Ottla after the same load, and the real JMX exporter."""

import json
import re
import shutil
from pathlib import Path

from compat.lib.build import maven_jars
from compat.lib.cluster.base import COMBINED
from compat.lib.cluster.mixed import MixedCluster
from compat.lib.jvm import java_command
from compat.lib.ports import free_ports

HERE = Path(__file__).resolve().parent
# Versions of the exporter, with the versions of the Prometheus client that they contain.
VERSIONS = {"0.20.0": "1.3.1", "1.0.1": "1.3.1", "1.7.0": "1.9.0"}
TOPIC = "orders.eu-1"

# The text format of Prometheus: `# TYPE name type`, and `name{label="text",...} value`.
TYPE_LINE = re.compile(r"^# TYPE (\S+) (\w+)", re.MULTILINE)
SAMPLE_LINE = re.compile(r"^([\w:]+)(\{.*\})? (\S+)$", re.MULTILINE)
LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')
NOT_FROM_MBEANS = ("jmx_", "ottla_", "process_")


def start(ctx, kind, options):
    """Starts a cluster of a combined node and a broker, and runs a load that makes it register many
    kinds of metrics. Returns the combined node, which has `options` as its KAFKA_OPTS.
    """
    cluster = MixedCluster(ctx, controllers=0)
    node = cluster.add_voter(COMBINED, 1, kind)
    node.env["KAFKA_OPTS"] = options
    # Ottla reports the quota of a client only while its windows have samples.
    node.start({"quota.window.size.seconds": 3600})

    # This creates the internal topics before the second broker starts, so the node leads them all.
    _use_coordinators(ctx, node)
    cluster.broker(kind, 2)
    cluster.wait_for_broker_count(2)

    ctx.tool(
        "kafka-topics", "--create", "--topic", TOPIC, "--replica-assignment", "1:2,2:1", broker=node
    )
    _set_quotas(ctx, node)
    _produce_and_consume(ctx, node)
    return node


def _use_coordinators(ctx, node):
    """Writes records in a transaction, and reads them as a member of a classic group."""
    ctx.tool("kafka-topics", "--create", "--topic", "first", broker=node)
    ctx.tool(
        "kafka-producer-perf-test",
        "--topic",
        "first",
        "--num-records",
        10,
        "--record-size",
        10,
        "--throughput",
        -1,
        "--transaction-duration-ms",
        100,
        broker=node,
    )
    ctx.consume("first", 10, "--group", "classic", broker=node)


def _set_quotas(ctx, node):
    """Sets each kind of quota, so that its metrics exist. The load stays far below the limits."""
    for entity, quota in (
        ("users", "producer_byte_rate"),
        ("clients", "consumer_byte_rate"),
        ("clients", "request_percentage"),
    ):
        ctx.tool(
            "kafka-configs",
            "--alter",
            "--entity-type",
            entity,
            "--entity-default",
            "--add-config",
            f"{quota}=10000000",
            broker=node,
        )
    ctx.tool(
        "kafka-configs",
        "--alter",
        "--entity-type",
        "topics",
        "--entity-name",
        TOPIC,
        "--add-config",
        "follower.replication.throttled.replicas=*",
        broker=node,
    )


def _produce_and_consume(ctx, node):
    """Writes records to TOPIC, and reads them with the consumer protocol of KIP-848."""
    ctx.produce(
        TOPIC, [f"{key}\tv" for key in range(20)], "--property", "parse.key=true", broker=node
    )
    ctx.consume(
        TOPIC,
        20,
        "--group",
        "modern",
        "--command-property",
        "group.protocol=consumer",
        "--command-property",
        "client.id=app:1",
        broker=node,
    )


class Judge:
    """Apache Kafka with a JMX port. The series that the real exporter reads from it are the
    reference for those of Ottla.
    """

    def __init__(self, ctx):
        self.ctx = ctx
        (self.port,) = free_ports(1)

        remote = {"port": self.port, "host": "127.0.0.1", "authenticate": "false", "ssl": "false"}
        options = " ".join(
            f"-Dcom.sun.management.jmxremote.{key}={value}" for key, value in remote.items()
        )
        self.node = start(ctx, "kafka", f"{options} -Djava.rmi.server.hostname=127.0.0.1")

    def scrape(self, version, files, attributes=None):
        """Returns the series for each configuration file. `attributes` restricts them to these
        attributes of each object name.
        """
        jars = maven_jars(
            f"jmx-exporter-{version}",
            HERE / "exporter.pom.xml",
            f"-Dexporter.version={version}",
            f"-Dclient.version={VERSIONS[version]}",
        )

        # Scrape.java writes each result next to its configuration file, so it gets copies.
        copies = [shutil.copy(file, self.ctx.work_dir / f"{version}-{file.name}") for file in files]
        selection = self.ctx.work_dir / "attributes.json"
        selection.write_text(json.dumps(attributes))
        self.ctx.sh(
            *java_command("-Xmx512m", "-cp", f"{jars}/*", str(HERE / "Scrape.java")),
            f"127.0.0.1:{self.port}",
            selection,
            *copies,
            timeout=600,
        )
        return [series(Path(f"{copy}.txt").read_text()) for copy in copies]


def series(page):
    """Returns the value of each series of an MBean, by its name, type and labels."""
    types = dict(TYPE_LINE.findall(page))
    values = {}
    for name, label_text, value in SAMPLE_LINE.findall(page):
        if name.startswith(NOT_FROM_MBEANS):
            continue
        labels = tuple(sorted(LABEL.findall(label_text)))
        values[name, types.get(name), labels] = float(value)
    return values
