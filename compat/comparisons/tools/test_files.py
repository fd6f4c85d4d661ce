"""The broker's files after a clean stop, read with kafka-dump-log, kafka-metadata-shell,
kafka-storage and Apache Kafka itself.
"""

# The functions that loops define are called in the same iteration.
# ruff: noqa: B023

import itertools
import json
import re

import pytest

from compat.comparisons.tools.stopped import RECORDS, SEGMENT_BYTES
from compat.lib.batches import CONTROL, HEADER
from compat.lib.harness import eventually, expect, expect_eq, expect_in, expect_match

pytestmark = pytest.mark.ci

INDEX_INTERVAL_BYTES = 4096
UUID = r"[A-Za-z0-9_-]{22}"


def dump(ctx, files, *options):
    files = files if isinstance(files, list) else [files]
    result = ctx.tool("kafka-dump-log", "--files", ",".join(map(str, files)), *options)
    # The tool prints "-1 is followed by N" for the first batch of every segment except the first.
    for complaint in (
        r"Found timestamp mismatch",
        r"^  \d+ is followed by",
        r"Indexed offset",
        r"isvalid: false",
        r"Missing offset",
        r"trailing",
    ):
        expect(
            re.search(complaint, result.all, re.MULTILINE) is None,
            f"kafka-dump-log complains: {complaint}",
            result,
        )
    return result


def checkpoint(path):
    """Returns the entries of a checkpoint file as {"topic partition": offset}."""
    version, count, *lines = path.read_text().splitlines()
    expect_eq((version, int(count)), ("0", len(lines)), f"version and count of {path}")
    return {line.rsplit(" ", 1)[0]: int(line.rsplit(" ", 1)[1]) for line in lines}


def test_log_dir(ctx, stopped):
    """The log dir after a clean stop."""
    root = stopped.broker.data_dir
    assert stopped.stop_code == (143 if ctx.peer else 0), "exit code after SIGTERM"
    marker = json.loads((root / ".kafka_cleanshutdown").read_text())
    assert marker["version"] == 0 and marker["brokerEpoch"] > 0, (
        f"the clean-shutdown marker: {marker}"
    )
    assert not (root / ".lock").exists(), ".lock is still there"
    meta = (root / "meta.properties").read_text()
    for pattern in (
        r"^version=1$",
        rf"^cluster.id={UUID}$",
        r"^node.id=1$",
        rf"^directory.id={UUID}$",
    ):
        expect_match(pattern, meta)
    ends = {
        f"{stopped.segmented} 0": RECORDS,
        f"{stopped.mixed} 0": 250,
        f"{stopped.deleted_head} 0": 10,
        f"{stopped.empty} 0": 0,
        f"{stopped.empty} 1": 0,
    }
    for name in ("recovery-point-offset-checkpoint", "replication-offset-checkpoint"):
        entries = checkpoint(root / name)
        assert {key: entries.get(key) for key in ends} == ends, name
    assert checkpoint(root / "log-start-offset-checkpoint") == {f"{stopped.deleted_head} 0": 6}, (
        "log-start-offset-checkpoint"
    )
    # The log directory must contain only entries that Kafka accepts, because an unknown directory
    # would prevent its start.
    for path in root.iterdir():
        if path.is_dir():
            expect_match(r"^.+-\d+(\.[0-9a-f]{32}-(delete|future|stray))?$", path.name)


def test_partition_dir(ctx, stopped):
    """The directory of a partition."""
    for topic in (stopped.segmented, stopped.mixed, stopped.empty):
        text = (stopped.partition(topic) / "partition.metadata").read_text()
        assert text == f"version: 0\ntopic_id: {stopped.topic_ids[topic]}", (
            f"partition.metadata of {topic}"
        )
    names = {path.name for path in stopped.partition(stopped.mixed).iterdir()}
    base = f"{0:020}"
    assert names == {
        f"{base}.log",
        f"{base}.index",
        f"{base}.timeindex",
        f"{250:020}.snapshot",
        "leader-epoch-checkpoint",
        "partition.metadata",
    }, "files"
    epochs = (stopped.partition(stopped.mixed) / "leader-epoch-checkpoint").read_text()
    assert epochs == "0\n1\n0 0\n", "leader-epoch-checkpoint"
    logs = stopped.logs(stopped.segmented)
    assert len(logs) >= 4, f"3.6 MB in segments of 1 MiB: {[log.name for log in logs]}"
    for log in logs:
        assert log.stat().st_size <= SEGMENT_BYTES, f"{log.name} has {log.stat().st_size} bytes"
        for suffix, entry_bytes in ((".index", 8), (".timeindex", 12)):
            size = log.with_suffix(suffix).stat().st_size
            assert size > 0 and size % entry_bytes == 0 and size < SEGMENT_BYTES, (
                f"{log.with_suffix(suffix).name}: {size} bytes"
            )
    # A producer snapshot is written whenever a segment is rolled, and at shutdown.
    bases = [int(log.stem) for log in logs]
    snapshots = {int(path.stem) for path in stopped.partition(stopped.segmented).glob("*.snapshot")}
    assert snapshots == {*bases[1:], RECORDS}, "producer snapshots"


