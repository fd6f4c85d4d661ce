"""Retention, transactions, replicas and configuration changes of tiered topics."""

import json
import os
import shutil
import time

import pytest

from compat.lib import text_batches
from compat.lib.cluster.requests import TransactionalProducer, ottla, stays, succeeded
from compat.lib.harness import eventually, expect, expect_eq, expect_in
from compat.system.tiered.tiered import (
    EARLIEST,
    EARLIEST_LOCAL,
    LATEST,
    LATEST_TIERED,
    METADATA_TOPIC,
    OFFSET_OUT_OF_RANGE,
    PENDING_UPLOAD,
    TIERED,
    UNKNOWN_SERVER_ERROR,
    after_unclean_election,
    consume,
    delete_records,
    expect_values,
    metric,
    objects,
    offset,
    three_segments,
    tier,
    tiered_cluster,
    wait_until_remote,
    with_fragile_metadata,
    write_segments,
)

pytestmark = pytest.mark.ottla
INVALID_TOPIC, INVALID_CONFIG = 17, 40


def restart_replicas(cluster, between=lambda node: None, is_crash=False):
    """Stops both replicas of `t`, calls `between` for each, and makes broker 1 the leader again."""
    for node in (cluster[2], cluster[1]):
        node.kill9() if is_crash else node.stop()
        between(node)
    for node in (cluster[1], cluster[2]):
        node.start()
    cluster.move("t", [1, 2])


def wait_for_starts(cluster, starts):
    """Waits until the first remote segment starts at one of these offsets, and has all its
    objects.
    """
    eventually(
        lambda: int(objects(cluster)[0].name[:20]) in starts and len(objects(cluster)) % 3 == 0,
        f"the first remote segment starts at {starts}",
    )


@pytest.mark.ci
def test_new_replica(ctx):
    """A new replica copies only the local records. As the leader, it serves the remote ones and
    knows their producers.
    """
    cluster = tiered_cluster(ctx, 4)
    cluster.create("t", [1, 2, 3], **TIERED)
    producer = TransactionalProducer(cluster)
    producer.write("t", "aborted")
    cluster.write("t", "plain")
    producer.end(False)
    idempotent = text_batches.encode(["once"], (7000, 0), 0)
    first = cluster.append("t", idempotent)
    wait_until_remote(cluster, "t")
    cluster.alter("t", local_retention_ms=-2)
    cluster.write("t", "local")
    cluster.move("t", [4, 2, 3])
    expect_eq(cluster[4].stored("t"), ["local"])
    cluster[4].kill9()
    cluster[4].start()
    cluster.move("t", [4, 2, 3])
    expect_eq(cluster.append("t", idempotent), first, "offset of the duplicate")
    expect_values(cluster, "t", ["plain", "once", "local"])
    for options, result in (((), "found no damage"), (("--compare",), "found no difference")):
        code, output = ottla("scrub", "t", *options, "-b", cluster[4].bootstrap)
        expect(code == 0 and result in output, output)
    expect_eq(
        [record.value for record in consume(cluster[2], "t")],
        [b"plain", b"once", b"local"],
        "values on a follower",
    )


@pytest.mark.ci
def test_marker_in_later_segments(ctx):
    """An open transaction is not copied. Its records are aborted by a marker in a later segment,
    which is first local and then remote.
    """
    cluster = tiered_cluster(ctx)
    cluster.create("t", [1], **TIERED)
    producer = TransactionalProducer(cluster)
    producer.write("t", "aborted")
    for number in range(2):
        eventually(
            lambda number=number: len(cluster[1].segments("t")) == number + 2,
            "local retention rolls the segment",
        )
        cluster.write("t", f"plain{number}")
    expect_eq(objects(cluster), [])
    cluster.alter("t", local_retention_ms=-2)
    producer.end(False)
    cluster.alter("t", local_retention_bytes=10)
    eventually(
        lambda: offset(cluster, "t", EARLIEST_LOCAL) > 0,
        "the transactional record is deleted locally",
    )
    expect_values(cluster, "t", ["plain0", "plain1"])
    cluster.alter("t", local_retention_ms=1)
    wait_until_remote(cluster, "t")
    cluster[1].restart()
    expect_values(cluster, "t", ["plain0", "plain1"])


