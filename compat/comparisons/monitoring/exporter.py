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


def start(ctx, kind, options):
    """Returns a cluster of a combined node, which has these KAFKA_OPTS, and a broker. The combined
    node leads all internal topics.
    """
    cluster = MixedCluster(ctx, controllers=0)
    node = cluster.add_voter(COMBINED, 1, kind)
    node.env["KAFKA_OPTS"] = options
    # Ottla reports the quota of a client only while its windows have samples.
    node.start({"quota.window.size.seconds": 3600})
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
    cluster.broker(kind, 2)
    cluster.wait_for_broker_count(2)
    ctx.tool(
        "kafka-topics", "--create", "--topic", TOPIC, "--replica-assignment", "1:2,2:1", broker=node
    )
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
    return node


class Judge:
    """Apache Kafka with a JMX port."""

    def __init__(self, ctx):
        self.ctx, (self.port,) = ctx, free_ports(1)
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
    types, found = dict(re.findall(r"^# TYPE (\S+) (\w+)", page, re.MULTILINE)), {}
    for name, labels, value in re.findall(r"^([\w:]+)(\{.*\})? (\S+)$", page, re.MULTILINE):
        if not name.startswith(("jmx_", "ottla_", "process_")):
            found[
                name,
                types.get(name),
                tuple(sorted(re.findall(r'(\w+)="((?:[^"\\]|\\.)*)"', labels))),
            ] = float(value)
    return found