def test_deep_iteration(ctx, stopped):
    """dump-log: every record of every codec, --deep-iteration and --print-data-log."""
    result = dump(ctx, stopped.logs(stopped.mixed), "--deep-iteration", "--print-data-log")
    batches = re.findall(
        r"^baseOffset: (\d+) lastOffset: (\d+) count: (\d+) .*partitionLeaderEpoch: (\d+) .*magic:"
        r" (\d) compresscodec: (\w+) crc: \d+ isvalid: (\w+)$",
        result.out,
        re.MULTILINE,
    )
    expect_eq(
        [int(b[0]) for b in batches][1:],
        [int(b[1]) + 1 for b in batches][:-1],
        "each batch starts where the last one ended",
        result,
    )
    expect_eq(
        {b[3:5] + b[6:] for b in batches}, {("0", "2", "true")}, "epoch, magic and validity", result
    )
    expect_eq({b[5] for b in batches}, {"none", "gzip", "snappy", "lz4", "zstd"}, "codecs", result)
    records = re.findall(
        r"^\| offset: (\d+) CreateTime: \d+ keySize: \d+ valueSize: \d+ sequence: \d+ headerKeys:"
        r" \[h\] key: (\S+) payload: (.*)$",
        result.out,
        re.MULTILINE,
    )
    expected = [
        (str(i * 50 + n), f"k{n}", f"{codec} {n}")
        for i, codec in enumerate(("none", "gzip", "snappy", "lz4", "zstd"))
        for n in range(50)
    ]
    expect_eq(records, expected, "records", result)

    result = dump(ctx, stopped.logs(stopped.segmented), "--deep-iteration")
    offsets = [
        int(offset) for offset in re.findall(r"^\| offset: (\d+) ", result.out, re.MULTILINE)
    ]
    assert offsets == list(range(RECORDS)), "offsets over all segments"
    starts = [
        int(offset)
        for offset in re.findall(r"^Log starting offset: (\d+)$", result.out, re.MULTILINE)
    ]
    assert starts == [int(log.stem) for log in stopped.logs(stopped.segmented)], "starting offsets"


def indexed(batches):
    """Returns the batches that must have an entry in the offset index: one after every
    `index.interval.bytes`.
    """
    entry_at = 0
    for last, position in batches:
        if position - entry_at > INDEX_INTERVAL_BYTES:
            entry_at = position
            yield last, position


def test_indexes(ctx, stopped):
    """dump-log: indexes, --index-sanity-check and --verify-index-only."""
    folder = stopped.partition(stopped.segmented)
    offset_indexes, time_indexes = (
        sorted(folder.glob("*.index")),
        sorted(folder.glob("*.timeindex")),
    )
    result = dump(ctx, offset_indexes + time_indexes, "--index-sanity-check")
    for path in offset_indexes + time_indexes:
        expect_in(f"{path} passed sanity check.", result.out, result)
    # The tool compares each index entry with the log, and prints nothing if all are correct.
    result = dump(ctx, offset_indexes + time_indexes, "--verify-index-only")
    expect_eq(
        result.lines, [f"Dumping {path}" for path in offset_indexes + time_indexes], "lines", result
    )

    for path in offset_indexes:
        entries = [
            tuple(map(int, entry))
            for entry in re.findall(
                r"^offset: (\d+) position: (\d+)$", dump(ctx, path).out, re.MULTILINE
            )
        ]
        batches = re.findall(
            r"^baseOffset: \d+ lastOffset: (\d+) .* position: (\d+) ",
            dump(ctx, path.with_suffix(".log")).out,
            re.MULTILINE,
        )
        batches = [(int(last), int(position)) for last, position in batches]
        assert entries == list(indexed(batches)), f"entries of {path.name}"
    for path in time_indexes:
        entries = [
            tuple(map(int, entry))
            for entry in re.findall(
                r"^timestamp: (\d+) offset: (\d+)$", dump(ctx, path).out, re.MULTILINE
            )
        ]
        batches = re.findall(
            r"^baseOffset: \d+ lastOffset: (\d+) .* CreateTime: (\d+) ",
            dump(ctx, path.with_suffix(".log")).out,
            re.MULTILINE,
        )
        stamps = [int(stamp) for _, stamp in batches]
        assert entries and all(a < b for a, b in itertools.pairwise(entries)), (
            f"{path.name} must grow: {entries}"
        )
        assert entries[-1][0] == max(stamps), (
            f"the last entry of {path.name} is the largest timestamp"
        )


