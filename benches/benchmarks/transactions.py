"""Transactions, compared with Apache Kafka 4.4.0.

Both are measured in the same run: same machine, same server.properties, same clients, alternating
runs, medians.

    benches/run transactions            three rounds
    benches/run transactions --smoke    one small round; fails if Ottla uses more broker CPU than
                                        Apache Kafka
    benches/run transactions --only TEXT    rows whose names contain TEXT; may be repeated

The producers in benches/driver use the protocol of KIP-890 (transaction.version 2). They send a
batch to each partition of a transaction and then EndTxn, one request after the other. The commit
latency is the latency of EndTxn. In both brokers, the first batch of the next transaction waits
until the markers of the previous one are written; requests that arrive too early are repeated after
1 ms. The consumer reads the records of such producers from the page cache, with both isolation
levels; a tenth of them is aborted. Broker CPU (user + system, from /proc/PID/stat) is reliable on a
busy machine; times are not.
"""

import argparse
import shutil
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

from benches.lib import report, rows
from benches.lib.side_by_side import BenchBroker, Figures, build, cpu, create_topic, drive, in_turn
from compat.lib.jvm import ToolJvm
from compat.lib.paths import TARGET

# Kafka's default. The checks in compat/ use fewer partitions.
SETTINGS = {"transaction.state.log.num.partitions": 50}
PARTITIONS = 16
READ_TOPIC = "read"


@dataclass
class Work:
    """One row: the number of transactions per producer, and their contents."""

    name: str
    producers: int
    transactions: int
    in_smoke: bool = True
    options: dict = field(default_factory=dict)


WORKS = [
    Work("transactions of 1 producer, each", producers=1, transactions=2000),
    Work("transactions of 16 producers, each", producers=16, transactions=500),
    Work(
        "transactions of 1 producer over 8 partitions, each",
        producers=1,
        transactions=400,
        in_smoke=False,
        options={"batches": 8},
    ),
    Work(
        "transactions of 16 producers with 1,000 records, each",
        producers=16,
        transactions=100,
        in_smoke=False,
        options={"records": 1000},
    ),
]
READS = {
    "consume, read_uncommitted, per GB": {},
    "consume, read_committed, per GB": {"read_committed": True},
}

COST = rows.Figure("cpu_us", "µs of CPU", rows.at_most(1 / 4, "kafka"), smoke=rows.STEADY)
WRITTEN = (
    COST,
    rows.Figure("rate", "transactions/s", name="rate", smoke=rows.NOISY, more_is_better=True),
    rows.Figure("p50_ms", "ms", name="commit p50", smoke=rows.NOISY),
    rows.Figure("p99_ms", "ms", name="commit p99", smoke=rows.NOISY),
)
READ = (rows.Figure("cpu_us", "µs of CPU", rows.at_most(1, "kafka"), smoke=rows.STEADY),)
ALSO = ("mb_per_s", "rss_mb")


def scaled(transactions, share, at_least):
    """Returns the number of transactions in a run that is shortened to the fraction `share`."""
    return max(int(transactions * share), at_least)


def run_broker(figures, kind, works, share, read_bytes, work_dir, tools):
    """Measures all rows on a new broker of this kind."""
    broker = BenchBroker(kind, work_dir, tools, SETTINGS)
    broker.start()
    try:
        # An unmeasured run warms up the JVM.
        warm_up = Work("warm-up", producers=16, transactions=scaled(400, share, at_least=10))
        run_work(broker, "warm", warm_up)

        for number, work in enumerate(works):
            phases = run_work(broker, f"written-{number}", work, share)
            done = phases["transactions"]
            ends = phases["ends"]
            figures.add(
                work.name,
                kind,
                cpu_us=cpu(done) * 1e6 / done["operations"],
                rate=done["operations"] / done["seconds"],
                p50_ms=ends["p50_ms"],
                p99_ms=ends["p99_ms"],
                rss_mb=done["rss_mb"],
            )

        measure_reads(figures, kind, broker, share, read_bytes)
    finally:
        broker.stop()
        shutil.rmtree(work_dir, ignore_errors=True)


def run_work(broker, topic, work, share=1.0):
    create_topic(broker, topic, PARTITIONS)
    count = scaled(work.transactions, share, at_least=20)
    return drive(
        "transactions",
        broker,
        topic=topic,
        partitions=PARTITIONS,
        producers=work.producers,
        transactions=count,
        **work.options,
    )


def measure_reads(figures, kind, broker, share, read_bytes):
    create_topic(broker, READ_TOPIC, 1)
    drive(
        "transactions",
        broker,
        topic=READ_TOPIC,
        producers=4,
        transactions=scaled(500, share, at_least=50),
        records=100,
        aborted_percent=10,
    )

    # Warm up both isolation levels.
    for options in READS.values():
        drive("consume", broker, topic=READ_TOPIC, bytes=read_bytes // 4, **options)

    # Both orders, so that neither isolation level benefits from the warm-up.
    for name, options in (*READS.items(), *reversed(READS.items())):
        done = drive("consume", broker, topic=READ_TOPIC, bytes=read_bytes, **options)["consume"]
        figures.add(
            name,
            kind,
            cpu_us=cpu(done) * 1e6 * 1e9 / done["bytes"],
            mb_per_s=done["bytes"] / 1e6 / done["seconds"],
        )


def rows_of(figures):
    return [
        rows.Row(
            "transactions",
            name,
            name,
            READ if name in READS else WRITTEN,
            guarantees="page cache",
            also=ALSO,
        )
        for name in figures.rows
    ]


def main():
    parser = argparse.ArgumentParser(
        prog="benches/run transactions",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--smoke", action="store_true")
    parser.add_argument("--only", action="append", help="part of a row's name; may be repeated")
    parser.add_argument("--rounds", type=int)
    parser.add_argument("--share", type=float, help="of the transactions of a run")
    parser.add_argument("--write", metavar="FILE", help="write the table to this Markdown file too")
    options = parser.parse_args()

    BenchBroker.is_smoke_test = options.smoke
    rounds = options.rounds or (1 if options.smoke else 3)
    share = options.share or (0.2 if options.smoke else 1.0)
    read_bytes = 200_000_000 if options.smoke else 2_000_000_000

    works = [work for work in WORKS if work.in_smoke or not options.smoke]
    works = [
        work
        for work in works
        if not options.only or any(text in work.name for text in options.only)
    ]

    build("ottla-bench-driver")
    run_dir = Path(tempfile.mkdtemp(prefix="bench-", dir=TARGET))
    figures = Figures()
    tools = ToolJvm(run_dir)
    try:
        for number, kind in in_turn(rounds):
            run_broker(figures, kind, works, share, read_bytes, run_dir / f"{kind}-{number}", tools)
    finally:
        tools.close()
        shutil.rmtree(run_dir, ignore_errors=True)

    measured = rows_of(figures)
    text = report.markdown(figures, measured)
    print(text)
    if options.write:
        Path(options.write).write_text(text + "\n")

    bad = list(report.regressions(figures, measured)) if options.smoke else []
    for line in bad:
        print(f"regression: {line}")
    return 1 if bad else 0
