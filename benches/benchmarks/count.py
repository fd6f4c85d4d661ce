"""Instructions per produce and fetch request under callgrind, compared with benches/count.json.

    benches/run count             takes about a minute; fails if a request needs more instructions
                                  than stored
    benches/run count --renew     stores the new counts in benches/count.json, for intended changes
    benches/run count --only TEXT counts only the workloads whose name contains TEXT, for example
                                  "fetch"; the others only create records
    benches/run count --keep DIR  keeps the files of callgrind, one per workload;
                                  `callgrind_annotate FILE` lists the functions

Instruction counts reveal regressions of a few percent even on a busy machine. The broker is built
with the profile `release`, and one client sends one request at a time. All instructions of the
broker process are counted, but not the kernel's. Runs differ by about one percent, except when a
large request arrives in a different number of reads, or when periodic work falls into a workload.
Workloads that exceed the limit are therefore counted again, and the lowest count is used.

The counts depend on the compiler and the C library, whose versions are stored with them. Renew the
file after an upgrade.
"""

import argparse
import json
import os
import shutil
import subprocess
import tempfile
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from benches.lib import wide
from benches.lib.counted import CountedBroker, require_valgrind
from benches.lib.side_by_side import build, drive
from compat.lib.paths import ROOT, TARGET

STORED = ROOT / "benches" / "count.json"
# Permitted increase. The noise is below one percent.
TOLERANCE = 0.03
# Maximum number of runs.
COUNTS_MAX = 3
# Disables periodic work, whose share would depend on the speed of the machine.
QUIET = {
    "broker.heartbeat.interval.ms": 600_000,
    "broker.session.timeout.ms": 1_800_000,
    "metadata.max.idle.interval.ms": 0,
    "replica.high.watermark.checkpoint.interval.ms": 600_000,
}