def test_snapshots(ctx, stopped):
    """dump-log: producer snapshots."""
    result = dump(ctx, stopped.partition(stopped.mixed) / f"{250:020}.snapshot")
    rows = re.findall(
        r"^producerId: (\d+) producerEpoch: (\d+) coordinatorEpoch: (-?\d+) currentTxnFirstOffset:"
        r" (\S+) lastTimestamp: \d+ "
        r"firstSequence: (\d+) lastSequence: (\d+) lastOffset: (\d+) offsetDelta: (\d+) timestamp:"
        r" \d+$",
        result.out,
        re.MULTILINE,
    )
    expect_eq(len({row[0] for row in rows}), 5, "producers", result)
    expect_eq(
        {row[1:4] for row in rows},
        {("0", "-1", "OptionalLong.empty")},
        "epochs and transactions",
        result,
    )
    expect_eq(
        sorted((int(row[5]), int(row[6])) for row in rows),
        [(49, 49 + 50 * i) for i in range(5)],
        "last sequence and offset",
        result,
    )
    last = max(stopped.partition(stopped.segmented).glob("*.snapshot"))
    expect_match(rf" lastSequence: {RECORDS - 1} lastOffset: {RECORDS - 1} ", dump(ctx, last).out)


def test_offsets_decoder(ctx, stopped):
    """dump-log: --offsets-decoder on the group's records."""
    log = stopped.partition("__consumer_offsets", stopped.group_partition) / f"{0:020}.log"
    result = dump(ctx, log, "--offsets-decoder")
    expect_match(
        r"key:"
        rf' \{{"type":"1","data":\{{"group":"{stopped.group}",'
        rf'"topic":"{stopped.mixed}","partition":0\}}\}}'
        r" payload: "
        rf'\{{"version":"4","data":\{{"offset":100,"leaderEpoch":(-1|0),"metadata":"",'
        rf'"commitTimestamp":\d+,"topicId":"{stopped.topic_ids[stopped.mixed]}"\}}\}}',
        result.out,
        result,
    )
    states = re.findall(
        rf'key: \{{"type":"2","data":\{{"group":"{stopped.group}"\}}\}} payload: (.*)$',
        result.out,
        re.MULTILINE,
    )
    values = [json.loads(state) for state in states]
    expect_eq({value["version"] for value in values}, {"3"}, "record version", result)
    expect_eq(
        [
            (v["data"]["generation"], v["data"]["protocol"], len(v["data"]["members"]))
            for v in values
        ],
        [(0, None, 0), (1, "range", 1), (2, None, 0)],
        "generation, protocol and members of the group's records",
        result,
    )


def metadata_records(text):
    return [
        json.loads(line.split("payload: ", 1)[1])
        for line in text.splitlines()
        if line.startswith("| ") and "payload: " in line
    ]


