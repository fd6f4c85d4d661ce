"""`ottla zookeeper`: the procedure of docs/operating/zookeeper.md, with real brokers and
ZooKeeper.
"""

import json
import os
import re
import shutil
import subprocess
import time

import pytest

from compat.comparisons.migration.zookeeper import (
    NODE_LOGIN,
    Application,
    Node,
    ZooKeeper,
    program,
    start,
    wait_in_sync,
    write,
)
from compat.lib.cluster.inter_node import SCRAM
from compat.lib.harness import eventually
from compat.lib.jvm import java_command
from compat.lib.paths import KAFKA_HOME
from compat.lib.toolchains import older_kafka

pytestmark = [pytest.mark.ottla, pytest.mark.timeout(1200)]
USER = "bob+1@EXAMPLE.COM"
GCM = {"password.encoder.cipher.algorithm": "AES/GCM/NoPadding", "password.encoder.key.length": 256}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("release", "security", "settings", "successor"),
    [
        pytest.param("2.4", (), {}, "3.9", id="2.4"),
        pytest.param("2.8", ("digest",), {"inter.broker.protocol.version": "2.7"}, None, id="2.8"),
        pytest.param("3.3", ("kerberos",), {}, None, id="3.3"),
        pytest.param("3.6", ("tls", "digest"), GCM, "4.4", id="3.6"),
        pytest.param("3.9", ("tls",), {}, "3.9", id="3.9"),
    ],
)
def test_import(ctx, release, security, settings, successor):
    """Three brokers are imported with an open transaction, a crashed broker and a reassignment.
    Release 3.9 gets a dedicated controller.
    """
    zookeeper = ZooKeeper(ctx, release, security)
    first, second, third = brokers = [
        Node(ctx, release, zookeeper, node_id, settings) for node_id in (1, 2, 3)
    ]
    dedicated = [Node(ctx, release, zookeeper, 3000, settings)] if release == "3.9" else []
    nodes, export = brokers + dedicated, ctx.work_dir / "cluster.export"
    # The first broker becomes the controller, which accepts a move to a crashed broker until its
    # session ends.
    start([first])
    start(brokers)
    application = Application(ctx, brokers)
    application.run(*["write", "commit", "write", "abort"] * 5)
    token = application.run("token")
    add_metadata(ctx, first, zookeeper, release)
    eventually(
        lambda: any(
            "table 0" in path.read_text()
            for path in ctx.work_dir.glob("*/*/cleaner-offset-checkpoint")
        ),
        "the table is compacted",
    )

    voters = ",".join(f"{node.id}@{node.controller}" for node in dedicated or brokers)
    for node in nodes:
        role = ["--dedicated-controller", node.id] if node in dedicated else []
        node.zookeeper(
            "check", node.old_config, "--output", node.new_config, "--controllers", voters, *role
        )
    assert "user_dynamic" in first.new_config.read_text()
    exporting = ("export", first.old_config, first.new_config, "--output", export)
    assert "broker 2 is running" in first.zookeeper(*exporting, rc=1).err
    if security and "tls" not in security:
        assert (
            "no permission to read" in first.zookeeper(*exporting, rc=1, env={"KAFKA_OPTS": ""}).err
        )
    assert not export.exists()

    before = application.read()
    application.run("write")
    third.kill9()
    application.run("move")
    second.stop()
    first.stop()
    eventually(
        lambda: first.zookeeper(*exporting),
        "the session of the crashed broker ends",
        timeout_s=30,
        interval_s=1,
    )
    compare_with_kafka(ctx, zookeeper, first, export)
    zookeeper.stop()
    for node in nodes * 2:
        node.zookeeper("import", export, node.new_config)
        node.kind, node.config = "ottla", node.new_config
    start(brokers, dedicated)

    wait_in_sync(ctx, first)
    assert application.read() == before
    application.run("commit", "write", "abort", "write", "commit")
    after = application.read()
    assert (
        "Replicas: 3\t"
        in ctx.tool("kafka-topics", "--describe", "--topic", "moving", broker=first).out
    )
    assert visible_topics(ctx, first, f'username="{USER}" password="bob-secret"') == ["events"]
    assert "table" in visible_topics(
        ctx, first, f'username="{token[0]}" password="{token[1]}" tokenauth="true"'
    )
    assert "is in use" in first.zookeeper("import", export, first.new_config, rc=1).err
    for node in nodes:
        node.stop()
        node.kind, node.jars = (
            "kafka",
            older_kafka("3.9") if successor == "3.9" else KAFKA_HOME / "libs",
        )
    assert (
        "already run with KRaft" in first.zookeeper("import", "--undo", first.new_config, rc=1).err
    )
    if successor:
        start(brokers, dedicated)
        assert application.read() == after
        application.run("write", "commit")
        application.read()


