"""A large log: startup after a clean stop, and lookups by random timestamps.

The log is written once, with the append time in each batch, and both brokers use the same directory
in turn. Each broker is started and stopped once before the measured start, so that it opens files
that it has closed itself.

`drive` runs the load generator benches/driver, and returns its measurements by phase. The floor of
a lookup is a lower bound: an exchange of the same bytes without a broker.
"""

from benches.lib.side_by_side import cpu, drive

KINDS = ("kafka", "ottla")
SMOKE_KINDS = ("ottla",)
SETTINGS = {"log.message.timestamp.type": "LogAppendTime"}
# Small enough for several batches per segment, so that the indexes matter.
BATCH_RECORDS = 100


def measure(bench, kind):
    source = bench.prepared("large", lambda: large_log(bench))
    with bench.broker(kind, source=source) as broker:
        broker.start()
        broker.stop()

        phase = broker.first_ack("large")
        bench.add("large", "open", kind, seconds=phase["seconds"], cpu_s=cpu(phase))

        # The first run is a warm-up.
        drive("seek", broker, topic="large", count=bench.sizes.seeks)
        phases = drive("seek", broker, topic="large", count=bench.sizes.seeks)
        add_seek(bench, kind, phases["seek"])
        # Each run also measures the floor. Record it once per round.
        if kind == "ottla":
            add_seek(bench, "floor", phases["floor-seek"])


def add_seek(bench, kind, phase):
    bench.add(
        "large",
        "seek",
        kind,
        p50_ms=phase["p50_ms"],
        p99_ms=phase["p99_ms"],
        us_per_request=cpu(phase) * 1e6 / phase["operations"],
    )


def large_log(bench):
    """Writes the log, and returns the stopped broker."""
    broker = bench.new_broker("ottla", SETTINGS)
    broker.start()
    try:
        drive(
            "produce",
            broker,
            topic="large",
            bytes=bench.sizes.log_megabytes * 1_000_000,
            batch_records=BATCH_RECORDS,
        )
    finally:
        broker.stop()
    return broker