def test_metadata_log(ctx, stopped):
    """dump-log: --cluster-metadata-decoder on the metadata log."""
    result = dump(ctx, sorted(stopped.metadata.glob("*.log")), "--cluster-metadata-decoder")
    records = metadata_records(result.out)
    by_type = {}
    for record in records:
        by_type.setdefault(record["type"], []).append(record["data"])
    features = {data["name"]: data["featureLevel"] for data in by_type["FEATURE_LEVEL_RECORD"]}
    expect_eq(
        features,
        {
            "metadata.version": 33,
            "eligible.leader.replicas.version": 1,
            "group.version": 1,
            "share.version": 2,
            "streams.version": 1,
            "transaction.version": 2,
        },
        "features",
    )
    assert "REGISTER_CONTROLLER_RECORD" in by_type
    (broker,) = by_type["REGISTER_BROKER_RECORD"]
    expect_eq(
        (
            broker["brokerId"],
            broker["fenced"],
            [(e["name"], e["host"], e["port"]) for e in broker["endPoints"]],
        ),
        (1, True, [("PLAINTEXT", "127.0.0.1", stopped.broker.port)]),
        "the broker's registration",
    )
    topics = {data["name"]: data["topicId"] for data in by_type["TOPIC_RECORD"]}
    assert {name: topics.get(name) for name in stopped.topic_ids} == stopped.topic_ids, "topics"
    partitions = [
        (
            data["partitionId"],
            data["replicas"],
            data["isr"],
            data["leader"],
            data["leaderEpoch"],
            data["partitionEpoch"],
        )
        for data in by_type["PARTITION_RECORD"]
        if data["topicId"] == topics[stopped.empty]
    ]
    assert partitions == [(p, [1], [1], 1, 0, 0) for p in (0, 1)], "partitions of the empty topic"
    directory = re.search(
        r"^directory.id=(.*)$",
        (stopped.broker.data_dir / "meta.properties").read_text(),
        re.MULTILINE,
    ).group(1)
    assert {tuple(data["directories"]) for data in by_type["PARTITION_RECORD"]} == {(directory,)}, (
        "directories of the partitions"
    )
    configs = {
        (data["resourceType"], data["resourceName"], data["name"]): data["value"]
        for data in by_type["CONFIG_RECORD"]
    }
    assert configs.get((2, stopped.segmented, "segment.bytes")) == str(SEGMENT_BYTES), (
        "segment.bytes"
    )
    assert configs.get((4, "", "min.insync.replicas")) == "1", "min.insync.replicas of the cluster"
    assert by_type.get("PRODUCER_IDS_RECORD"), "no producer ids were taken from the metadata log"
    # At the clean shutdown, the partitions lose their leader and the broker is fenced.
    last = {}
    for data in by_type["PARTITION_CHANGE_RECORD"]:
        if data["topicId"] == topics[stopped.mixed]:
            last = data
    assert (last.get("leader"), last.get("isr")) == (-1, []), "leader and ISR at the end"
    changes = by_type["BROKER_REGISTRATION_CHANGE_RECORD"]
    assert [c["inControlledShutdown"] for c in changes if c.get("inControlledShutdown")] == [1], (
        "controlled shutdown"
    )
    assert [c["fenced"] for c in changes if c.get("fenced")] == [-1, 1], "unfenced, then fenced"
    quorum = json.loads((stopped.metadata / "quorum-state").read_text())
    assert (quorum["leaderId"], quorum["data_version"]) == (1, 1), "quorum-state"


def last_snapshot(seen):
    paths = sorted(
        path for path in seen.metadata.glob("*.checkpoint") if not path.name.startswith("0" * 20)
    )
    expect(paths, "no metadata snapshot was written, though there were enough bytes")
    return paths[-1]


def test_metadata_snapshot(ctx, stopped):
    """dump-log: a metadata snapshot."""
    path = last_snapshot(stopped)
    result = dump(ctx, path, "--cluster-metadata-decoder")
    expect_in("SnapshotHeader", result.out, result)
    expect_in("SnapshotFooter", result.out, result)
    expect_in("KRaftVoters", result.out, result)
    records = metadata_records(result.out)
    kinds = {record["type"] for record in records}
    expect(
        {
            "FEATURE_LEVEL_RECORD",
            "REGISTER_BROKER_RECORD",
            "REGISTER_CONTROLLER_RECORD",
            "TOPIC_RECORD",
            "PARTITION_RECORD",
            "CONFIG_RECORD",
        }
        <= kinds,
        f"{sorted(kinds)}",
        result,
    )
    topics = {record["data"]["name"] for record in records if record["type"] == "TOPIC_RECORD"}
    assert stopped.segmented in topics


def without_final_control_batches(path, directory):
    """Returns a copy of a metadata file that ends with its last data batch.

    The shell sets its high watermark when it reads the last batch, and its loader thread checks it
    only after a data batch. If the last batch is a control batch, such as the footer of a snapshot,
    and the loader is faster than the reader, the shell waits forever.
    """
    data, position, end = path.read_bytes(), 0, 0
    while position < len(data):
        _, length, _, _, _, attributes, *_ = HEADER.unpack_from(data, position)
        position += length + 12
        if not attributes & CONTROL:
            end = position
    copy = directory / path.name
    copy.write_bytes(data[:end])
    return copy


