"""Clusters with tiered storage, and requests for their partition 0."""

import urllib.request

from compat.lib import text_batches
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import ottla, succeeded
from compat.lib.harness import eventually, expect, expect_eq
from compat.lib.ports import free_ports
from compat.system.tiered import stores

LATEST, EARLIEST, MAX_TIMESTAMP, EARLIEST_LOCAL, LATEST_TIERED, PENDING_UPLOAD = (
    -1,
    -2,
    -3,
    -4,
    -5,
    -6,
)
UNKNOWN_SERVER_ERROR, OFFSET_OUT_OF_RANGE = -1, 1
METADATA_TOPIC = "__remote_log_metadata"
SETTINGS = {
    "remote.log.manager.task.interval.ms": 200,
    "rlmm.config.remote.log.metadata.topic.num.partitions": 2,
}
# All records leave the disk as soon as they are copied.
TIERED = {"remote_storage_enable": "true", "local_retention_ms": 1}


def tiered_cluster(ctx, brokers=1, store=None, start=True, **options):
    """Returns a single combined node, or brokers with a dedicated controller. `store` has settings;
    by default, the store is a directory.
    """
    root = ctx.work_dir / "store"
    settings = {**SETTINGS, "ottla.tiered.url": f"file://{root}", **(store or {})}
    cluster = ProductionCluster(
        ctx, brokers, controllers=int(brokers > 1), settings=settings, start=False, **options
    )
    cluster.root = root
    for node in cluster.brokers:
        (node.metrics_port,) = free_ports(1)
        node.overrides["ottla.metrics.listeners"] = f"127.0.0.1:{node.metrics_port}"
    if start:
        cluster.start()
    return cluster


def behind_proxy(ctx, brokers=1, **settings):
    """Returns a cluster whose store is S3, and the proxy between them."""
    server = stores.s3(ctx)
    proxy = stores.Proxy(ctx, server.port)
    cluster = tiered_cluster(ctx, brokers, {**stores.s3_settings(proxy.port), **settings})
    cluster.stored_keys = lambda: server.request("GET", f"/{stores.BUCKET}?list-type=2")[1].count(
        b"<Key>"
    )
    return cluster, proxy


def objects(cluster, suffix="*"):
    return sorted(cluster.root.rglob(f"*.{suffix}"))


def list_offset(node, topic, timestamp):
    topics = [{"Name": topic, "Partitions": [{"Timestamp": timestamp}]}]
    return succeeded(
        node.call("ListOffsets", version=11, ReplicaId=-1, Topics=topics)["Topics"][0][
            "Partitions"
        ][0]
    )


def offset(cluster, topic, timestamp):
    return eventually(
        lambda: list_offset(cluster.leader(topic), topic, timestamp), "the leader lists an offset"
    )["Offset"]


def wait_until_remote(cluster, topic):
    """Waits until no running replica has records on its disk."""
    replicas = [
        cluster[replica] for replica in cluster.state(topic).replicas if cluster[replica].running()
    ]
    eventually(
        lambda: (
            offset(cluster, topic, EARLIEST_LOCAL) == offset(cluster, topic, LATEST)
            and not any(node.stored(topic) for node in replicas)
        ),
        f"all records of {topic} are only in remote storage",
        30,
    )


def write_segments(cluster, topic, *segments):
    """Writes each list of values as a remote segment, and returns all values."""
    for values in segments:
        cluster.write(topic, *values)
        wait_until_remote(cluster, topic)
    return [value for values in segments for value in values]


def three_segments(ctx, brokers=3, replicas=(1, 2), **options):
    """Returns a cluster whose topic `t` has nine values in at least three remote segments."""
    cluster = tiered_cluster(ctx, brokers, **options)
    cluster.create("t", list(replicas), **TIERED)
    return cluster, write_segments(
        cluster, "t", *(text_batches.numbered(3, name) for name in "abc")
    )


def with_fragile_metadata(ctx):
    """Returns a cluster like `three_segments`, and a function that deletes the records of its
    metadata topic.
    """
    cluster = tiered_cluster(ctx)
    cluster.create(METADATA_TOPIC, [1], [1], retention_ms=1, cleanup_policy="")
    cluster.create("t", [1], **TIERED)
    write_segments(cluster, "t", *(text_batches.numbered(3, name) for name in "abc"))

    def lose_metadata():
        cluster.alter(METADATA_TOPIC, cleanup_policy="delete")
        eventually(
            lambda: all(
                len(set(cluster.offsets(METADATA_TOPIC, partition))) == 1 for partition in range(2)
            ),
            "the metadata expires",
        )
        cluster[1].restart()

    return cluster, lose_metadata


def after_unclean_election(ctx):
    """Returns a cluster in which broker 2 leads `t` without its last three remote records, and the
    values that remain. Broker 1 is stopped.
    """
    cluster = tiered_cluster(ctx, 4)
    cluster.create("t", [1, 2], **TIERED)
    values = write_segments(cluster, "t", ["common"])
    for partition in range(2):
        cluster.move(METADATA_TOPIC, [3, 4], partition)
    cluster[2].stop()
    write_segments(cluster, "t", ["lost0"], ["lost1", "lost2"])
    cluster[1].stop()
    cluster[2].start()
    eventually(
        lambda: cluster.elect("t", is_unclean=True) in (0, 84), "the unclean election succeeds"
    )
    return cluster, values


def tier(cluster, verb, *arguments):
    """Returns the exit code and the output of `ottla tier`."""
    store = () if verb == "status" else ("--server-config", cluster.any.properties_path)
    return ottla("tier", verb, *arguments, *store, "-b", cluster.any.bootstrap)


def consume(node, topic, start=0, is_committed=True):
    """Returns the records up to the last stable offset. Fails at an error."""
    records = []

    def fetch():
        nonlocal start
        while True:
            response = succeeded(node.fetch(topic, start, IsolationLevel=int(is_committed)))
            batches = [
                batch
                for batch in text_batches.decode(response["Records"] or b"")
                if batch.last >= start
            ]
            if not batches:
                return start >= response["LastStableOffset"]
            expect(all(batch.is_intact for batch in batches), "a batch is damaged")
            records.extend(
                record
                for record in text_batches.visible(batches, response["AbortedTransactions"] or [])
                if record.offset >= start
            )
            start = batches[-1].last + 1

    eventually(fetch, f"a consumer reaches the end of {topic}", 30, interval_s=0.01)
    return records


def expect_values(cluster, topic, values, start=0):
    # A new leader lists the latest offset only when its high watermark is current.
    offset(cluster, topic, LATEST)
    expect_eq(
        [record.value.decode() for record in consume(cluster.leader(topic), topic, start)],
        values,
        "values",
    )


def sample(node, name):
    with urllib.request.urlopen(f"http://127.0.0.1:{node.metrics_port}/metrics") as response:
        return next(
            (
                int(line.removeprefix(name))
                for line in response.read().decode().splitlines()
                if line.startswith(f"{name} ")
            ),
            0,
        )


def metric(node, name, topic="t"):
    return sample(node, f'kafka_server_brokertopicmetrics_{name}{{topic="{topic}"}}')


def delete_records(cluster, topic, before):
    topics = [{"Name": topic, "Partitions": [{"Offset": before}]}]
    succeeded(
        cluster.leader(topic).call("DeleteRecords", Topics=topics, TimeoutMs=20000)["Topics"][0][
            "Partitions"
        ][0]
    )