@dataclass
class Work:
    """A subcommand of the driver, with the number and shape of its requests."""

    name: str
    topic: str
    requests: int
    request_bytes: int  # of values; for a fetch: of the batches in one response
    options: dict
    command: str = "produce"

    def drive(self, broker, requests):
        size = {"bytes": requests * self.request_bytes}
        done = drive(self.command, broker, topic=self.topic, **size, **self.options)
        return done[self.command]["operations"]

    def count(self, broker):
        """Returns the instructions per request, and the file with their profile."""
        # The first requests create the topic, open files and grow buffers.
        self.drive(broker, self.requests // 10)

        broker.discard_instructions()
        operations = self.drive(broker, self.requests)
        instructions, path = broker.instructions()
        return instructions / operations, path


@dataclass
class KeyedProduce:
    """Requests with one record for each of `batches` partitions."""

    name: str
    topic: str
    requests: int
    partitions: int
    batches: int

    def count(self, broker):
        with closing(wide.Client(broker, self.topic, self.partitions)) as client:
            client.produce(self.partitions)

            broker.discard_instructions()
            for _ in range(self.requests):
                client.produce(self.batches)
            instructions, path = broker.instructions()
        return instructions / self.requests, path


@dataclass
class WideFetch:
    """Fetches that each wait for one new batch.

    The profile includes the requests of the producer. The count does not, except for what the
    fetch adds to their cost.

    Every three seconds, a session reads all of its partitions, which costs about as much as a fetch
    without a session. That is periodic work, so the requests should end before it.
    """

    name: str
    topic: str
    requests: int
    partitions: int
    uses_session: bool = True

    def count(self, broker):
        with closing(wide.Client(broker, self.topic, self.partitions)) as client:
            client.produce(self.partitions)

            broker.discard_instructions()
            for _ in range(self.requests):
                client.produce_when_idle()
            produce_instructions, _ = broker.instructions()

            client.start_fetching(self.uses_session)

            broker.discard_instructions()
            for _ in range(self.requests):
                client.fetch_next_batch()
            instructions, path = broker.instructions()
        return (instructions - produce_instructions) / self.requests, path


def produce(name, topic, requests, batch_records, record_bytes=1024, **options):
    options = {
        "batch_records": batch_records,
        "record_bytes": record_bytes,
        "in_flight": 1,
        **options,
    }
    return Work(name, topic, requests, batch_records * record_bytes, options)


def fetch(name, topic, requests, max_bytes):
    return Work(name, topic, requests, max_bytes, {"max_bytes": max_bytes}, "consume")


WORKS = [
    produce("produce, one record of 100 B", "small", 2000, 1, 100),
    produce("produce, one record of 100 B, acks=all", "all", 2000, 1, 100, acks=-1),
    produce("produce, 16 records of 1 KiB", "middle", 1500, 16),
    produce("produce, 1,000 records of 1 KiB", "large", 100, 1000),
    produce("produce, 100 records of 1 KiB, lz4", "lz4", 150, 100, codec="lz4"),
    fetch("fetch of one batch of 100 B", "small", 2000, 200),
    # Fits into the socket buffer. The number of writes for a larger response depends on timing.
    fetch("fetch of 64 KiB", "middle", 2000, 1 << 16),
    KeyedProduce("keyed produce, 10 batches of 1 KiB", "keyed", 500, partitions=100, batches=10),
    WideFetch("fetch of one new batch, 10 partitions", "narrow", 200, partitions=10),
    WideFetch("fetch of one new batch, 1,000 partitions", "wide", 200, partitions=1000),
    WideFetch("fetch without a session, 1,000 partitions", "full", 100, 1000, uses_session=False),
]


def count(work_dir, keep, only):
    """Instructions per request, by workload. A fetch reads what the produce workload with the same
    topic has written.
    """
    broker = CountedBroker("ottla", work_dir, None, overrides=QUIET)
    counted = {}

    broker.start()
    try:
        chosen = [work for work in WORKS if only in work.name]
        topics = {work.topic for work in chosen}
        for work in WORKS:
            if work not in chosen:
                # A chosen fetch still needs the records of this workload.
                if work.topic in topics and work.command == "produce":
                    work.drive(broker, work.requests)
                continue

            instructions, path = work.count(broker)
            counted[work.name] = round(instructions)
            if keep:
                file_name = work.name.replace(" ", "-").replace(",", "")
                shutil.copy(path, keep / f"{file_name}.callgrind")
    finally:
        broker.stop()
    return counted


def count_until_good(work_dir, keep, stored, only):
    """Lowest counts by workload. Repeats the run until all are within the tolerance."""
    least = {}
    for attempt in range(COUNTS_MAX):
        part_dir = work_dir / str(attempt)
        part_dir.mkdir()
        for name, now in count(part_dir, keep, only).items():
            least[name] = min(now, least.get(name, now))
        if all(now <= stored.get(name, now) * (1 + TOLERANCE) for name, now in least.items()):
            break
    return least


def made_with():
    def first_line(*command):
        done = subprocess.run(command, capture_output=True, text=True, check=True, cwd=ROOT)
        return done.stdout.splitlines()[0]

    return {
        "rustc": first_line("rustc", "--version"),
        "valgrind": first_line("valgrind", "--version"),
        "libc": " ".join(os.confstr("CS_GNU_LIBC_VERSION").split()),
    }


def compare(stored, counted):
    """Prints the table, and returns a message for each regression."""
    regressions = []
    print(f"{'instructions per request':45} {'stored':>12} {'now':>12}  change")
    for name, now in counted.items():
        before = stored["instructions"].get(name)
        if before is None:
            regressions.append(f"{name}: {now:,} instructions, and none are stored")
            continue

        change = now / before - 1
        print(f"{name:45} {before:>12,} {now:>12,}  {change:+.1%}")
        if change > TOLERANCE:
            regressions.append(f"{name}: {now:,} instructions, {change:.1%} more than {before:,}")
        elif change < -TOLERANCE:
            print(f"{name} has become cheaper: benches/run count --renew keeps it so")
    return regressions


def report(stored, counted):
    made = made_with()
    bad = compare(stored, counted)
    for line in bad:
        print(f"regression: {line}")

    if bad:
        print(
            "benches/run count --keep DIR shows where; if it is meant, benches/run count --renew"
            " stores it"
        )
        for key, value in made.items():
            if stored["made_with"].get(key) != value:
                print(
                    f"the stored figures were made with {stored['made_with'].get(key)}, these with"
                    f" {value}: that may be why"
                )
    return 1 if bad else 0


def parse():
    parser = argparse.ArgumentParser(
        prog="benches/run count",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--renew", action="store_true")
    parser.add_argument("--only", default="", metavar="TEXT")
    parser.add_argument("--keep", type=Path, metavar="DIR")
    options = parser.parse_args()
    if options.renew and options.only:
        parser.error("--renew needs all workloads")
    return options


def main():
    options = parse()
    require_valgrind()
    # An incremental build inlines differently, which would change the counts.
    os.environ["CARGO_INCREMENTAL"] = "0"
    # Unlike the other benchmarks, the count shares the build of `cargo build --release`.
    os.environ["CARGO_PROFILE_RELEASE_LTO"] = "thin"
    build("ottla-bench-driver", with_kafka=False)

    if options.keep:
        options.keep.mkdir(parents=True, exist_ok=True)
    work_dir = Path(tempfile.mkdtemp(prefix="count-", dir=TARGET))
    stored = json.loads(STORED.read_text())
    try:
        limits = {} if options.renew else stored["instructions"]
        counted = count_until_good(work_dir, options.keep, limits, options.only)
    finally:
        shutil.rmtree(work_dir, ignore_errors=True)

    if options.renew:
        renewed = {"made_with": made_with(), "instructions": counted}
        STORED.write_text(json.dumps(renewed, indent=2) + "\n")
        print(STORED.read_text(), end="")
        return 0
    return report(stored, counted)
