"""A broker that has written all kinds of data and was stopped, for test_files.py and
test_storage.py.
"""

import json
import re

RECORDS = 12000
SEGMENT_BYTES = 1048576
# The value of offsets.topic.num.partitions in the checks.
OFFSETS_PARTITIONS = 4


class Stopped:
    """A broker that was stopped cleanly. Four attributes have the names of its topics:

    - `segmented` has several segments.
    - `mixed` has keys, headers and batches of each codec. `group` has committed an offset for it.
    - `empty` is compacted and has no records.
    - `deleted_head` has lost its first records to DeleteRecords.
    """

    def __init__(self, ctx):
        broker = ctx.new_broker(
            {
                "metadata.log.max.record.bytes.between.snapshots": 1500,
                "log.index.interval.bytes": 4096,
            }
        )
        self.broker = broker

        self.segmented = ctx.topic(
            "segmented", broker=broker, segment_bytes=SEGMENT_BYTES, retention_ms=-1
        )
        self._fill_segments(ctx)

        self.mixed = ctx.topic("mixed", broker=broker)
        self._write_each_codec(ctx)
        self.group = ctx.unique("group")
        ctx.consume(self.mixed, 100, "--group", self.group, broker=broker)

        self.empty = ctx.topic("empty", partitions=2, broker=broker, cleanup_policy="compact")

        self.deleted_head = ctx.topic("head", broker=broker)
        ctx.produce(self.deleted_head, [str(n) for n in range(10)], broker=broker)
        self._delete_records(ctx, self.deleted_head, before_offset=6)

        description = ctx.tool("kafka-topics", "--describe", broker=broker).out
        self.topic_ids = dict(
            re.findall(r"^Topic: (\S+)\tTopicId: (\S+)\t", description, re.MULTILINE)
        )
        self.group_partition = next(filter(self._holds_group, range(OFFSETS_PARTITIONS)))

        self.stop_code = broker.stop()
        self.metadata = broker.data_dir / "__cluster_metadata-0"

    def _fill_segments(self, ctx):
        ctx.tool(
            "kafka-producer-perf-test",
            "--topic",
            self.segmented,
            "--num-records",
            RECORDS,
            "--record-size",
            300,
            "--throughput",
            -1,
            broker=self.broker,
        )

    def _write_each_codec(self, ctx):
        for codec in ("none", "gzip", "snappy", "lz4", "zstd"):
            ctx.produce(
                self.mixed,
                [f"h:{codec}\tk{n}\t{codec} {n}" for n in range(50)],
                "--compression-codec",
                codec,
                "--reader-property",
                "parse.key=true",
                "--reader-property",
                "parse.headers=true",
                broker=self.broker,
            )

    def _delete_records(self, ctx, topic, before_offset):
        partitions = [{"topic": topic, "partition": 0, "offset": before_offset}]
        plan = ctx.work_dir / "delete.json"
        plan.write_text(json.dumps({"partitions": partitions, "version": 1}))
        ctx.tool("kafka-delete-records", "--offset-json-file", plan, broker=self.broker)

    def _holds_group(self, partition):
        """Returns whether this partition of __consumer_offsets has the records of `group`."""
        first_segment = self.partition("__consumer_offsets", partition) / f"{0:020}.log"
        # Partitions without records have no segment yet.
        return first_segment.exists() and self.group.encode() in first_segment.read_bytes()

    def partition(self, topic, partition=0):
        return self.broker.partition_dir(topic, partition)

    def logs(self, topic):
        return sorted(self.partition(topic).glob("*.log"))