def test_large_segments(ctx):
    """Segments of several extents and upload parts are read from any offset and by time."""
    for compression in ("false", "true"):
        store = {"rsm.config.compression.enabled": compression, "rsm.config.chunk.size": 300_000}
        cluster = tiered_cluster(
            ctx, 3, {**store, "ottla.tiered.url": f"file://{ctx.work_dir}/store-{compression}"}
        )
        cluster.create("t", [1, 2], remote_storage_enable="true")
        ctx.tool(
            "kafka-producer-perf-test",
            "--topic",
            "t",
            "--num-records",
            2000,
            "--record-size",
            10_000,
            "--throughput",
            -1,
            broker=cluster[1],
        )
        expected = {
            line.split("\t")[1]: line.split("\t")[0] for line in read_lines(ctx, cluster, 0)
        }
        cluster.alter("t", local_retention_ms=1)
        eventually(
            lambda cluster=cluster: offset(cluster, "t", EARLIEST_LOCAL) == 2000,
            "all records are copied",
            60,
        )
        times = [int(expected[f"Offset:{number}"].split(":")[1]) for number in range(2000)]
        for start in (1999, 0, 837):
            expect_eq(
                read_lines(ctx, cluster, start),
                [f"CreateTime:{times[number]}\tOffset:{number}" for number in range(start, 2000)],
            )
            expect_eq(
                offset(cluster, "t", times[start]),
                next(number for number, found in enumerate(times) if found >= times[start]),
            )
        for node in cluster.nodes.values():
            node.kill9()


def test_more_readers_than_memory(ctx):
    """A consumer of more partitions than extents fit into the memory reads all records, and each is
    downloaded about once.
    """
    cluster, partitions, count = (
        tiered_cluster(ctx, store={"ottla.tiered.memory.bytes": 64 << 20}),
        range(40),
        3,
    )
    cluster.create("t", *[[1] for _ in partitions], remote_storage_enable="true")
    batch = text_batches.encode(["x" * 900_000])
    for partition in [*partitions] * count:
        cluster.append("t", batch, partition)
    cluster.alter("t", local_retention_ms=1)
    eventually(
        lambda: (
            not any(
                path.stat().st_size
                for partition in partitions
                for path in cluster[1].segments("t", partition)
            )
        ),
        "all partitions are remote",
        120,
    )
    positions = dict.fromkeys(partitions, 0)

    def fetch():
        wanted = [
            {"Partition": partition, "FetchOffset": start, "PartitionMaxBytes": 1 << 20}
            for partition, start in positions.items()
            if start < count
        ]
        response = cluster[1].call(
            "Fetch",
            version=12,
            ReplicaId=-1,
            MaxWaitMs=500,
            MinBytes=1,
            MaxBytes=50 << 20,
            Topics=[{"Topic": "t", "Partitions": wanted}],
        )
        for found in response["Responses"][0]["Partitions"]:
            positions[found["PartitionIndex"]] += len(succeeded(found)["Records"] or b"") // len(
                batch
            )
        return all(start == count for start in positions.values())

    eventually(fetch, "the consumer reaches all ends", 120, interval_s=0)
    downloaded_bytes = metric(cluster[1], "remotefetchbytes_total")
    expect(
        downloaded_bytes <= 1.5 * len(partitions) * count * len(batch),
        f"{downloaded_bytes} bytes were downloaded",
    )


@pytest.mark.ci
def test_sparse_offset_index(ctx):
    """A large segment whose offset index is useless is read in extents, and not as a whole."""
    cluster, count = tiered_cluster(ctx), 20
    cluster.create("t", [1], remote_storage_enable="true")
    batch = text_batches.encode(["x" * 900_000])
    for _ in range(count):
        cluster.append("t", batch)
    cluster.alter("t", local_retention_ms=1)
    eventually(lambda: offset(cluster, "t", EARLIEST_LOCAL) == count, "all records are copied", 60)
    (path,) = objects(cluster, "indexes")
    size = json.loads(path.with_suffix(".rsm-manifest").read_text())["segmentIndexes"]["offset"][
        "size"
    ]
    path.write_bytes(bytes(size) + path.read_bytes()[size:])
    for start in (count - 1, 0, 11):
        records = eventually(
            lambda start=start: succeeded(cluster[1].fetch("t", start))["Records"],
            "the fetch has records",
            30,
        )
        expect_eq(int.from_bytes(records[:8], "big"), start, "base offset")
        expect(
            start != count - 1 or metric(cluster[1], "remotefetchbytes_total") < 5 * len(batch),
            "the segment is one extent",
        )


