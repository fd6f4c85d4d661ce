"""Consumer groups, loading of offsets and log compaction, compared with Apache Kafka 4.4.0.

Both are measured in the same run: same machine, same server.properties, same clients, alternating
runs, medians.

    benches/run scale                   medium sizes
    benches/run scale --full            1,000 groups, a group of 1,000 members, 20,000 commits/s, 1
                                        GB of offsets, 1 GB to compact; three rounds
    benches/run scale --smoke           under a minute, without the load; fails if Ottla uses more
                                        broker CPU than Apache Kafka
    benches/run scale --only cleaner    one of groups, load, cleaner; may be repeated

Broker CPU (user + system, from /proc/PID/stat) is reliable on a busy machine; times are not.
benches/lib/groups.py, load.py and cleaner.py describe the measurements. The clients are in
benches/driver.
"""

import argparse
import shutil
import tempfile
from pathlib import Path

from benches.lib import cleaner, groups, load, plot, report, rows
from benches.lib.side_by_side import BenchBroker, Figures, build
from compat.lib.jvm import ToolJvm
from compat.lib.paths import TARGET

PARTS = ("groups", "load", "cleaner")
GROUPS_SMOKE = groups.Size(
    groups=50,
    commit_rate=3000,
    commit_seconds=2,
    rest_seconds=1,
    leaves={3: 20, 50: 5},
    warm_up_seconds=1,
    initial_delay_ms=300,
)
GROUPS_DAILY = groups.Size(
    groups=300,
    commit_rate=10_000,
    commit_seconds=5,
    rest_seconds=5,
    leaves={3: 50, 100: 10},
    warm_up_seconds=5,
)
GROUPS_FULL = groups.Size(
    groups=1000,
    commit_rate=20_000,
    commit_seconds=10,
    rest_seconds=10,
    leaves={3: 200, 100: 50, 1000: 15},
    warm_up_seconds=20,
)


CPU = rows.Figure("cpu_us", "µs of CPU", smoke=rows.STEADY)
CODEC_CPU = rows.Figure("cpu_us", "µs of CPU", rows.at_most(1.3, "floor"), smoke=rows.STEADY)
FLOOR = (
    "recv and send of requests of the same size over as many connections; for compaction, the codec"
    " alone"
)
ALSO = (
    "seconds",
    "own_ms",
    "requests_per_s",
    "mb_per_s",
    "p50_ms",
    "p99_ms",
    "left_percent",
    "rss_mb",
)


def group_size(options):
    if options.smoke:
        return GROUPS_SMOKE
    return GROUPS_FULL if options.full else GROUPS_DAILY


def run(options, run_dir):
    figures = Figures()
    tools = ToolJvm(run_dir)
    try:
        if "groups" in options.only:
            size = group_size(options)
            groups.run(figures, size, options.protocol, options.rounds, run_dir, tools)
        if "load" in options.only:
            load.run(figures, options.megabytes, options.rounds, run_dir, tools)
        if "cleaner" in options.only:
            codecs = cleaner.CODECS[-1:] if options.smoke else cleaner.CODECS
            cleaner.run(figures, options.megabytes, options.rounds, run_dir, tools, codecs)
    finally:
        tools.close()
    return figures


def table_row(name, has_floor):
    # Only the compaction of a compressed topic has a target.
    has_target = has_floor and name.startswith("cleaning")
    figure = CODEC_CPU if has_target else CPU
    return rows.Row("scale", name, name, (figure,), floor=FLOOR if has_floor else "", also=ALSO)


def parse_options():
    parser = argparse.ArgumentParser(
        prog="benches/run scale",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--smoke", action="store_true")
    parser.add_argument("--full", action="store_true")
    parser.add_argument("--only", action="append", choices=PARTS)
    parser.add_argument(
        "--protocol",
        action="append",
        choices=("classic", "consumer"),
        help="of the groups; may be repeated",
    )
    parser.add_argument("--rounds", type=int)
    parser.add_argument("--megabytes", type=int, help="of offsets to load and of a log to clean")
    parser.add_argument("--write", metavar="FILE", help="write the table to this Markdown file too")
    parser.add_argument(
        "--plot",
        type=Path,
        metavar="FILE",
        help="write the comparison with Apache Kafka to this SVG file",
    )
    options = parser.parse_args()

    if options.smoke:
        options.only = options.only or ("groups", "cleaner")
        options.protocol = options.protocol or ["classic"]
    else:
        options.only = options.only or PARTS
        options.protocol = options.protocol or ["classic", "consumer"]

    if options.full:
        options.rounds = options.rounds or 3
        options.megabytes = options.megabytes or 1000
    else:
        options.rounds = options.rounds or 1
        options.megabytes = options.megabytes or (20 if options.smoke else 200)
    return options


def main():
    options = parse_options()
    BenchBroker.is_smoke_test = options.smoke

    build("ottla-bench-driver")
    run_dir = Path(tempfile.mkdtemp(prefix="bench-", dir=TARGET))
    try:
        figures = run(options, run_dir)
    finally:
        shutil.rmtree(run_dir, ignore_errors=True)

    measured = [table_row(name, "floor" in kinds) for name, kinds in figures.rows.items()]

    text = report.markdown(figures, measured)
    print(text)
    if options.write:
        Path(options.write).write_text(text + "\n")
    if options.plot:
        options.plot.write_text(plot.svg(figures, measured))

    bad = list(report.regressions(figures, measured)) if options.smoke else []
    for line in bad:
        print(f"regression: {line}")
    return 1 if bad else 0
