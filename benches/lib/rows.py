"""The rows of the result table of the benchmark vs_kafka, with the targets for Ottla.

A row is a workload, and a figure is one of its metrics. Each is measured for Apache Kafka and
Ottla, and many also for the floor: a program that does the same I/O without a broker, and so shows
what the machine permits. The driver is the load generator benches/driver. A smoke run is a short
run that only detects large regressions.
"""

import math
from dataclasses import dataclass, field

DRIVER = "benches/driver"
PERF_TOOLS = "Apache Kafka's own perf tools"
PAGE_CACHE = "acks=1, page cache"
REPLICATED = "acks=all, three replicas, page cache"
# Values for `Figure.smoke`: the factor by which a smoke run may miss a target. STEADY is for
# metrics that are reliable on a busy machine; they must also be no worse than Apache Kafka's. TIMED
# is for durations. NOISY is for metrics that are meaningless in a short run on a busy machine.
STEADY = 4
TIMED = 10
NOISY = math.inf


@dataclass(frozen=True)
class Target:
    """An upper limit for Ottla's result, or a lower limit with `at_least`.

    The limit is `bound` itself. If `of` is "kafka" or "floor", it is `bound` times that result.
    """

    bound: float
    of: str = ""
    at_least: bool = False

    def miss(self, ottla, others):
        """Returns the factor by which the result `ottla` is worse than the target; up to 1 meets
        it.

        `others` has the results that `of` may name. Returns None if a required result is missing,
        or if the result of `of` is zero.
        """
        base = others.get(self.of) if self.of else 1
        if ottla is None or not base:
            return None
        # A limit of zero cannot be a divisor, and only a result of zero meets it.
        if self.bound == 0:
            return math.inf if ottla else 0

        share = ottla / (self.bound * base)
        if not self.at_least:
            return share
        # For a lower limit, less is worse, and zero is infinitely bad.
        return 1 / share if share else math.inf

    def words(self, unit):
        """Returns the target as text for the table."""
        sign = "≥" if self.at_least else "≤"
        if self.of == "kafka":
            return f"{sign} {self.bound:.3g} x Kafka's"
        if self.of:
            return f"{sign} {self.bound:g} x {self.of}"
        return f"{sign} {self.bound:g} {unit}"


@dataclass(frozen=True)
class Figure:
    """One line of the table: one metric of a row."""

    key: str  # as named by the module that measures it
    unit: str
    target: Target = None
    name: str = ""  # if the row has several
    smoke: float = TIMED  # STEADY, TIMED or NOISY
    more_is_better: bool = False


@dataclass(frozen=True)
class Work:
    """Workload of benches/driver."""

    command: str
    share: float = 1  # fraction of the bytes of a run
    records_per_s: int = 0  # fixed rate for some seconds, instead of a number of bytes
    floor: str = ""  # equivalent command without a broker
    options: dict = field(default_factory=dict)


@dataclass(frozen=True)
class Row:
    """A workload and its metrics."""

    part: str  # the module in this directory that measures the row
    key: str  # within the part
    name: str
    figures: tuple
    floor: str = ""  # what the floor does, for the notes below the table; empty without a floor
    guarantees: str = PAGE_CACHE  # when a write is acknowledged
    clients: str = DRIVER
    also: tuple = ()  # additional values at the end of the line
    in_smoke: bool = True
    work: Work = None  # for the parts `hot` and `durable`


def at_most(bound, of=""):
    return Target(bound, of)


def rows(sizes):
    """All rows in table order."""
    return [
        *produce_rows(),
        *codec_rows(),
        *consume_rows(),
        *latency_rows(),
        memory_row(),
        *durable_rows(),
        *start_rows(sizes),
        *partition_rows(sizes),
        *log_rows(sizes),
        *background_rows(),
        *perf_tool_rows(),
    ]


CPU = "CPU-s/GB"
USER = "user CPU-s/GB"
US_PER_RECORD = "µs of CPU per record"
US_PER_REQUEST = "µs of CPU per request"
RECV_WRITE = "recv, crc32c, pwritev"
THROUGHPUT = ("user", "system", "us_per_request", "mb_per_s")


def produce_work(batch_records, share=1, codec="none", **options):
    """Returns a produce workload. With a codec, its floor is the decompression alone."""
    if codec == "none":
        floor = "floor-produce"
    else:
        floor = "floor-decode"
        options = {"codec": codec, **options}
    return Work("produce", share, floor=floor, options={"batch_records": batch_records, **options})


