"""The usual load of a cluster, compared with a warm Apache Kafka 4.4.0: keys and many partitions.

Producers with default settings send records of 1 KiB with random keys at a fixed rate, so a batch
has one or two records. A consumer group reads them. The latency of a record is the time from its
intended send time until a consumer has it. The machine must be otherwise idle.

    benches/run steady                    all workloads: about 100 minutes, after the build
    benches/run steady --only TLS --add   some workloads, in addition to the earlier results

Each workload is measured for a minute, once the brokers are warm: they have run under load for at
least three minutes, their CPU time has stopped falling, and the JIT compiler uses less than 2 % of
it. The search for the highest rate has steps of 15 s. Apache Kafka runs on Java 25, with the JVM
options that its documentation recommends.

Prints the table, and writes it to target/bench with the plots and the raw figures. They replace the
earlier results, unless --add is given.
"""

import argparse
import shutil
import signal
import sys
import tempfile
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

from benches.lib import bench, report
from benches.lib.cluster import MIXED_KIND, run_with_librdkafka
from benches.lib.side_by_side import KINDS, BenchBroker, Figures, build, in_turn
from benches.lib.steady import measurements, plots
from benches.lib.steady.testbed import Testbed
from benches.lib.steady.workloads import WORKLOADS, row_of
from compat.lib.jvm import ToolJvm
from compat.lib.paths import ROOT, TARGET

NAME = "steady"


def main():
    options = parse_options()
    run_with_librdkafka()
    # Fails now, and not after the measurements, if the library cannot be installed.
    plots.matplotlib()
    build()

    # On SIGTERM, stop the brokers and print the results so far.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    BenchBroker.is_smoke_test = options.smoke
    rows = [row_of(workload) for workload in WORKLOADS]
    figures = Figures()
    try:
        for layout in dict.fromkeys(workload.layout for workload in options.workloads):
            kinds = (MIXED_KIND,) if layout.is_mixed else options.kinds
            for _, kind in in_turn(options.rounds, kinds):
                measure_cluster(kind, layout, options, figures)
    finally:
        # Judge this run alone: with --add, write_results() merges earlier runs into the figures.
        regressions = list(report.regressions(figures, rows)) if options.smoke else []
        if figures.rows:
            bench.write_results(options, file_name(options), figures, rows)
            plots.write(figures, options.out, file_name(options))
        if options.smoke:
            print(bench.COLD_KAFKA)

    for line in regressions:
        print(f"regression: {line}")
    return 1 if regressions else 0


def file_name(options):
    """Returns the stem of the result files. --add must not merge runs that are not comparable."""
    scale = "" if options.scale == 1 else f"-scale-{options.scale:g}"
    return NAME + scale + ("-smoke" if options.smoke else "")


def measure_cluster(kind, layout, options, figures):
    """Starts a cluster, and measures the selected workloads that have its layout."""
    durations = measurements.SMOKE if options.smoke else measurements.FULL
    workloads = [workload for workload in options.workloads if workload.layout == layout]

    with ExitStack() as stack:
        directory = Path(tempfile.mkdtemp(prefix="bench-", dir=TARGET))
        stack.callback(shutil.rmtree, directory, ignore_errors=True)
        with closing(ToolJvm(directory)) as tools:
            testbed = stack.enter_context(closing(Testbed(kind, layout, directory, tools)))

        for workload in workloads:
            for broker_kind, results in measurements.measure(testbed, workload, durations).items():
                figures.add(workload.name, broker_kind, **results)


def parse_options():
    parser = argparse.ArgumentParser(
        prog=f"benches/run {NAME}",
        description=__doc__,
        epilog="\n  ".join(["workloads:", *(workload.name for workload in WORKLOADS)]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--smoke",
        action="store_true",
        help="a few seconds of each workload, without a warm-up; fails on a gross regression",
    )
    parser.add_argument("--no-kafka", action="store_true", help="Ottla alone")
    parser.add_argument(
        "--only",
        action="append",
        choices=[workload.name for workload in WORKLOADS],
        metavar="NAME",
        help="one of the workloads below; may be repeated",
    )
    parser.add_argument("--rounds", type=int, default=1, help="each with new processes")
    parser.add_argument("--scale", type=float, default=1, help="a factor for all rates")
    parser.add_argument(
        "--out",
        type=Path,
        default=ROOT / "target" / "bench",
        metavar="DIR",
        help="where the table, the plots and the figures go; target/bench without it",
    )
    parser.add_argument("--add", action="store_true", help="to the figures that are there already")
    parser.add_argument("--write", metavar="FILE", help="write the table to this Markdown file too")
    options = parser.parse_args()

    options.kinds = ("ottla",) if options.no_kafka else KINDS
    options.workloads = [
        replace(workload, records_per_s=round(options.scale * workload.records_per_s))
        for workload in WORKLOADS
        if (not options.only or workload.name in options.only)
        and not (options.no_kafka and workload.layout.is_mixed)
    ]

    # These errors would otherwise appear only after the build, or after all measurements.
    if not options.workloads or options.rounds < 1:
        parser.error("the options select nothing to measure")
    if any(workload.records_per_s < 1 for workload in options.workloads):
        parser.error("--scale must leave at least one record per second")
    try:
        options.out.mkdir(parents=True, exist_ok=True)
        if options.write:
            Path(options.write).touch()
    except OSError as error:
        parser.error(str(error))
    return options
