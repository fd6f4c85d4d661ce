"""Controllers are added to and removed from a running quorum under load: from one node to three,
one of them of Apache Kafka, and back.
"""

import json
import re
import shutil

import pytest

from compat.lib.cluster.base import COMBINED
from compat.lib.cluster.mixed import MixedCluster
from compat.lib.harness import eventually, expect_eq
from compat.lib.jvm import table

STEP = 300


def directory_id(node):
    return re.search(
        r"^directory\.id=(.+)$", (node.data_dir / "meta.properties").read_text(), re.MULTILINE
    ).group(1)


def status(ctx, broker):
    """Returns the output of `describe --status`, line by line."""
    output = ctx.tool("kafka-metadata-quorum", "describe", "--status", broker=broker).out
    return dict(re.findall(r"^(\w+): +(.*)$", output, re.MULTILINE))


def voters(ctx, broker):
    return sorted(voter["id"] for voter in json.loads(status(ctx, broker)["CurrentVoters"]))


def change(ctx, what, node, broker, *options, rc=0):
    """Adds or removes a controller. Repeats the request while the leader returns a retriable
    error.
    """
    command = {
        "add": ("--command-config", node.properties_path, "add-controller"),
        "remove": (
            "remove-controller",
            "--controller-id",
            node.id,
            "--controller-directory-id",
            directory_id(node),
        ),
    }[what]
    results = []

    def is_answered():
        results.append(
            ctx.tool("kafka-metadata-quorum", *command, *options, broker=broker, rc=None)
        )
        # A restarted node of Apache Kafka can forward the request to itself, if it was the leader
        # before. Its error has an empty message, unlike that of Ottla.
        retriable = ("TimeoutException", "timed out", "NotLeaderOrFollowerException: \n")
        return not any(text in results[-1].err for text in retriable)

    eventually(is_answered, f"the leader responds to: {what} {node.id}", timeout_s=60)
    expect_eq(results[-1].rc, rc, f"{what} {node.id}: {results[-1]}")
    return results[-1]


def acknowledged(writer):
    for line in writer.out.splitlines():
        event = json.loads(line) if line.startswith("{") and line.endswith("}") else {}
        if event.get("name") == "producer_send_success":
            yield event["value"]


@pytest.mark.timeout(2700)
def test_grows_and_shrinks(ctx):
    """One node grows to three controllers and shrinks again under load."""
    cluster = MixedCluster(ctx, controllers=[ctx.suite.kind], role=COMBINED)
    one = cluster.controllers[0]
    topic, made = ctx.topic("load", broker=one), []
    writer = ctx.tool_start(
        "kafka-verifiable-producer",
        "--topic",
        topic,
        "--throughput",
        200,
        "--acks",
        "-1",
        broker=one,
    )

    def make_progress(*brokers):
        before = len(list(acknowledged(writer)))
        eventually(
            lambda: len(list(acknowledged(writer))) > before + STEP,
            f"{STEP} more records are acknowledged",
            timeout_s=60,
        )
        for broker in brokers:
            made.append(ctx.topic("made", partitions=2, broker=broker))

    make_progress(one)
    two, three = cluster.controller(ctx.suite.kind, 2), cluster.controller("kafka", 3)
    change(ctx, "add", two, one)
    make_progress(one, two)
    change(ctx, "add", three, two)
    assert voters(ctx, one) == [1, 2, 3], "voters"
    make_progress(one, two, three)

    # Remove the leader from the voters. It remains a broker, and its controller becomes an
    # observer.
    nodes = {node.id: node for node in (one, two, three)}
    first_leader = nodes[int(status(ctx, one)["LeaderId"])]
    change(ctx, "remove", first_leader, two)
    left = sorted(set(nodes) - {first_leader.id})
    eventually(lambda: voters(ctx, two) == left, f"voters {left}", timeout_s=60)
    make_progress(one, two, three)
    change(ctx, "add", first_leader, three)
    eventually(lambda: voters(ctx, two) == [1, 2, 3], "all vote again", timeout_s=60)
    for node in (one, two, three):
        node.kill9()
        made.append(
            ctx.topic("made", broker=next(other for other in nodes.values() if other is not node))
        )
        node.start()
        make_progress(node)

    # Shrink the quorum to the node with which it started.
    change(ctx, "remove", three, one)
    change(ctx, "remove", two, one)
    eventually(lambda: voters(ctx, one) == [1], "one node votes alone", timeout_s=60)
    make_progress(one)
    two.kill9(), three.kill9()
    make_progress()
    one.kill9()
    one.start()
    make_progress()
    writer.stop()

    written, stored = set(acknowledged(writer)), {value for _, value in ctx.read(topic, broker=one)}
    assert written <= stored, (
        f"{len(written - stored)} of {len(written)} acknowledged records are missing:"
        f" {sorted(written - stored)[:10]}"
    )
    listed = ctx.tool("kafka-topics", "--list", broker=one).out.split()
    assert sorted(set(made) - set(listed)) == [], "created topics that are missing"


