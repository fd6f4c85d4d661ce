"""The image `ottla:strimzi` in the pods of Strimzi, with the calls of its operator."""

import json
import os
import re
from pathlib import Path

import pytest

from compat.lib.harness import eventually, expect, expect_eq, expect_in
from compat.lib.paths import KAFKA_HOME
from compat.packaging.kubernetes.strimzi import COMBINED, Cluster

pytestmark = [
    pytest.mark.ottla,
    pytest.mark.containers,
    pytest.mark.alone,
    pytest.mark.timeout(2400),
]
TOOLS = "org.apache.kafka.tools"


def admin(cluster, tool, address, *arguments):
    """Runs a tool of Apache Kafka with the operator's certificate. Port 9090 selects a
    controller.
    """
    option = "--bootstrap-controller" if address.endswith("9090") else "--bootstrap-server"
    connection = (
        option,
        address,
        "--config" if tool.endswith("ClusterTool") else "--command-config",
        cluster.client,
    )
    arguments = (
        (*arguments, *connection) if tool.endswith("ClusterTool") else (*connection, *arguments)
    )
    return cluster.namespace.run(
        "java", "-XX:TieredStopAtLevel=1", "-cp", f"{KAFKA_HOME}/libs/*", tool, *arguments
    ).out


def test_operator_calls(ctx, release):
    """Each role starts, DescribeConfigs matches the file, and the agent and the metrics respond."""
    cluster = Cluster(ctx, release, ["controller", COMBINED, "controller", "broker"])
    cluster.env["KAFKA_JMX_EXPORTER_ENABLED"] = "true"
    cluster.start()
    for node, port in ((0, 9090), (1, 9091), (3, 9091)):
        address, config = f"{cluster.host(node)}:{port}", cluster.config(node)
        described = admin(
            cluster,
            f"{TOOLS}.ConfigCommand",
            address,
            "--describe",
            "--all",
            "--entity-type",
            "brokers",
            "--entity-name",
            node,
        )
        entries = re.findall(
            r"^  (\S+)=(.*) sensitive=false synonyms=\{(.*)\}$", described, re.MULTILINE
        )
        expect(len(entries) > 200, described)
        for key, value, synonyms in entries:
            if key in config:
                expect_eq(value, str(config[key]), key)
            elif not key.startswith("ottla.") and key != "broker.id":
                expect(f"STATIC_BROKER_CONFIG:{key}=" not in synonyms, f"{key} is not in the file")
        expect_eq(cluster.agent(node), '{"brokerState":3}')
        expect_eq(cluster.agent(node, has_certificate=False), "")
    pages = [release.http(cluster.host(node), 9404, "/metrics")[1] for node in range(4)]
    states = [re.search(r'current_state="(\w+)"', page)[1] for page in pages]
    expect_eq(sorted(states), ["follower", "follower", "leader", "observer"])
    for state, page in zip(states, pages, strict=True):
        own = (
            ("metrics_append_records_rate", "metrics_commit_latency_avg")
            if state == "leader"
            else ("metrics_fetch_records_rate", "channelmetrics_incoming_byte")
        )
        for name in own:
            expect(
                float(re.search(rf"^own_raft{name} (\S+)", page, re.MULTILINE)[1]) > 0,
                f"{name} of the {state}",
            )
    controller, broker = f"{cluster.host(0)}:9090", f"{cluster.host(3)}:9091"
    expect_eq(
        len(
            re.findall(
                "Leader|Follower",
                admin(
                    cluster,
                    f"{TOOLS}.MetadataQuorumCommand",
                    controller,
                    "describe",
                    "--replication",
                ),
            )
        ),
        3,
    )
    expect(
        re.search(
            r"metadata.version.*FinalizedVersionLevel: 4.3-IV0",
            admin(cluster, f"{TOOLS}.FeatureCommand", broker, "describe"),
        ),
        "the version differs",
    )
    admin(
        cluster,
        f"{TOOLS}.ConfigCommand",
        broker,
        "--alter",
        "--entity-type",
        "users",
        "--entity-default",
        "--add-config",
        "producer_byte_rate=1000000",
    )
    admin(
        cluster,
        f"{TOOLS}.ConfigCommand",
        broker,
        "--alter",
        "--entity-type",
        "brokers",
        "--entity-name",
        3,
        "--add-config",
        "log.cleaner.threads=2",
    )
    release.kubectl("delete", "pod", "c-pool-3")
    broker = f"{cluster.host(1)}:9091"
    expect(
        re.search(
            r"^3 .* fenced",
            admin(
                cluster,
                f"{TOOLS}.ClusterTool",
                broker,
                "list-endpoints",
                "--include-fenced-brokers",
            ),
            re.MULTILINE,
        ),
        "broker 3 is missing",
    )
    admin(cluster, f"{TOOLS}.ClusterTool", broker, "unregister", "--id", 3)


