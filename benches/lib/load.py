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
OWN_WORDS = {
    "kafka": re.compile(r"Finished loading of metadata from __consumer_offsets-0 .*? in (\d+)ms"),
    "ottla": re.compile(r"coordinator loaded.*?__consumer_offsets-0.*?elapsed_ms=(\d+)"),
}


def run(figures, megabytes, rounds, run_dir, tools):
    filled = BenchBroker("kafka", run_dir / "load-filled", tools, SETTINGS)
    empty = BenchBroker("kafka", run_dir / "load-empty", tools, SETTINGS)
    for source in (filled, empty):
        source.start()
        try:
            # Even the empty log gets a few records, which create the topic, so that both starts
            # load a partition.
            drive("fill-offsets", source, megabytes=megabytes if source is filled else 0)
        finally:
            source.stop()

    for number, kind in in_turn(rounds):
        idle, _ = start(empty, kind, run_dir / f"load-empty-{kind}-{number}")
        loaded, own_ms = start(filled, kind, run_dir / f"load-{kind}-{number}", is_filled=True)
        figures.add(
            f"load of {megabytes:,} MB of offsets, per GB",
            kind,
            # Microseconds of CPU per GB. With a small log, noise can make the difference zero or
            # negative. It counts as at least 10 ms, so that the brokers still have a ratio.
            cpu_us=max(cpu(loaded) - cpu(idle), 0.01) * 1e9 / megabytes,
            seconds=loaded["seconds"],
            own_ms=own_ms,
            rss_mb=loaded["rss_mb"],
        )


def start(source, kind, work_dir, **options):
    """Starts a copy of `source`. Returns the phase of the load, and its logged duration or None."""
    broker = source.copy(kind, work_dir)
    # start() would wait until the broker serves, but the measurement has to cover that time.
    broker.write_properties()
    broker.launch()

    try:
        phase = drive("load", broker, since=broker.launched_s, **options)["load"]
        log_without_colors = re.sub(r"\x1b\[[0-9;]*m", "", broker.log_text())
        logged = OWN_WORDS[kind].search(log_without_colors)
        own_ms = float(logged.group(1)) if logged else None
        return phase, own_ms
    finally:
        broker.stop()
        shutil.rmtree(work_dir)