def add_metadata(ctx, node, zookeeper, release):
    for acl in (
        [
            "--allow-principal",
            f"User:{USER}",
            "--operation",
            "Read",
            "--topic",
            "eve",
            "--topic",
            "tab",
            "--resource-pattern-type",
            "prefixed",
        ],
        ["--deny-principal", "User:*", "--deny-host", "127.0.0.1", "--topic", "table"],
        [
            "--allow-principal",
            "User:CN=a b,O=c",
            "--operation",
            "Describe",
            "--cluster",
            "--group",
            "*",
            "--transactional-id",
            "t",
        ],
    ):
        ctx.tool("kafka-acls", "--add", "--force", *acl, broker=node)
    for entity, config in (
        (["--broker-defaults"], "log.retention.ms=1000000000"),
        (
            ["--broker", node.id],
            f'listener.name.internal.plain.sasl.jaas.config=[{NODE_LOGIN} user_dynamic="x";]',
        ),
    ):
        ctx.tool("kafka-configs", "--alter", *entity, "--add-config", config, broker=node)
    user, clients = (
        ["--entity-type", "users", "--entity-name", USER],
        ["--entity-type", "clients", "--entity-default"],
    )
    for entity, config in (
        (user, "SCRAM-SHA-256=[password=bob-secret]"),
        (user + clients, "producer_byte_rate=100000"),
        (clients, "request_percentage=900.5"),
    ):
        change = ["--alter", *entity, "--add-config", config]
        if release == "2.4":
            ctx.sh(
                *java_command(
                    "-Xmx128m",
                    "-cp",
                    f"{node.jars}/*",
                    "kafka.admin.ConfigCommand",
                    "--zookeeper",
                    zookeeper.settings["zookeeper.connect"],
                    *change,
                )
            )
        else:
            ctx.tool("kafka-configs", *change, broker=node)
    if release != "2.4":
        ctx.tool(
            "kafka-configs",
            "--alter",
            "--ip",
            "10.0.0.1",
            "--add-config",
            "connection_creation_rate=7",
            broker=node,
        )


def compare_with_kafka(ctx, zookeeper, node, export):
    """The records equal those of Apache Kafka's migration, except for epochs, leaders, generated
    ids and a removed setting.
    """
    records, topics = {"kafka": [], "ottla": []}, {}
    for line in ctx.sh(*program("Judge", node.old_config, export, options=zookeeper.options)).lines:
        source, kind, text = line.split(" ", 2)
        fields = json.loads(text)
        if "topicId" in fields:
            fields["topicId"] = topics.setdefault(fields["topicId"], fields.get("name"))
        fields.get("entity", []).sort(key=str)
        for key in ("id", "leader", "leaderEpoch", "partitionEpoch", "directories", "brokerId"):
            fields.pop(key, None)
        if fields.get("name") not in ("metadata.version", "message.downconversion.enable"):
            records[source].append(f"{kind} {fields}")
    assert sorted(records["ottla"]) == sorted(records["kafka"])
    assert len({record.split()[0] for record in records["ottla"]}) == 8
    assert any("'addingReplicas': [3]" in record for record in records["ottla"])