def produce_rows():
    cpu = Figure("cpu", CPU, at_most(1.3, "floor"), smoke=STEADY)
    user = Figure("user", USER, at_most(0.15), name="user")
    return [
        Row(
            "hot",
            "produce-large",
            "produce 1 KiB, requests of 1 MB",
            (cpu, user),
            RECV_WRITE,
            also=THROUGHPUT,
            work=produce_work(batch_records=1000),
        ),
        Row(
            "hot",
            "produce-medium",
            "produce 1 KiB, requests of 16 KiB",
            (cpu, user),
            RECV_WRITE,
            also=THROUGHPUT,
            work=produce_work(batch_records=16, in_flight=20),
        ),
        Row(
            "hot",
            "produce-100",
            "produce 100 B, requests of 16 KB",
            (Figure("cpu_us_per_record", US_PER_RECORD, at_most(1 / 4, "kafka"), smoke=STEADY),),
            RECV_WRITE,
            also=THROUGHPUT,
            work=produce_work(batch_records=160, share=0.5, record_bytes=100, in_flight=20),
        ),
        Row(
            "hot",
            "produce-small",
            "requests of one record of 100 B, 100 in flight",
            (Figure("us_per_request", US_PER_REQUEST, at_most(7), smoke=STEADY),),
            RECV_WRITE,
            also=("user", "system", "requests_per_s"),
            work=produce_work(batch_records=1, share=0.05, record_bytes=100, in_flight=100),
        ),
    ]


def codec_rows():
    figures = (
        Figure("cpu", CPU, at_most(1 / 2, "kafka"), smoke=STEADY),
        Figure("user", USER, at_most(1.3, "floor"), name="user"),
    )
    return [
        Row(
            "hot",
            f"produce-{codec}",
            f"produce 1 KiB, {codec}, 100 records per request",
            figures,
            "decoder alone",
            also=THROUGHPUT,
            in_smoke=codec == "lz4",
            work=produce_work(batch_records=100, share=0.3, codec=codec),
        )
        for codec in ("lz4", "zstd", "gzip", "snappy")
    ]


def consume_rows():
    figures = (Figure("cpu", CPU, at_most(1.3, "floor"), smoke=STEADY),)
    one = Work("consume", share=2, floor="floor-consume")
    many = Work("consume", share=0.25, floor="floor-consume", options={"consumers": 20})
    return [
        Row("hot", "consume", "consume, hot", figures, "sendfile", also=THROUGHPUT, work=one),
        Row(
            "hot",
            "consume-20",
            "20 consumers of one topic",
            figures,
            "sendfile",
            also=THROUGHPUT,
            in_smoke=False,
            work=many,
        ),
    ]


def latency_rows():
    return [latency_row(records_per_s) for records_per_s in (1000, 20_000, 100_000)]


def latency_row(records_per_s):
    """Returns the row for a fixed rate. It sends 1,000 requests per second, so the rate determines
    the records per request.
    """
    batch_records = records_per_s // 1000
    per_request = "one" if batch_records == 1 else batch_records
    return Row(
        "hot",
        f"latency-{records_per_s}",
        f"{records_per_s:,} records/s of 1 KiB, {per_request} a request, end to end",
        (
            Figure("p50_ms", "ms", at_most(1 / 2, "kafka"), name="p50", smoke=NOISY),
            Figure("p99_ms", "ms", at_most(1 / 5, "kafka"), name="p99", smoke=NOISY),
            Figure("p99_9_ms", "ms", at_most(1 / 5, "kafka"), name="p99.9", smoke=NOISY),
        ),
        floor=f"{RECV_WRITE}, send to a consumer",
        also=("us_per_request",),
        in_smoke=batch_records == 1,
        work=Work(
            "produce",
            records_per_s=records_per_s,
            floor="floor-produce",
            options={"batch_records": batch_records, "in_flight": 1000, "end_to_end": True},
        ),
    )


def memory_row():
    rss = Figure("rss_mb", "MB", at_most(64), smoke=STEADY)
    return Row("hot", "rss-after", "RSS after the produce runs", (rss,))


def durable_rows():
    return [
        durable_row(
            partitions=1, name="one partition", floor="write, fdatasync, one after the other"
        ),
        durable_row(
            partitions=64, name="64 partitions", floor="the same in 16 threads, to 64 files"
        ),
    ]


def durable_row(partitions, name, floor):
    acks = Figure(
        "requests_per_s", "acks/s", Target(5, "kafka", at_least=True), more_is_better=True
    )
    return Row(
        "durable",
        f"durable-{partitions}",
        f"durable acks, 64 producers with one request of 1 KiB in flight, {name}",
        (acks,),
        floor=floor,
        guarantees="acks=all, flush.messages=1",
        also=("p50_ms", "p99_ms", "us_per_request"),
        work=Work(
            "durable",
            floor="floor-durable",
            options={"record_bytes": 1024, "partitions": partitions},
        ),
    )


