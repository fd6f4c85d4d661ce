"""Loading a large `__consumer_offsets` partition, filled once, with the same files for both
brokers.

The records are commits of many groups (benches/driver fill-offsets): one per partition and commit,
and occasionally a group record. The time is measured from the start of the process to the first
OffsetFetch that returns the offsets. CPU excludes the cost of a start with an empty log. `own_ms`
is the duration of the load according to the broker's log.

`drive` runs the load generator benches/driver, and returns its measurements by phase. `kind` is
"kafka" or "ottla".
"""

import re
import shutil

from benches.lib.side_by_side import BenchBroker, cpu, drive, in_turn

# Use one partition, so that there is only one load, and prevent compaction before it.
SETTINGS = {"offsets.topic.num.partitions": 1, "log.cleaner.min.cleanable.ratio": 1}
# The log line in which each broker reports the duration of the load.
LOAD_DURATION = {
    "kafka": re.compile(r"Finished loading of metadata from __consumer_offsets-0 .*? in (\d+)ms"),
    "ottla": re.compile(r"coordinator loaded.*?__consumer_offsets-0.*?elapsed_ms=(\d+)"),
}
ANSI_COLOR = re.compile(r"\x1b\[[0-9;]*m")
# With a small log, noise can make the CPU time of the load zero or negative. It counts as at least
# this much, so that the brokers still have a ratio.
LOAD_CPU_MIN_S = 0.01


def run(figures, megabytes, rounds, run_dir, tools):
    filled = BenchBroker("kafka", run_dir / "load-filled", tools, SETTINGS)
    empty = BenchBroker("kafka", run_dir / "load-empty", tools, SETTINGS)
    fill_offsets(filled, megabytes)
    # Even the empty log gets a few records, which create the topic, so that both starts load a
    # partition.
    fill_offsets(empty, megabytes=0)

    for number, kind in in_turn(rounds):
        baseline = measure_load(empty, kind, run_dir / f"load-empty-{kind}-{number}")
        load = measure_load(filled, kind, run_dir / f"load-{kind}-{number}", is_filled=True)

        cpu_s = max(cpu(load) - cpu(baseline), LOAD_CPU_MIN_S)
        figures.add(
            f"load of {megabytes:,} MB of offsets, per GB",
            kind,
            # Microseconds of CPU per GB.
            cpu_us=cpu_s * 1e9 / megabytes,
            seconds=load["seconds"],
            own_ms=load["own_ms"],
            rss_mb=load["rss_mb"],
        )


def fill_offsets(broker, megabytes):
    """Starts the broker, writes the commits, and stops the broker."""
    broker.start()
    try:
        drive("fill-offsets", broker, megabytes=megabytes)
    finally:
        broker.stop()


def measure_load(source, kind, work_dir, **options):
    """Starts a copy of `source`. Returns the measurements of the load, including `own_ms`."""
    broker = source.copy(kind, work_dir)
    # start() would wait until the broker serves, but the measurement has to cover that time.
    broker.write_properties()
    broker.launch()

    try:
        phase = drive("load", broker, since=broker.launched_s, **options)["load"]
        return {**phase, "own_ms": logged_duration_ms(broker)}
    finally:
        broker.stop()
        shutil.rmtree(work_dir)


def logged_duration_ms(broker):
    """Returns the duration of the load according to the broker's log, or None if it has none."""
    log = ANSI_COLOR.sub("", broker.log_text())
    match = LOAD_DURATION[broker.kind].search(log)
    return float(match[1]) if match else None