def visible_topics(ctx, node, login):
    config = write(
        ctx.work_dir / "user.properties",
        {
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.jaas.config": f"{SCRAM} {login};",
        },
    )
    return ctx.tool(
        "kafka-topics", "--bootstrap-server", node.internal, "--command-config", config, "--list"
    ).lines


@pytest.mark.parametrize("release", ["2.4", pytest.param("3.9", marks=pytest.mark.ci)])
def test_undo(ctx, release):
    """The old broker refuses imported directories, and runs again after the undo. The export is
    then outdated.
    """
    zookeeper = ZooKeeper(ctx, release)
    node, export = Node(ctx, release, zookeeper, 1, {}), ctx.work_dir / "cluster.export"
    start([node])
    ctx.produce("t", ["old"], broker=node)
    node.zookeeper(
        "check",
        node.old_config,
        "--output",
        node.new_config,
        "--controllers",
        f"1@{node.controller},2@localhost:1",
    )
    node.stop()
    node.zookeeper("export", node.old_config, node.new_config, "--output", export)
    node.zookeeper("import", export, node.new_config)
    assert node.launch().process.wait(120) != 0

    node.kind, node.config = "ottla", node.new_config
    node.launch()
    eventually(
        lambda: "connecting to the controller quorum" in node.log_text(),
        "the node waits for the other voter",
    )
    node.stop()
    node.zookeeper("import", "--undo", node.new_config)
    node.kind, node.config = "kafka", node.old_config
    start([node])
    assert ctx.read("t", broker=node) == [("null", "old")]
    node.stop()
    assert "Export again" in node.zookeeper("import", export, node.new_config, rc=1).err


@pytest.mark.slow
def test_old_export_and_missing_broker(ctx):
    """A broker refuses a controller with an older export. With the right one, it removes a broker
    that never starts from the ISR.
    """
    zookeeper = ZooKeeper(ctx, "2.8")
    node, missing, controller = (
        Node(ctx, "2.8", zookeeper, node_id, {"replica.lag.time.max.ms": 3000})
        for node_id in (1, 2, 3000)
    )
    old, new = ctx.work_dir / "old.export", ctx.work_dir / "new.export"
    for export in (old, new):
        start([node, missing])
        ctx.tool(
            "kafka-topics",
            "--create",
            "--topic",
            export.stem,
            "--replica-assignment",
            "1:2",
            broker=node,
        )
        ctx.produce(export.stem, ["first"], broker=node)
        for checked, role in ((node, []), (controller, ["--dedicated-controller", 3000])):
            checked.zookeeper(
                "check",
                checked.old_config,
                "--output",
                checked.new_config,
                "--controllers",
                f"3000@{controller.controller}",
                *role,
            )
        node.kill9()
        missing.kill9()
        eventually(
            lambda export=export: node.zookeeper(
                "export", node.old_config, node.new_config, "--output", export
            ),
            "the sessions end",
            timeout_s=30,
            interval_s=1,
        )
    for imported, export in ((node, new), (controller, old)):
        imported.zookeeper("import", export, imported.new_config)
        imported.kind, imported.config = "ottla", imported.new_config
        imported.launch()
    assert node.process.wait(60) != 0
    assert "imported an older export" in node.log_text()

    controller.stop()
    for imported in (node, controller):
        shutil.rmtree(imported.data_dir / "__cluster_metadata-0")
        imported.zookeeper("import", "--undo", imported.new_config)
        imported.zookeeper("import", new, imported.new_config)
    start([node], [controller])
    eventually(
        lambda: (
            "Isr: 1\t" in ctx.tool("kafka-topics", "--describe", "--topic", "new", broker=node).out
        ),
        "the ISR shrinks",
    )
    ctx.produce("new", ["second"], broker=node)
    assert ctx.read("new", broker=node) == [("null", "first"), ("null", "second")]
    node.stop()
    shutil.rmtree(node.data_dir / "__cluster_metadata-0")
    assert "already run with KRaft" in node.zookeeper("import", "--undo", node.new_config, rc=1).err


