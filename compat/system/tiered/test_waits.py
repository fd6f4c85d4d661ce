"""The status commands, the health check and the metrics name the work that waits for the store or
for a transaction.
"""

import threading

import pytest

from compat.lib.cluster.requests import TransactionalProducer, ottla
from compat.lib.harness import eventually, expect, expect_eq
from compat.system.tiered.tiered import (
    TIERED,
    behind_proxy,
    metric,
    sample,
    tier,
    tiered_cluster,
    wait_until_remote,
    write_segments,
)

pytestmark = pytest.mark.ottla


def waiting(node, kind):
    return sample(node, f'ottla_tiered_waiting_partitions{{topic="t",kind="{kind}"}}')


def expect_reported(node, kind, text):
    eventually(lambda: waiting(node, kind) == 1, f"the metric has the {kind}", 30)
    for command in (("tier", "status"), ("balance", "status"), ("cluster", "health")):
        eventually(
            lambda command=command: text in ottla(*command, "-b", node.bootstrap)[1],
            f"{command} has the {kind}",
        )


@pytest.mark.ci
def test_open_transaction(ctx):
    cluster = tiered_cluster(ctx)
    cluster.create("t", [1], **TIERED)
    producer = TransactionalProducer(cluster)
    producer.write("t", "open")
    expect_reported(cluster[1], "transaction", "for the open transaction at offset 0")
    expect_eq(metric(cluster[1], "remotecopylagsegments"), 1)
    code, output = tier(cluster, "status")
    expect(code == 0 and " waiting\n" in output, output)
    producer.end(True)
    wait_until_remote(cluster, "t")
    expect_eq(waiting(cluster[1], "transaction"), 0)


def test_store_that_hangs(ctx):
    """Copies and reads are reported before their requests time out."""
    (cluster, proxy), is_back = behind_proxy(ctx), threading.Event()
    cluster.create("t", [1], **TIERED)
    write_segments(cluster, "t", ["remote"])
    proxy.fault = lambda method, path: is_back.wait(120) and None
    cluster.write("t", "local")
    cluster[1].fetch("t", 0)
    expect_reported(cluster[1], "read", "t-0: a read on broker 1 has waited")
    expect_reported(cluster[1], "copy", "t-0: the copy of a segment on broker 1 has waited")
    is_back.set()
    wait_until_remote(cluster, "t")
    eventually(
        lambda: (
            cluster[1].fetch("t", 0)["Records"] and tier(cluster, "status")[1].endswith(" ok\n")
        ),
        "the status has recovered",
        30,
    )


def test_new_replica_without_the_store(ctx):
    cluster, proxy = behind_proxy(ctx, 3)
    cluster.create("t", [1], **TIERED)
    write_segments(cluster, "t", ["remote"])
    proxy.fault = lambda method, path: 403 if method == "GET" else None
    cluster.reassign("t", [2])
    expect_reported(cluster[2], "follower", "t-0: the start of the follower on broker 2 has waited")
    proxy.fault = lambda method, path: None
    cluster.wait_for("t", replicas=[2])
    expect_eq(waiting(cluster[2], "follower"), 0)