def test_changes_of_one_node(ctx, release):
    """The metadata log follows its volume, the Metrics Reporter has its names, and a plugin is
    refused with Strimzi's field.
    """
    cluster = Cluster(ctx, release, [COMBINED])
    cluster.start()
    expect_in(
        "supports this configuration",
        release.kubectl("exec", "c-pool-0", "--", "/usr/bin/ottla", "strimzi", "check").out,
    )
    cluster.ottla("topic", "create", "t")
    cluster.ottla("produce", "t", "value")
    cluster.settings = {
        "metadata.log.dir": "/var/lib/kafka/data-1/kafka-log0",
        "prometheus.metrics.reporter.listener.enable": "true",
        "prometheus.metrics.reporter.listener": "http://:9404",
        "prometheus.metrics.reporter.allowlist": "kafka_server_raft.*,kafka_server_.*bytesinpersec",
    }
    cluster.start()
    expect_eq(cluster.ottla("consume", "t", "--exit").out, "value\n")
    page = release.http(cluster.host(0), 9404, "/metrics")[1]
    expect(
        "bytesinpersec_total" in page
        and 'raft_metrics_current_state_info{current_state="leader"}' in page
        and "bytesout" not in page,
        page,
    )
    release.kubectl(
        "exec",
        "c-pool-0",
        "--",
        "/bin/cp",
        "-r",
        "/var/lib/kafka/data-1/kafka-log0/__cluster_metadata-0",
        "/var/lib/kafka/data-0/kafka-log0",
    )
    cluster.launch(0)
    eventually(
        lambda: "Delete the outdated one" in json.dumps(release.get("pod", "c-pool-0")["status"]),
        "two metadata logs are refused",
        60,
        interval_s=1,
    )
    cluster.settings = {
        "client.quota.callback.class": "io.strimzi.kafka.quotas.StaticQuotaCallback",
        "authorizer.class.name": "io.strimzi.KeycloakAuthorizer",
    }
    cluster.launch(0)
    eventually(
        lambda: re.search(
            "spec.kafka.quotas.*spec.kafka.authorization",
            json.dumps(release.get("pod", "c-pool-0")["status"]),
        ),
        "the status has both fields",
        60,
        interval_s=1,
    )


def test_log_levels_and_recovery(ctx, release):
    """A new log level applies without a restart. During log recovery, the agent reports the state
    in which the operator waits.
    """
    cluster = Cluster(ctx, release, [COMBINED])
    cluster.start()
    cluster.ottla("topic", "create", "t")
    cluster.write_config_map(0, "DEBUG")
    # The kubelet would otherwise update the volume only after a minute.
    release.kubectl("annotate", "pod", "c-pool-0", "changed=true")
    eventually(
        lambda: (
            cluster.ottla("topic", "list") and " DEBUG " in release.kubectl("logs", "c-pool-0").out
        ),
        "the level applies",
        120,
        interval_s=2,
    )
    volume = Path(
        release.get("pv", release.get("pvc", "data-1-0")["spec"]["volumeName"])["spec"]["local"][
            "path"
        ]
    )
    release.kubectl("delete", "pod", "c-pool-0")
    # Recovery blocks when it opens this file.
    checkpoint = volume / "kafka-log0/recovery-point-offset-checkpoint"
    checkpoint.unlink(missing_ok=True)
    os.mkfifo(checkpoint)
    cluster.launch(0)
    eventually(
        lambda: cluster.agent(0) == '{"brokerState":2}',
        "the agent reports the recovery",
        120,
        interval_s=1,
    )


def test_from_apache_kafka_and_back(ctx, release):
    """The volumes move one pod at a time, under load, with the records, an offset, the ACLs and a
    user.
    """
    cluster = Cluster(ctx, release, [COMBINED] * 3)
    cluster.settings["min.insync.replicas"] = 2
    cluster.start(is_kafka=True)
    cluster.ottla("topic", "create", "load", "-p", 3, "-r", 3)
    cluster.ottla("user", "create", "app", input="secret\n")
    cluster.ottla("acl", "allow", "app", "all", "topic:load", "group:*")
    cluster.ottla("produce", "load", "first", "-p", 0)
    cluster.ottla("consume", "load", "--group", "g", "--from", "start", "-c", 1)
    login = {
        "bootstrap.servers": cluster.brokers(9092),
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "app",
        "sasl.password": "secret",
    }
    for is_kafka in (False, True):
        with release.load("to Apache Kafka" if is_kafka else "to Ottla", **login):
            for node in range(3):
                cluster.launch(node, is_kafka)
                cluster.wait_until_healthy()
        expect(
            re.search(r"^load +0 +1 ", cluster.ottla("group", "describe", "g").out, re.MULTILINE),
            "the offset is lost",
        )