def start_rows(sizes):
    return [
        Row(
            "starts",
            "start",
            "start, empty, to first ack",
            (Figure("ms", "ms", at_most(60)),),
            also=("cpu_s",),
        ),
        Row("starts", "rss-idle", "RSS idle", (Figure("rss_mb", "MB", at_most(12), smoke=STEADY),)),
        Row(
            "starts",
            "connections",
            f"{sizes.connections:,} idle connections",
            (Figure("kib", "KiB each", at_most(10), smoke=STEADY),),
        ),
        Row("starts", "stop", "stop, clean", (Figure("ms", "ms"),)),
    ]


def partition_rows(sizes):
    many = f"{sizes.partitions:,} partitions"
    return [
        Row(
            "partitions",
            "create",
            f"create {many}",
            (Figure("seconds", "s", at_most(0.6)),),
            "mkdir, a topic id",
            also=("cpu_s",),
        ),
        Row(
            "partitions",
            "rss",
            f"RSS with {many}",
            (Figure("rss_mb", "MB", at_most(48), smoke=STEADY),),
        ),
        Row(
            "partitions",
            "restart-clean",
            f"restart with {many} to first ack, clean",
            (Figure("seconds", "s", at_most(0.5)),),
            also=("cpu_s",),
        ),
        Row(
            "partitions",
            "restart-kill",
            f"restart with {many} to first ack, after kill -9",
            (Figure("seconds", "s", at_most(1)),),
            also=("cpu_s",),
        ),
        Row("partitions", "stop", f"stop with {many}, clean", (Figure("seconds", "s"),)),
    ]


def log_rows(sizes):
    """Returns the rows for large logs. A cold read comes from the disk, and the quiet p99 is the
    one without that read.
    """
    cold = size(sizes.cold_megabytes)
    large = size(sizes.log_megabytes)
    return [
        Row(
            "cold",
            "cold",
            f"1,000 records/s beside a cold catch-up read of {cold}",
            (
                Figure("times_quiet", "x its quiet p99", at_most(2), smoke=NOISY),
                Figure("p99_ms", "ms", name="p99 beside it"),
                Figure("quiet_ms", "ms", name="p99 when it is quiet"),
            ),
            "the traffic through Ottla, the file by sendfile from elsewhere",
            also=("cold_mb_per_s",),
        ),
        Row(
            "large",
            "seek",
            f"seek by timestamp in a log of {large}",
            (Figure("p50_ms", "ms", at_most(1 / 5, "kafka")),),
            "the same bytes back and forth",
            also=("us_per_request", "p99_ms"),
        ),
        Row(
            "large",
            "open",
            f"open a log of {large} after a clean stop, to first ack",
            (Figure("seconds", "s", at_most(1 / 5, "kafka")),),
            also=("cpu_s",),
        ),
    ]


def background_rows():
    """Returns the rows for Produce during expensive work. The quiet p99 is the one without it."""
    return [
        background_row("gzip", "four producers whose batches the broker compresses with gzip"),
        background_row("compaction", "the compaction of a zstd topic"),
        background_row(
            "replay", "eight consumers that replay from the disk", floor="cat reads the files"
        ),
        Row(
            "background",
            "progress",
            "compaction while producers saturate the cores",
            (Figure("mb_per_s", "MB/s", more_is_better=True),),
            in_smoke=False,
        ),
    ]


def background_row(key, work_name, floor=""):
    return Row(
        "background",
        key,
        f"Produce beside {work_name}",
        (
            Figure("times_quiet", "x its quiet p99", at_most(2), smoke=NOISY),
            Figure("p99_ms", "ms", name="p99 beside it"),
        ),
        floor=floor,
        also=("mb_per_s",),
        in_smoke=False,
    )


def perf_tool_rows():
    """Returns the rows that repeat workloads with Apache Kafka's tools instead of the driver."""
    return [
        perf_tool_row("produce-1024", "produce 1 KiB, acks=1"),
        perf_tool_row(
            "produce-acks-all",
            "produce 1 KiB, acks=all, idempotent",
            guarantees="acks=all, page cache",
        ),
        perf_tool_row("produce-lz4", "produce 1 KiB, lz4, acks=1"),
        perf_tool_row("produce-100", "produce 100 B, acks=1"),
        perf_tool_row("consume-1024", "consume 1 KiB, hot"),
    ]


def perf_tool_row(key, name, guarantees=PAGE_CACHE):
    return Row(
        "perf_tools",
        key,
        f"perf tools: {name}",
        (Figure("cpu", CPU, smoke=STEADY),),
        guarantees=guarantees,
        clients=PERF_TOOLS,
        also=("user", "system", "mb_per_s", "rss_mb"),
        in_smoke=False,
    )


def size(megabytes):
    return f"{megabytes / 1000:g} GB" if megabytes >= 1000 else f"{megabytes} MB"
