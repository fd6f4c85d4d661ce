"""Clusters with tiered storage, and requests for their partition 0."""

import urllib.request

from compat.lib import text_batches
from compat.lib.cluster.production import ProductionCluster
from compat.lib.cluster.requests import first_partition, ottla, succeeded
from compat.lib.harness import eventually, expect, expect_eq
from compat.lib.ports import free_ports
from compat.system.tiered import stores

# The special timestamps of ListOffsets.
LATEST = -1
EARLIEST = -2
MAX_TIMESTAMP = -3
EARLIEST_LOCAL = -4
LATEST_TIERED = -5
PENDING_UPLOAD = -6

UNKNOWN_SERVER_ERROR = -1
NO_ERROR = 0
OFFSET_OUT_OF_RANGE = 1
ELECTION_NOT_NEEDED = 84

METADATA_TOPIC = "__remote_log_metadata"
METADATA_PARTITIONS = 2
SETTINGS = {
    "remote.log.manager.task.interval.ms": 200,
    "rlmm.config.remote.log.metadata.topic.num.partitions": METADATA_PARTITIONS,
}
# All records leave the disk as soon as they are copied.
TIERED = {"remote_storage_enable": "true", "local_retention_ms": 1}


def tiered_cluster(ctx, brokers=1, store=None, start=True, **options):
    """Returns a cluster of a single combined node, or of brokers with a dedicated controller.

    `store` has the settings for an object store. By default, the store is the directory
    `cluster.root`. Each broker serves metrics at its `metrics_port`.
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
    """Returns a cluster whose store is S3, and the proxy between them. `cluster.stored_keys()`
    returns the number of objects in the store.
    """
    server = stores.s3(ctx)
    proxy = stores.Proxy(ctx, server.port)
    cluster = tiered_cluster(ctx, brokers, {**stores.s3_settings(proxy.port), **settings})

    def count_keys():
        _status, listing = server.request("GET", f"/{stores.BUCKET}?list-type=2")
        return listing.count(b"<Key>")

    cluster.stored_keys = count_keys
    return cluster, proxy


def objects(cluster, suffix="*"):
    return sorted(cluster.root.rglob(f"*.{suffix}"))


def list_offset(node, topic, timestamp):
    topics = [{"Name": topic, "Partitions": [{"Timestamp": timestamp}]}]
    response = node.call("ListOffsets", version=11, ReplicaId=-1, Topics=topics)
    return succeeded(first_partition(response))


def offset(cluster, topic, timestamp):
    def ask_leader():
        return list_offset(cluster.leader(topic), topic, timestamp)

    return eventually(ask_leader, "the leader lists an offset")["Offset"]


def wait_until_remote(cluster, topic):
    """Waits until no running replica has records on its disk."""
    replicas = [
        cluster[replica] for replica in cluster.state(topic).replicas if cluster[replica].running()
    ]

    def is_remote():
        if offset(cluster, topic, EARLIEST_LOCAL) != offset(cluster, topic, LATEST):
            return False
        return not any(node.stored(topic) for node in replicas)

    eventually(is_remote, f"all records of {topic} are only in remote storage", timeout_s=30)


def write_segments(cluster, topic, *segments):
    """Writes each list of values as a remote segment, and returns all values."""
    for values in segments:
        cluster.write(topic, *values)
        wait_until_remote(cluster, topic)
    return [value for values in segments for value in values]


def three_segments(ctx, brokers=3, replicas=(1, 2), **options):
    """Returns a cluster whose topic `t` has at least three remote segments, and its nine values."""
    cluster = tiered_cluster(ctx, brokers, **options)
    cluster.create("t", list(replicas), **TIERED)
    return cluster, _write_three_segments(cluster)


def _write_three_segments(cluster):
    segments = [text_batches.numbered(3, prefix) for prefix in ("a", "b", "c")]
    return write_segments(cluster, "t", *segments)


def with_fragile_metadata(ctx):
    """Returns a cluster like `three_segments`, and a function that deletes the records of its
    metadata topic.
    """
    cluster = tiered_cluster(ctx)
    # The short retention has no effect while the cleanup policy is empty.
    cluster.create(METADATA_TOPIC, [1], [1], retention_ms=1, cleanup_policy="")
    cluster.create("t", [1], **TIERED)
    _write_three_segments(cluster)

    def is_metadata_empty():
        for partition in range(METADATA_PARTITIONS):
            start, end = cluster.offsets(METADATA_TOPIC, partition)
            if start != end:
                return False
        return True

    def lose_metadata():
        cluster.alter(METADATA_TOPIC, cleanup_policy="delete")
        eventually(is_metadata_empty, "the metadata expires")
        cluster[1].restart()

    return cluster, lose_metadata


def after_unclean_election(ctx):
    """Returns a cluster in which broker 2 leads `t` without its last three remote records, and the
    values that remain. Broker 1 is stopped.
    """
    cluster = tiered_cluster(ctx, 4)
    cluster.create("t", [1, 2], **TIERED)
    values = write_segments(cluster, "t", ["common"])

    # The metadata topic must stay available while brokers 1 and 2 are stopped.
    for partition in range(METADATA_PARTITIONS):
        cluster.move(METADATA_TOPIC, [3, 4], partition)

    cluster[2].stop()
    write_segments(cluster, "t", ["lost0"], ["lost1", "lost2"])
    cluster[1].stop()
    cluster[2].start()

    eventually(
        lambda: cluster.elect("t", is_unclean=True) in (NO_ERROR, ELECTION_NOT_NEEDED),
        "the unclean election succeeds",
    )
    return cluster, values


def tier(cluster, verb, *arguments):
    """Returns the exit code and the output of `ottla tier`."""
    store = () if verb == "status" else ("--server-config", cluster.any.properties_path)
    return ottla("tier", verb, *arguments, *store, "-b", cluster.any.bootstrap)


def consume(node, topic, start=0, is_committed=True):
    """Returns the records up to the last stable offset. Fails if an error persists."""
    records = []
    position = start

    # After a failed fetch, the next attempt continues at the same position.
    def read_to_end():
        nonlocal position
        while True:
            response = succeeded(node.fetch(topic, position, IsolationLevel=int(is_committed)))
            all_batches = text_batches.decode(response["Records"] or b"")
            batches = [batch for batch in all_batches if batch.last >= position]
            if not batches:
                return position >= response["LastStableOffset"]
            expect(all(batch.is_intact for batch in batches), "a batch is damaged")

            # The first batch may begin before the requested offset.
            visible = text_batches.visible(batches, response["AbortedTransactions"] or [])
            records.extend(record for record in visible if record.offset >= position)
            position = batches[-1].last + 1

    eventually(read_to_end, f"a consumer reaches the end of {topic}", timeout_s=30, interval_s=0.01)
    return records


def expect_values(cluster, topic, values, start=0):
    # A new leader lists the latest offset only when its high watermark is current.
    offset(cluster, topic, LATEST)
    records = consume(cluster.leader(topic), topic, start)
    expect_eq([record.value.decode() for record in records], values, "values")


def sample(node, name):
    """Returns the value of a series on the metrics page of the node, or 0 if it is missing."""
    with urllib.request.urlopen(f"http://127.0.0.1:{node.metrics_port}/metrics") as response:
        page = response.read().decode()

    for line in page.splitlines():
        if line.startswith(f"{name} "):
            return int(line.removeprefix(name))
    return 0


def metric(node, name, topic="t"):
    return sample(node, f'kafka_server_brokertopicmetrics_{name}{{topic="{topic}"}}')


def delete_records(cluster, topic, before):
    topics = [{"Name": topic, "Partitions": [{"Offset": before}]}]
    response = cluster.leader(topic).call("DeleteRecords", Topics=topics, TimeoutMs=20000)
    succeeded(first_partition(response))