def dialogue(ctx, kind):
    """Returns the output of the tool while another node joins and leaves the quorum, without values
    that differ between runs.
    """
    cluster = MixedCluster(ctx, controllers=[kind], role=COMBINED)
    one, two = cluster.controllers[0], cluster.controller("kafka", 2)
    outputs = []

    def note(text):
        for node in (one, two):
            text = text.replace(directory_id(node), f"<directory {node.id}>").replace(
                node.controller, f"<controller {node.id}>"
            )
        outputs.append(
            re.sub(
                r"^(ClusterId|LeaderEpoch|HighWatermark|MaxFollowerLag\w*): .*$",
                r"\1",
                text,
                flags=re.MULTILINE,
            ).strip()
        )

    def describe():
        note(ctx.tool("kafka-metadata-quorum", "describe", "--status", broker=one).out)
        rows = table(
            ctx.tool("kafka-metadata-quorum", "describe", "--replication", broker=one).out, "NodeId"
        )
        note("\n".join(f"{row['NodeId']} {row['DirectoryId']} {row['Status']}" for row in rows))

    def refused(what, node):
        note(change(ctx, what, node, one, rc=1).err.splitlines()[0])

    refused("add", one)
    refused("remove", one)
    refused("remove", two)
    eventually(
        lambda: '"id": 2' in status(ctx, one)["CurrentObservers"],
        "the other node follows",
        timeout_s=60,
    )
    describe()
    note(change(ctx, "add", two, one).out)
    note(change(ctx, "remove", two, one, "--unregister").out)
    expect_eq(
        outputs[-1].splitlines(),
        [
            "Removed KRaft controller 2 with directory id <directory 2>",
            "Unregistered KRaft controller 2",
        ],
        "output",
    )
    change(ctx, "add", two, one)
    eventually(
        lambda: (
            len(
                table(
                    ctx.tool(
                        "kafka-cluster", "list-endpoints", *cluster.controller_options(one)
                    ).out,
                    "ID",
                )
            )
            == 2
        ),
        "the running controller registers again",
    )
    describe()
    note(change(ctx, "remove", two, one).out)
    describe()
    two.stop()
    for _ in range(2):
        note(
            ctx.tool("kafka-cluster", "list-endpoints", *cluster.controller_options(one))
            .out.replace(str(one.controller_port), "<1>")
            .replace(str(two.controller_port), "<2>")
        )
        result = ctx.tool("kafka-cluster", "unregister-controller", "--id", 2, broker=one, rc=None)
        note(f"{result.rc} {result.out or result.err.splitlines()[-1]}")
    one.stop()
    # The second node of the next quorum uses the same directory.
    shutil.rmtree(two.data_dir)
    return outputs


@pytest.mark.timeout(1800)
def test_same_output(ctx):
    """kafka-metadata-quorum describes controller changes as with Apache Kafka."""
    assert dialogue(ctx, ctx.suite.kind) == dialogue(ctx, "kafka"), "output of the tool"


@pytest.mark.timeout(1800)
def test_upgrades_and_is_joined(ctx):
    """kafka-features upgrades a static quorum, and a controller joins automatically."""
    cluster = MixedCluster(ctx, controllers=[ctx.suite.kind, "kafka", ctx.suite.kind])
    broker = cluster.broker(ctx.suite.kind, 1)
    results = []

    def is_upgraded():
        # The upgrade fails until each voter has sent its supported versions to the leader.
        results.append(
            ctx.tool(
                "kafka-features", "upgrade", "--feature", "kraft.version=1", broker=broker, rc=None
            )
        )
        return results[-1].rc == 0

    eventually(is_upgraded, "all voters know the level", timeout_s=60)
    assert results[-1].out.strip() == "kraft.version was upgraded to 1.", "output of the tool"
    ids = [node.id for node in cluster.controllers]
    assert voters(ctx, broker) == ids, "voters"
    for index, kind in enumerate((ctx.suite.kind, "kafka")):
        node_id = 200 + index
        cluster.controller(
            kind, node_id, "controller", {"controller.quorum.auto.join.enable": "true"}
        )
        ids.append(node_id)
        eventually(lambda: voters(ctx, broker) == ids, f"{node_id} votes", timeout_s=60)