@pytest.mark.slow
def test_rebuilt_znodes(ctx):
    """The leader epochs of a log go from 51 back to 0. The check names the epoch for the export,
    and a crash changes no batch.
    """
    zookeeper = ZooKeeper(ctx, "3.9")
    node, export = (
        Node(ctx, "3.9", zookeeper, 1, {"rsm.config.storage.azure.sas.token": "hush"}),
        ctx.work_dir / "cluster.export",
    )
    partitions = "/kafka/main/brokers/topics/t/partitions"
    state = '{"controller_epoch":1,"leader":1,"version":1,"leader_epoch":51,"isr":[1]}'
    for command in (["set", f"{partitions}/0/state", state], ["deleteall", partitions], None):
        start([node])
        ctx.produce("t", ["old"], broker=node)
        if command:
            node.stop()
            ctx.sh(
                *program(
                    "org.apache.zookeeper.ZooKeeperMain", "-server", zookeeper.address, *command
                )
            )

    checking = ("check", node.old_config, "--controllers", f"1@{node.controller}")
    printed = node.zookeeper(*checking)
    assert "added    node.id" in printed.out and "hush" not in printed.out + printed.err
    (epoch,) = re.findall(r"--min-leader-epoch (\d+)", printed.err)
    node.zookeeper(*checking, "--output", node.new_config)
    node.stop()
    node.zookeeper(
        "export", node.old_config, node.new_config, "--output", export, "--min-leader-epoch", epoch
    )
    node.zookeeper("import", export, node.new_config)

    (segment,) = node.work_dir.glob("*/t-0/*.log")
    original = segment.read_bytes()
    node.kind, node.config = "ottla", node.new_config
    start([node])
    node.kill9()
    start([node])
    ctx.produce("t", ["new"], broker=node)
    assert ctx.read("t", broker=node) == [("null", "old")] * 3 + [("null", "new")]
    assert segment.read_bytes().startswith(original)


@pytest.mark.slow
def test_many_partitions(ctx):
    """Prints the time and the memory for 50,000 partitions without topic ids, all on one broker.
    Use -s.
    """
    topics, partitions = 1000, 50
    zookeeper = ZooKeeper(ctx, "3.9")
    ctx.sh(*program("ManyPartitions", zookeeper.address, topics, partitions), timeout=300)
    node, export = (
        Node(ctx, "3.9", zookeeper, 1, {"zookeeper.connect": zookeeper.address}),
        ctx.work_dir / "cluster.export",
    )
    for index in range(topics * partitions):
        (node.log_dirs[index % 2] / f"t{index // partitions}-{index % partitions}").mkdir(
            parents=True
        )
    for directory in node.log_dirs:
        write(directory / "meta.properties", {"version": 0, "broker.id": 1, "cluster.id": "large"})
    for arguments in (
        (
            "check",
            node.old_config,
            "--output",
            node.new_config,
            "--controllers",
            f"1@{node.controller}",
        ),
        ("export", node.old_config, node.new_config, "--output", export),
        ("import", export, node.new_config),
    ):
        began = time.monotonic()
        process = subprocess.Popen([os.environ["OTTLA_BIN"], "zookeeper", *arguments])
        _, process.returncode, usage = os.wait4(process.pid, 0)
        print(f"{arguments[0]}: {time.monotonic() - began:.1f} s, {usage.ru_maxrss >> 10} MiB")
        assert process.returncode == 0
        assert usage.ru_maxrss < 512 << 10
    assert len(list(node.work_dir.glob("*/*/partition.metadata"))) == topics * partitions
