"""End-to-end latency at 1,000 records per second, without and with a consumer that reads another
topic from disk at full speed.

The load generator benches/driver runs both, and drops the files of that topic from the page cache
before each pass (benches/driver/src/catch_up.rs).

`kind` is "kafka", "ottla" or "floor". The floor is a control that shows the effect of the shared
CPU and disk alone: Ottla serves the traffic, but a thread outside of the broker sends the file.
"""

from benches.lib.side_by_side import drive

KINDS = ("floor", "kafka", "ottla")
SMOKE_KINDS = ("ottla",)
TRAFFIC = {
    "rate": 1000,
    "record_bytes": 1024,
    "batch_records": 1,
    "in_flight": 1000,
    "end_to_end": True,
}
WARM_UP_SECONDS = 2


def measure(bench, kind):
    # All kinds share one directory, so the names of the topics below contain the kind.
    source = bench.prepared("old", lambda: old_log(bench))
    with bench.broker("ottla" if kind == "floor" else kind, source=source) as broker:
        broker.start()
        traffic(broker, f"warm-{kind}", WARM_UP_SECONDS)
        quiet = traffic(broker, f"quiet-{kind}", bench.sizes.seconds)["produce"]

        cold = {"cold_topic": "old", "cold_dir": broker.partition_dir("old")}
        if kind == "floor":
            cold["floor"] = True
        phases = traffic(broker, f"beside-{kind}", bench.sizes.seconds, "catch-up", **cold)
        phase = phases["catch-up"]

        bench.add(
            "cold",
            "cold",
            kind,
            p99_ms=phase["p99_ms"],
            quiet_ms=quiet["p99_ms"],
            # The factor by which the cold read raises the p99.
            times_quiet=phase["p99_ms"] / quiet["p99_ms"],
            cold_mb_per_s=phase["bytes"] / 1e6 / phase["seconds"],
        )


def traffic(broker, topic, seconds, command="produce", **options):
    """Produces and consumes at the fixed rate. Returns the measurements by phase."""
    size_bytes = int(TRAFFIC["rate"] * seconds * TRAFFIC["record_bytes"])
    return drive(command, broker, topic=topic, bytes=size_bytes, **TRAFFIC, **options)


def old_log(bench):
    """Writes the topic `old`, and returns the stopped broker. Both brokers use its directory in
    turn.
    """
    broker = bench.new_broker("ottla")
    broker.start()
    try:
        drive("produce", broker, topic="old", bytes=bench.sizes.cold_megabytes * 1_000_000)
    finally:
        broker.stop()
    return broker
