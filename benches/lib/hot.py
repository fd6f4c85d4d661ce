"""Produce and fetch of data in the page cache, at full speed or at a fixed rate.

Each row of the result table has a `work` (rows.py): a command of the load generator benches/driver
with its options. `drive` runs it, and returns the measurements by phase. `kind` is "kafka", "ottla"
or "floor".

The floor is a lower bound: a server without a protocol (benches/driver/src/floor/mod.rs). It
receives data, computes checksums and writes to a file, and at a fixed rate also sends the data to a
waiting consumer. For reads, it sends a file with `sendfile`. For compressed batches, it is the
decoder alone. CPU is measured for the serving process, and for the floor for its serving threads.

Producers send prepared batches repeatedly, and consumers discard the records, so one client can
saturate a broker on two cores. Throughput still depends on the client as well. With a fixed rate,
the latency of a record is measured from the time when its request was due until a consumer has
received it.
"""

from benches.lib.side_by_side import drive

KINDS = SMOKE_KINDS = ("floor", "ottla", "kafka")
READ_TOPIC = "read"
# The default record size of the load generator.
RECORD_BYTES = 1024


def measure(bench, kind):
    # The row "rss-after" has no workload: it is measured after all others.
    rows = [row for row in bench.wanted("hot") if row.work]
    if kind == "floor":
        for row in rows:
            floor = row.work.floor
            # The decoder alone writes no file.
            place = {} if floor == "floor-decode" else {"dir": bench.part_dir}
            phases = drive(floor, **place, **options_of(row.work, bench.sizes))
            add(bench, row, kind, phases[floor])
        return

    with bench.broker(kind) as broker:
        broker.start()
        warm_up(broker, bench.sizes.megabytes * 1_000_000)
        for row in rows:
            run(bench, row, kind, broker)
        bench.add("hot", "rss-after", kind, rss_mb=broker.rss_mb())


def run(bench, row, kind, broker):
    options = options_of(row.work, bench.sizes)
    command = row.work.command
    if command == "produce":
        touch_memory(bench.part_dir, options["bytes"])

    topic = READ_TOPIC if command == "consume" else row.key
    add(bench, row, kind, drive(command, broker, topic=topic, **options)[command])


def options_of(work, sizes):
    """Returns the options of the load generator. At a fixed rate, the bytes last for
    `sizes.seconds`. At full speed, they are the workload's share of `sizes.megabytes`, but at least
    1 MB, which is about the largest request.
    """
    if work.records_per_s:
        return {
            "bytes": int(work.records_per_s * sizes.seconds * RECORD_BYTES),
            "rate": work.records_per_s,
            **work.options,
        }
    return {"bytes": max(int(sizes.megabytes * 1e6 * work.share), 1_000_000), **work.options}


def warm_up(broker, size_bytes):
    """Warms up the JVM, and fills the topic for consumers."""
    touch_memory(broker.work_dir, size_bytes)
    drive("produce", broker, topic=READ_TOPIC, bytes=size_bytes)
    # Small requests take other code paths. Send 100 of them for each MB of the run.
    drive("produce-small", broker, topic="warm", requests=size_bytes // 10_000)
    drive("consume", broker, topic=READ_TOPIC, bytes=size_bytes)


def touch_memory(directory, size_bytes):
    """Writes and removes a file, so that the next run gets page cache memory that was used before.
    Memory that the machine has never used is several times more expensive, which would distort the
    result.
    """
    chunk = b"." * (1 << 20)
    path = directory / "touched"
    with path.open("wb") as file:
        for _ in range(size_bytes // len(chunk) + 1):
            file.write(chunk)
    path.unlink()


def add(bench, row, kind, phase):
    # An operation is one request.
    operations = phase["operations"]
    records = operations * row.work.options.get("batch_records", 1)
    size_bytes = phase["bytes"]
    gigabytes = size_bytes / 1e9
    user = phase["cpu_user_s"]
    system = phase["cpu_system_s"]

    bench.add(
        "hot",
        row.key,
        kind,
        cpu=(user + system) / gigabytes,
        user=user / gigabytes,
        system=system / gigabytes,
        cpu_us_per_record=(user + system) * 1e6 / records,
        us_per_request=(user + system) * 1e6 / operations,
        requests_per_s=operations / phase["seconds"],
        mb_per_s=size_bytes / 1e6 / phase["seconds"],
        p50_ms=phase["p50_ms"],
        p99_ms=phase["p99_ms"],
        p99_9_ms=phase["p99_9_ms"],
        rss_mb=phase.get("rss_mb"),
    )