def read_lines(ctx, cluster, start):
    options = [
        part
        for field in ("timestamp=true", "offset=true", "value=false")
        for part in ("--formatter-property", f"print.{field}")
    ]
    return ctx.consume(
        "t",
        2000 - start,
        "--partition",
        0,
        "--offset",
        start,
        *options,
        "--command-property",
        "check.crcs=true",
        broker=cluster[1],
        from_beginning=False,
    )


@pytest.mark.ci
def test_share_group(ctx):
    """A share consumer receives remote records, and the dead-letter queue gets copies of those that
    it rejects.
    """
    cluster, values = three_segments(
        ctx,
        store={
            "share.coordinator.state.topic.replication.factor": 1,
            "share.coordinator.state.topic.min.isr": 1,
        },
    )
    ctx.tool(
        "kafka-topics",
        "--create",
        "--topic",
        "dlq.t",
        "--config",
        "errors.deadletterqueue.group.enable=true",
        broker=cluster[1],
    )
    configs = (
        "share.auto.offset.reset=earliest,errors.deadletterqueue.topic.name=dlq.t,"
        "errors.deadletterqueue.copy.record.enable=true"
    )
    ctx.tool("kafka-configs", "--alter", "--group", "g", "--add-config", configs, broker=cluster[1])
    # The consumer keeps running, because a group without members postpones the writes to a slow
    # queue.
    consumer = ctx.tool_start(
        "kafka-console-share-consumer",
        "--topic",
        "t",
        "--group",
        "g",
        "--reject",
        broker=cluster[1],
    )
    eventually(lambda: consumer.out.split() == values, "the consumer has all records", timeout_s=60)
    expect_eq(sorted(ctx.consume("dlq.t", len(values), broker=cluster[1])), sorted(values))


def test_delete_records(ctx):
    """DeleteRecords takes effect inside a remote segment, and deletes the segments before it. After
    a crash, none of them is expected.
    """
    cluster, values = three_segments(ctx)
    delete_records(cluster, "t", 4)
    expect_eq(cluster[1].fetch("t", 3)["ErrorCode"], OFFSET_OUT_OF_RANGE)
    wait_for_starts(cluster, (3, 4))
    restart_replicas(cluster, is_crash=True)
    eventually(
        lambda: offset(cluster, "t", EARLIEST) in (3, 4),
        "the log starts in the first remote segment",
    )
    expect_values(cluster, "t", values[4:], 4)


@pytest.mark.ci
def test_follower_with_an_old_log_start_offset(ctx):
    """A follower learns from the metadata topic that remote segments were deleted. Its leader may
    not know that, if it still has the records on its disk.
    """
    cluster, _ = three_segments(ctx, store={"broker.session.timeout.ms": 3_600_000})
    leader, follower = cluster[1], cluster[2]
    for partition in range(2):
        cluster.move(METADATA_TOPIC, [3], partition)
    delete_records(cluster, "t", 6)
    wait_for_starts(cluster, (6,))

    # This is the state after a crash before the next checkpoint.
    follower.stop()
    checkpoint = follower.replica_dir("t").parent / "log-start-offset-checkpoint"
    checkpoint.write_text("0\n1\nt 0 0\n")
    leader.pause()
    follower.start()

    eventually(
        lambda: follower.fetch("t", 0)["ErrorCode"] == OFFSET_OUT_OF_RANGE,
        "the follower knows that the records are deleted",
    )
    expect_eq(follower.fetch("t", 6)["ErrorCode"], 0, "the error of a retained record")
    leader.resume()