def test_metadata_shell(ctx, stopped):
    """metadata-shell: the image from the log and from a snapshot."""
    log = max(stopped.metadata.glob("*.log"))

    def shell(path, *command):
        return ctx.tool(
            "kafka-metadata-shell",
            "--snapshot",
            without_final_control_batches(path, ctx.work_dir),
            *command,
        )

    def finds_everything(path):
        result = shell(path, "find", "/image")
        for node in (
            "acls",
            "clientQuotas",
            "cluster",
            "configs",
            "delegationToken",
            "features",
            "producerIds",
            "provenance",
            "scram",
            "topics",
        ):
            expect_in(f"/image/{node}", result.lines, result)
        for node in (
            "cluster/brokers/1",
            f"topics/byName/{stopped.segmented}/0",
            f"topics/byId/{stopped.topic_ids[stopped.segmented]}",
        ):
            expect_in(f"/image/{node}", result.lines, result)
        return True

    def lists_topics():
        result = shell(log, "ls", "/image/topics/byName")
        expect_eq(set(result.lines), set(stopped.topic_ids), "topics", result)
        result = shell(log, "cat", f"/image/topics/byName/{stopped.empty}/1")
        expect_match(r"replicas.*1", result.out, result)
        return True

    # The shell executes the command while it is still loading, so it may return an old state.
    for path in (log, last_snapshot(stopped)):
        eventually(lambda: finds_everything(path), f"what is in {path.name}", timeout_s=60)
    eventually(lists_topics, "the topics", timeout_s=60)


def test_storage_info(ctx, stopped):
    """storage: info on the data directory."""
    result = ctx.tool("kafka-storage", "info", "-c", stopped.broker.properties_path)
    expect_in(f"Found log directory:\n  {stopped.broker.data_dir}\n", result.out, result)
    meta = dict(
        line.split("=", 1)
        for line in (stopped.broker.data_dir / "meta.properties").read_text().splitlines()
        if "=" in line
    )
    expect_in(
        f"Found metadata: {{cluster.id={meta['cluster.id']}, directory.id={meta['directory.id']},"
        " node.id=1, version=1}",
        result.out,
        result,
    )
    result = ctx.tool(
        "kafka-storage",
        "format",
        "-t",
        meta["cluster.id"],
        "--standalone",
        "-c",
        stopped.broker.properties_path,
        rc=1,
    )
    expect_in("is already formatted", result.all, result)


def test_kafka_takes_over(ctx, stopped):
    """Apache Kafka starts with them and serves all data."""
    kafka = ctx.twin(stopped.broker, kind="kafka")
    kafka.start()
    # Only directories without a clean shutdown need recovery. The metadata log is always recovered.
    bad = [
        line
        for line in kafka.log_text().splitlines()
        if "__cluster_metadata-0" not in line
        and re.search(
            r"Recovering unflushed segment|-stray|corrupt|unclean"
            r" shutdown|ERROR.*(log|replica|storage)\.",
            line,
        )
    ]
    assert not bad, f"Apache Kafka's log ({kafka.log_path}) complains:\n" + "\n".join(bad[:10])
    describe = ctx.tool("kafka-topics", "--describe", broker=kafka)
    expect_eq(
        dict(re.findall(r"^Topic: (\S+)\tTopicId: (\S+)\t", describe.out, re.MULTILINE)),
        stopped.topic_ids,
        "topics",
        describe,
    )
    expect_match(
        rf"^Topic: {stopped.segmented}\t.*segment.bytes={SEGMENT_BYTES}", describe.out, describe
    )
    expect(
        all(
            "Leader: 1\tReplicas: 1\tIsr: 1" in line
            for line in describe.lines
            if line.startswith("\t")
        ),
        "every partition has its leader",
        describe,
    )
    offsets = ctx.tool("kafka-get-offsets", "--time", "-2", broker=kafka).lines
    assert f"{stopped.deleted_head}:0:6" in offsets
    assert ctx.consume(stopped.deleted_head, 4, broker=kafka) == [
        "6",
        "7",
        "8",
        "9",
    ], "the topic whose head was deleted"
    lines = ctx.consume(
        stopped.mixed, 250, "--formatter-property", "print.headers=true", broker=kafka
    )
    assert lines == [
        f"h:{codec}\t{codec} {n}"
        for codec in ("none", "gzip", "snappy", "lz4", "zstd")
        for n in range(50)
    ], "the mixed topic"
    result = ctx.tool(
        "kafka-consumer-perf-test",
        "--topic",
        stopped.segmented,
        "--num-records",
        RECORDS,
        "--timeout",
        20000,
        broker=kafka,
    )
    expect_eq(
        result.lines[1].split(", ")[4], str(RECORDS), "records of the segmented topic", result
    )
    assert ctx.consume(stopped.mixed, 1, "--group", stopped.group, broker=kafka) == ["snappy 0"], (
        "the group goes on"
    )
    ctx.produce(stopped.mixed, ["from Kafka"], broker=kafka)
    assert ctx.consume(stopped.mixed, 251, broker=kafka)[250] == "from Kafka", "a record more"
    ctx.topic("new", partitions=2, broker=kafka)