def test_retention(ctx):
    """Total retention deletes remote segments by size and by time, unless the cleanup policy is
    empty.
    """
    cluster, values = three_segments(ctx)
    leader = cluster.leader("t")
    eventually(
        lambda: metric(leader, "remotelogmetadatacount") == len(objects(cluster, "log")),
        "the metrics have all segments",
    )
    size = metric(leader, "remotelogsizebytes")
    cluster.alter("t", retention_bytes=size // 3 * 2)
    wait_for_starts(cluster, (3,))
    expect_values(cluster, "t", values[3:], 3)
    cluster.alter("t", cleanup_policy="", retention_ms=1)
    stays(lambda: offset(cluster, "t", EARLIEST) == 3, "an empty policy keeps the records", 1)
    cluster.alter("t", cleanup_policy="delete")
    eventually(lambda: not objects(cluster), "all objects are deleted")

    # As in Apache Kafka, retention does not wait for the followers, and a new leader corrects its
    # log start offset in a background task.
    cluster.move("t", [2, 1])
    eventually(lambda: cluster.offsets("t") == (9, 9), "the new leader has the log start offset")


def test_disable(ctx):
    """A read-only topic keeps its remote segments. Disabling deletes them, and tiering can be
    enabled again.
    """
    cluster, values = three_segments(ctx)
    cluster.alter("t", remote_log_copy_disable="true", local_retention_ms=-2, segment_ms=1)
    for value in ("x", "y"):
        time.sleep(0.01)
        cluster.write("t", value)
    stays(lambda: offset(cluster, "t", LATEST_TIERED) == 8, "nothing is copied", 1)
    expect_eq(offset(cluster, "t", PENDING_UPLOAD), 9)
    expect_values(cluster, "t", [*values, "x", "y"])
    cluster.alter("t", remote_storage_enable="false", remote_log_delete_on_disable="true")
    eventually(lambda: not objects(cluster), "all objects are deleted")
    expect_eq(cluster.offsets("t"), (9, 11))
    cluster.alter("t", remote_log_copy_disable="false", **TIERED)
    wait_until_remote(cluster, "t")
    expect_values(cluster, "t", ["x", "y"], 9)


def test_inherited_compaction(ctx):
    """A new default of the cleanup policy does not hide the remote records."""
    cluster, values = three_segments(ctx)
    cluster.alter(None, log_cleanup_policy="compact,delete")
    stays(lambda: offset(cluster, "t", EARLIEST) == 0, "the log start offset stays", 1.5)
    restart_replicas(cluster)
    expect_values(cluster, "t", values)
    cluster.alter(
        "t",
        remote_storage_enable="false",
        remote_log_delete_on_disable="true",
        cleanup_policy="compact",
    )
    eventually(lambda: not objects(cluster), "all objects are deleted")


def test_fetch_quota(ctx):
    """The quota delays downloads without an error, but not reads from the cache. A higher quota
    applies only to later downloads.
    """
    cluster, _ = three_segments(ctx, store={"remote.log.manager.fetch.max.bytes.per.second": 1})

    def is_delayed():
        return not succeeded(cluster[1].fetch("t", 3))["Records"]

    eventually(lambda: cluster[1].fetch("t", 0)["Records"], "the first download is free")
    stays(
        lambda: is_delayed() and cluster[1].fetch("t", 0)["Records"],
        "only the second download waits",
        2,
    )
    cluster.alter(None, remote_log_manager_fetch_max_bytes_per_second=1_000_000)
    expect_values(cluster, "t", write_segments(cluster, "t", ["later"]), 9)
    expect(is_delayed(), "the waiting download has ended")


@pytest.mark.ci
def test_copy_lag(ctx):
    """A segment is copied only when enough bytes follow it (KIP-1241)."""
    cluster = tiered_cluster(ctx)
    cluster.create(
        "t",
        [1],
        remote_storage_enable="true",
        segment_ms=1,
        remote_copy_lag_ms=-1,
        remote_copy_lag_bytes=1000,
    )
    for value in ("a", "b"):
        time.sleep(0.01)
        cluster.write("t", value)
    stays(lambda: not objects(cluster), "nothing is copied", 1)
    time.sleep(0.01)
    cluster.write("t", "c" * 1000)
    eventually(lambda: offset(cluster, "t", LATEST_TIERED) == 1, "both segments are copied")
    delete_records(cluster, "t", 2)
    assert offset(cluster, "t", LATEST_TIERED) == 1, "the last copied offset after its deletion"


@pytest.mark.ci
def test_invalid_topics(ctx):
    """Topics whose settings contradict tiered storage are refused."""
    cluster = tiered_cluster(ctx)
    for configs in (
        {"cleanup.policy": "compact"},
        {"local.retention.ms": 11, "retention.ms": 10},
        {"local.retention.bytes": -1, "retention.bytes": 10},
        {"remote.log.copy.disable": "true", "local.retention.ms": 1},
        {"remote.copy.lag.ms": 11, "local.retention.ms": 10},
    ):
        entries = [
            {"Name": name, "Value": str(value)}
            for name, value in {"remote.storage.enable": "true", **configs}.items()
        ]
        topic = {"Name": "t", "NumPartitions": 1, "ReplicationFactor": 1, "Configs": entries}
        expect_eq(
            cluster[1].call("CreateTopics", Topics=[topic], timeoutMs=5000)["Topics"][0][
                "ErrorCode"
            ],
            INVALID_CONFIG,
            str(configs),
        )


@pytest.mark.ci
@pytest.mark.parametrize("is_leader_running", [True, False])
def test_delete_topic(ctx, is_leader_running):
    """The objects of a deleted topic are deleted, also while its only replica is offline."""
    cluster, _ = three_segments(ctx, 3, (3,))
    for partition in range(2):
        cluster.move(METADATA_TOPIC, [1, 2], partition)
    if not is_leader_running:
        cluster[3].stop()
    cluster.delete("t")
    eventually(lambda: not objects(cluster), "all objects are deleted")


@pytest.mark.ci
def test_shutdown_after_topic_deletion(ctx):
    """A broker that stops right after the deletion of a topic deletes its objects, and the
    temporary file of an upload.
    """
    cluster = tiered_cluster(ctx)
    cluster.create("t", *[[1]] * 20, **TIERED)
    for partition in range(20):
        cluster.write("t", "a", partition=partition)
    eventually(
        lambda: not any(cluster[1].stored("t", partition) for partition in range(20)),
        "all partitions are remote",
        30,
    )
    path = objects(cluster, "log")[0]
    shutil.copy(path, f"{path}#1")
    cluster[1].restart()
    cluster.delete("t")
    cluster[1].restart()
    eventually(lambda: not objects(cluster), "all objects are deleted")


@pytest.mark.ci
def test_move_to_another_directory(ctx):
    """A replica keeps its remote records and their producers when it moves between log
    directories.
    """
    cluster, values = three_segments(ctx, 1, (1,), log_dirs=2)
    idempotent = text_batches.encode(["once"], (7000, 0), 0)
    first, node = cluster.append("t", idempotent), cluster[1]
    wait_until_remote(cluster, "t")
    (target,) = [log_dir for log_dir in node.log_dirs if log_dir != node.replica_dir("t").parent]
    succeeded(
        node.call(
            "AlterReplicaLogDirs",
            Dirs=[{"Path": str(target), "Topics": [{"Name": "t", "Partitions": [0]}]}],
        )["Results"][0]["Partitions"][0]
    )
    eventually(lambda: (target / "t-0").exists(), "the replica has moved")
    node.restart()
    expect_eq(cluster.append("t", idempotent), first, "offset of the duplicate")
    expect_values(cluster, "t", [*values, "once"])


def test_unclean_election(ctx):
    """Remote records that an unclean election has discarded are never served, and the previous
    leader follows the new history.
    """
    cluster, values = after_unclean_election(ctx)
    values += write_segments(cluster, "t", ["new0", "new1"])
    expect_values(cluster, "t", values)
    cluster[1].start()
    cluster.move("t", [1, 2])
    expect_values(cluster, "t", values)


@pytest.mark.parametrize("file", ["leader-epoch-checkpoint", "../log-start-offset-checkpoint"])
def test_lost_checkpoint(ctx, file):
    """The remote records do not depend on the checkpoint files."""
    cluster, values = three_segments(ctx)
    restart_replicas(cluster)
    cluster.alter("t", local_retention_ms=-2)
    cluster.write("t", "local")
    restart_replicas(cluster, lambda node: (node.replica_dir("t") / file).unlink())
    stays(lambda: offset(cluster, "t", EARLIEST) == 0, "the log start offset stays", 1)
    expect_values(cluster, "t", [*values, "local"])


@pytest.mark.ci
def test_metadata_topic_is_protected(ctx):
    """Clients can neither create the metadata topic by accident, nor delete its records, nor change
    its number of partitions.
    """
    cluster = tiered_cluster(ctx, store={"auto.create.topics.enable": "true"})
    node = cluster[1]
    node.call("Metadata", Topics=[{"Name": METADATA_TOPIC}], AllowAutoTopicCreation=True)
    cluster.create("t", [1], **TIERED)
    values = write_segments(cluster, "t", ["a"])
    grown = node.call(
        "CreatePartitions",
        Topics=[{"Name": METADATA_TOPIC, "Count": 3, "Assignments": None}],
        TimeoutMs=5000,
    )
    expect_in("Partitions cannot be added", grown["Results"][0]["ErrorMessage"])
    topics = [
        {
            "Name": METADATA_TOPIC,
            "Partitions": [{"PartitionIndex": partition, "Offset": -1} for partition in range(2)],
        }
    ]
    trimmed = node.call("DeleteRecords", Topics=topics, TimeoutMs=5000)["Topics"][0]["Partitions"]
    expect_eq([partition["ErrorCode"] for partition in trimmed], [INVALID_TOPIC] * 2)
    expect_in(
        "cannot be deleted while",
        ottla("topic", "delete", METADATA_TOPIC, "--yes", "-b", node.bootstrap)[1],
    )
    expect_in(
        "could delete records",
        ottla(
            "config",
            "set",
            f"topic/{METADATA_TOPIC}",
            "retention.ms=1",
            "--yes",
            "-b",
            node.bootstrap,
        )[1],
    )
    node.restart()
    expect_values(cluster, "t", values)


@pytest.mark.ci
def test_lost_metadata(ctx):
    """Without the metadata, consumers get an error instead of a later offset, and no object is
    deleted.
    """
    cluster, lose_metadata = with_fragile_metadata(ctx)
    before = objects(cluster)
    lose_metadata()
    eventually(
        lambda: cluster[1].fetch("t", 0)["ErrorCode"] == UNKNOWN_SERVER_ERROR, "the fetch fails"
    )
    stays(
        lambda: offset(cluster, "t", EARLIEST) == 0 and objects(cluster) == before,
        "nothing is deleted",
        1,
    )
    eventually(
        lambda: (
            "has no segment with offset 0"
            in ottla("cluster", "health", "-b", cluster[1].bootstrap)[1]
        ),
        "the health check has the cause",
    )


def test_wrong_prefix(ctx):
    """Brokers with a prefix under which the segments are missing neither copy nor delete
    anything.
    """
    cluster, values = three_segments(ctx)
    before = objects(cluster)
    restart_replicas(
        cluster, lambda node: node.overrides.update({"rsm.config.key.prefix": "other/"})
    )
    cluster.write("t", "late")
    delete_records(cluster, "t", 3)
    eventually(
        lambda: "Check the bucket and the key prefix" in tier(cluster, "status")[1],
        "the status has the cause",
    )
    expect_eq(objects(cluster), before)
    restart_replicas(cluster, lambda node: node.overrides.pop("rsm.config.key.prefix"))
    wait_until_remote(cluster, "t")
    expect_values(cluster, "t", [*values[3:], "late"], 3)


@pytest.mark.parametrize("suffix", ["log", "rsm-manifest"])
@pytest.mark.parametrize("damage", ["missing", "truncated", "flipped"])
def test_damaged_object(ctx, suffix, damage):
    """A consumer gets an error, and the log has the key. The read succeeds when the object is
    restored.
    """
    cluster, values = three_segments(ctx)
    path = objects(cluster, suffix)[0]
    data = path.read_bytes()
    shutil.move(path, ctx.work_dir / "copy")
    if damage != "missing":
        path.write_bytes(data[:-1] + (b"" if damage == "truncated" else bytes([data[-1] ^ 1])))
    eventually(
        lambda: cluster[1].fetch("t", 0)["ErrorCode"] == UNKNOWN_SERVER_ERROR, "the fetch fails"
    )
    expect_in(path.name, cluster[1].log_text())
    eventually(
        lambda: cluster[1].fetch("t", 0) and path.name in tier(cluster, "status")[1],
        "the status has the key",
    )
    expect_values(cluster, "t", values[3:], 3)
    shutil.move(ctx.work_dir / "copy", path)
    expect_values(cluster, "t", values)


@pytest.mark.ci
def test_damaged_transaction_index(ctx):
    """A changed producer id in a remote transaction index gives an error instead of aborted
    records.
    """
    cluster = tiered_cluster(ctx, 3)
    cluster.create("t", [1, 2], remote_storage_enable="true")
    producer = TransactionalProducer(cluster)
    producer.write("t", "aborted")
    producer.end(False)
    eventually(lambda: offset(cluster, "t", LATEST) == 2, "the marker is written")
    cluster.alter("t", local_retention_ms=1)
    wait_until_remote(cluster, "t")
    (path,) = objects(cluster, "indexes")
    data = bytearray(path.read_bytes())
    data[
        json.loads(path.with_suffix(".rsm-manifest").read_text())["segmentIndexes"]["transaction"][
            "position"
        ]
        + 9
    ] ^= 1
    path.write_bytes(data)
    eventually(
        lambda: cluster[1].fetch("t", 0, IsolationLevel=1)["ErrorCode"] == UNKNOWN_SERVER_ERROR,
        "the fetch fails",
    )


def test_hanging_file_system(ctx):
    """A read that never returns fails after a timeout, and is repeated."""
    cluster, values = three_segments(ctx)
    path = objects(cluster, "log")[0]
    intact = path.rename(ctx.work_dir / "intact")
    os.mkfifo(path)
    eventually(
        lambda: cluster[1].fetch("t", 0)["ErrorCode"] == UNKNOWN_SERVER_ERROR, "the fetch fails", 60
    )
    intact.replace(path)
    eventually(lambda: cluster[1].fetch("t", 0)["Records"], "the fetch succeeds", 60)
    expect_values(cluster, "t", values)
    cluster[1].kill9()


def test_future_timestamp(ctx):
    """A record with a future timestamp delays neither the copies nor the local retention
    (KAFKA-20609).
    """
    cluster = tiered_cluster(ctx, 3)
    cluster.create("t", [1, 2], **TIERED, remote_copy_lag_ms=1, remote_copy_lag_bytes=-1)
    cluster.append(
        "t", text_batches.encode(["future"], timestamp=int(time.time() * 1000) + 3_000_000)
    )
    wait_until_remote(cluster, "t")


def test_damaged_segment_is_not_copied(ctx):
    """A leader repairs a segment before it copies it."""
    cluster = tiered_cluster(ctx, 3)
    cluster.create("t", [1, 2], segment_ms=1)
    for value in ("a", "b"):
        time.sleep(0.01)
        cluster.write("t", value)
    cluster[1].flip_bit("t", 0)
    cluster.alter("t", **TIERED)
    wait_until_remote(cluster, "t")
    expect(
        "repaired damaged segments" in cluster[1].log_text(),
        "the leader has not repaired the segment",
    )
    expect_values(cluster, "t", ["a", "b"])


@pytest.mark.ci
def test_only_replica_is_repaired_from_its_remote_copy(ctx):
    cluster = tiered_cluster(ctx, 3)
    cluster.create("t", [1], segment_ms=1, remote_storage_enable="true", local_retention_ms=-2)
    for value in ("a", "b", "c"):
        time.sleep(0.01)
        cluster.write("t", value)
    eventually(lambda: offset(cluster, "t", LATEST_TIERED) >= 1, "two segments are copied")

    cluster[1].stop()
    cluster[1].flip_bit("t", 0)
    cluster[1].start()
    ottla("scrub", "t", "-b", cluster[1].bootstrap)
    eventually(lambda: "repaired damaged segments" in cluster[1].log_text(), "it is repaired")
    expect_values(cluster, "t", ["a", "b", "c"])


def test_damage_during_a_copy(ctx):
    """A segment that is damaged after its verification is repaired and copied again."""
    cluster = tiered_cluster(
        ctx, 3, store={"remote.log.manager.copy.max.bytes.per.second": 2_000_000}
    )
    cluster.create("t", [1, 2])
    values = [f"{number:02}" + "x" * 900_000 for number in range(12)]
    for value in values:
        cluster.write("t", value)
    cluster.alter("t", **TIERED)
    # The rate limit delays the second part of the upload by four seconds.
    eventually(
        lambda: list(cluster.root.glob("**/*.log#*")), "the upload has started", interval_s=0.05
    )
    with next(cluster[1].data_dir.glob("t-0/00000000000000000000.log")).open("r+b") as segment:
        segment.seek(-100, 2)
        segment.write(b"y")
    wait_until_remote(cluster, "t")
    expect(
        not any(b"xyx" in path.read_bytes() for path in objects(cluster, "log")),
        "the damage was copied",
    )
    expect(
        "repaired damaged segments" in cluster[1].log_text(),
        "the leader has not repaired the segment",
    )


@pytest.mark.parametrize("topic", ["t", "new"])
@pytest.mark.parametrize("has_mount_point", [False, True])
def test_unmounted_store(ctx, has_mount_point, topic):
    """Nothing is copied to the place of a file system that is no longer mounted, not even the first
    segment of a partition.
    """
    cluster, values = three_segments(ctx)
    mounted = cluster.root.rename(cluster.root.with_name("mounted"))
    if has_mount_point:
        cluster.root.mkdir()
    if topic == "new":
        cluster.create(topic, [1, 2], **TIERED)
        values = []
    cluster.write(topic, "late")
    eventually(lambda: tier(cluster, "status", topic)[1].count("failing"), "the copy fails")
    expect_eq(list(cluster.root.glob("**/*.log")), [])
    mounted.replace(cluster.root)
    wait_until_remote(cluster, topic)
    expect_values(cluster, topic, [*values, "late"])


@pytest.mark.ci
def test_deletion_on_an_unmounted_store(ctx):
    """The objects of a topic that is deleted while the mount point is empty are deleted when the
    file system is back.
    """
    cluster, _ = three_segments(ctx, 1, (1,))
    mounted = cluster.root.rename(cluster.root.with_name("mounted"))
    output = ottla("check", cluster[1].properties_path)[1]
    expect("mount their file system" in output and not cluster.root.exists(), output)
    cluster.root.mkdir()
    cluster.delete("t")
    eventually(
        lambda: "is empty, but the metadata lists segments" in tier(cluster, "status")[1],
        "the deletion fails",
        30,
    )
    mounted.replace(cluster.root)
    eventually(lambda: not objects(cluster), "all objects are deleted")


def test_lost_file_system(ctx):
    """After the loss of all objects, the steps in the error messages resume the copies."""
    cluster, _ = three_segments(ctx)
    for directory in list(cluster.root.iterdir()):
        shutil.rmtree(directory)
    cluster.write("t", "late")
    eventually(
        lambda: "delete the records before offset 9" in tier(cluster, "status")[1],
        "the status has the first step",
    )
    delete_records(cluster, "t", 9)
    eventually(
        lambda: "create any file" in tier(cluster, "status")[1], "the status has the second step"
    )
    (cluster.root / "file").touch()
    wait_until_remote(cluster, "t")
    expect_values(cluster, "t", ["late"], 9)


def test_commands_that_lose_remote_records(ctx):
    """Disabling tiered storage needs a confirmation, and a pattern does not match the metadata
    topic.
    """
    cluster, values = three_segments(ctx)
    broker = ("-b", cluster[1].bootstrap)
    expect_in(
        "can delete records",
        ottla(
            "config",
            "set",
            "topic/t",
            "remote.storage.enable=false",
            "remote.log.delete.on.disable=true",
            *broker,
        )[1],
    )
    expect_in("all tiered topics are lost", ottla("topic", "delete", METADATA_TOPIC, *broker)[1])
    expect_in(
        "no topic matches", ottla("topic", "delete", "--regex", "__remote.*", "--yes", *broker)[1]
    )
    expect_values(cluster, "t", values)


def test_overlapping_segments(ctx):
    """Leaders with different segment boundaries do not shorten a log below `retention.bytes`. A
    lower limit still applies.
    """
    cluster = tiered_cluster(ctx, 3, start=False)
    cluster[1].overrides["log.segment.bytes"], cluster[2].overrides["log.segment.bytes"] = (
        1 << 20,
        1_150_000,
    )
    cluster.start()
    cluster.create("t", [1, 2], remote_storage_enable="true", retention_bytes=7_000_000)
    batch, written = text_batches.encode(["x" * 100_000]), 0
    batches_per_segment = {1: 10, 2: 11}
    for end, replicas in ((21, [1, 2]), (23, [2, 1]), (41, [1, 2]), (45, [2, 1]), (64, [1, 2])):
        cluster.move("t", replicas)
        for _ in range(written, end):
            cluster.append("t", batch)
        written = end
        eventually(
            lambda end=end, replicas=replicas: (
                offset(cluster, "t", LATEST_TIERED)
                == end - 2 - (end - 1) % batches_per_segment[replicas[0]]
            ),
            "the leader has copied",
        )
    stays(lambda: offset(cluster, "t", EARLIEST) == 0, "the log is complete", 2)
    cluster.alter("t", retention_bytes=2_000_000)
    eventually(
        lambda: 20 <= offset(cluster, "t", EARLIEST) <= 44, "retention keeps between 2 and 4.4 MB"
    )
