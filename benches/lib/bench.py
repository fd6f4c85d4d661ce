"""The command line and the main loop of the benchmark vs_kafka, which prints one table.

rows.py defines the rows of the table. Each row belongs to a part: a module in this directory that
measures it. A part has a function `measure(bench, kind)`, and lists the kinds that it supports in
`KINDS` and `SMOKE_KINDS`. A kind is "kafka", "ottla" or "floor". The floor does the same I/O
without a broker, and so shows what the machine permits. A round measures each kind once, and the
measured values are called figures.

A smoke run is short, and only detects broken scripts and large regressions.
"""

import argparse
import importlib
import json
import shutil
import signal
import sys
import tempfile
from contextlib import contextmanager
from dataclasses import dataclass, fields, replace
from pathlib import Path

from benches.lib import plot, report
from benches.lib import rows as table_rows
from benches.lib.side_by_side import BenchBroker, Figures, build, in_turn
from compat.lib.jvm import ToolJvm
from compat.lib.paths import ROOT, TARGET

NAME = "vs_kafka"
COLD_KAFKA = "Apache Kafka was not warmed up in this run. `benches/run steady` compares fairly."
KINDS = ("floor", "kafka", "ottla")
KINDS_WITHOUT_KAFKA = ("floor", "ottla")


@dataclass
class Sizes:
    """The sizes of the workloads. Each field is also an option of the command line."""

    rounds: int
    megabytes: int  # per run
    seconds: float  # for workloads with a fixed rate or without an end
    partitions: int
    connections: int
    cold_megabytes: int  # the log that is read from disk, or compacted
    log_megabytes: int  # the log for startup and lookups by timestamp
    seeks: int  # lookups by timestamp
    rest_seconds: float  # before memory is measured


SMOKE = Sizes(
    rounds=1,
    megabytes=100,
    seconds=2,
    partitions=400,
    connections=500,
    cold_megabytes=100,
    log_megabytes=200,
    seeks=100,
    rest_seconds=0.5,
)
DAILY = Sizes(
    rounds=3,
    megabytes=400,
    seconds=5,
    partitions=4000,
    connections=5000,
    cold_megabytes=1000,
    log_megabytes=2000,
    seeks=1000,
    rest_seconds=2,
)
FULL = Sizes(
    rounds=3,
    megabytes=1000,
    seconds=10,
    partitions=4000,
    connections=5000,
    cold_megabytes=4000,
    log_megabytes=8000,
    seeks=1000,
    rest_seconds=5,
)


class Bench:
    """Shared state of the parts of a run."""

    def __init__(self, rows, sizes, figures, run_dir, is_smoke):
        self.rows = {(row.part, row.key): row for row in rows}
        self.sizes = sizes
        self.figures = figures
        self.is_smoke = is_smoke
        self.tools = ToolJvm(run_dir)
        self.part_dir = run_dir / "part"
        self._prepared = {}

    def run(self):
        try:
            # Each part once, in the order of the table.
            for part in dict.fromkeys(row.part for row in self.rows.values()):
                self._run_part(part)
        finally:
            self.tools.close()

    def wanted(self, part):
        """Returns the rows of this part that the command line selects."""
        return [row for row in self.rows.values() if row.part == part]

    def wants(self, part, *keys):
        """Returns whether any of these rows of the part is selected."""
        return any((part, key) in self.rows for key in keys)

    def add(self, part, key, kind, **figures):
        """Records the figures of one round, unless the row is not selected."""
        if self.wants(part, key):
            self.figures.add(self.rows[part, key].name, kind, **figures)

    @contextmanager
    def broker(self, kind, settings=None, source=None):
        """Yields a broker that is not started yet, and stops it at the end.

        By default, the broker has new directories, which are removed. With `source`, a stopped
        broker, it uses and keeps the directories and settings of that broker instead.
        """
        broker = source.hand_over(kind) if source else self.new_broker(kind, settings)
        try:
            yield broker
        finally:
            broker.stop()
            if not source:
                shutil.rmtree(broker.work_dir)

    def new_broker(self, kind, settings=None):
        """Creates a broker with directories that exist until the part ends."""
        return BenchBroker(
            kind, tempfile.mkdtemp(prefix=f"{kind}-", dir=self.part_dir), self.tools, settings
        )

    def prepared(self, key, prepare):
        """Returns a value that all rounds of a part share; created in the first round."""
        if key not in self._prepared:
            self._prepared[key] = prepare()
        return self._prepared[key]

    def _run_part(self, name):
        part = importlib.import_module(f"benches.lib.{name}")
        self.part_dir.mkdir()
        try:
            supported = part.SMOKE_KINDS if self.is_smoke else part.KINDS
            kinds = [kind for kind in self.figures.kinds if kind in supported]
            for _, kind in in_turn(self.sizes.rounds, kinds):
                part.measure(self, kind)
        finally:
            self._prepared.clear()
            shutil.rmtree(self.part_dir)


def main(doc):
    """Measures the rows that the command line selects, and returns the exit code."""
    options = parse_options(doc)
    sizes = sizes_of(options)
    rows = [row for row in table_rows.rows(sizes) if is_selected(row, options)]
    if not rows:
        raise SystemExit(f"no row has {' or '.join(options.only)} in its name")

    kinds = KINDS_WITHOUT_KAFKA if options.no_kafka else KINDS
    # The performance tools come with Apache Kafka, even if only Ottla is measured.
    uses_perf_tools = any(row.clients == table_rows.PERF_TOOLS for row in rows)
    build("ottla-bench-driver", with_kafka="kafka" in kinds or uses_perf_tools)

    run_dir = Path(tempfile.mkdtemp(prefix="bench-", dir=TARGET))
    # On SIGTERM, stop the brokers and print the results so far.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    figures = Figures(kinds)
    try:
        BenchBroker.is_smoke_test = options.smoke
        Bench(rows, sizes, figures, run_dir, options.smoke).run()
    finally:
        shutil.rmtree(run_dir, ignore_errors=True)
        # Judge this run alone: with --add, write_results() merges earlier runs into the figures.
        regressions = list(report.regressions(figures, rows)) if options.smoke else []
        # Pass all rows, because earlier runs may have measured others than the selected ones.
        if figures.rows:
            write_results(options, NAME, figures, table_rows.rows(sizes))
        if "kafka" in kinds:
            print(COLD_KAFKA)

    for line in regressions:
        print(f"regression: {line}")
    return 1 if regressions else 0


def write_results(options, name, figures, rows):
    """Prints the table, and writes it as Markdown, with medians only, as a plot, and as raw figures
    that a later run can add to.
    """
    out = options.out or ROOT / "target" / "bench"
    out.mkdir(parents=True, exist_ok=True)

    figures_path = out / f"{name}.json"
    if options.add and figures_path.exists():
        figures.add_all(json.loads(figures_path.read_text()))
    figures_path.write_text(json.dumps(figures.rows, indent=1))

    rows = [row for row in rows if row.name in figures.rows]
    text = report.markdown(figures, rows)
    (out / f"{name}.md").write_text(text + "\n")
    if options.write:
        Path(options.write).write_text(text + "\n")
    (out / f"{name}-brief.md").write_text(report.brief(figures, rows) + "\n")
    (out / f"{name}.svg").write_text(plot.svg(figures, rows))
    print(text)


def parse_options(doc):
    parser = argparse.ArgumentParser(
        prog=f"benches/run {NAME}",
        description=doc,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--smoke", action="store_true", help="small sizes, one round; fails on a gross regression"
    )
    parser.add_argument("--full", action="store_true", help="sizes for a quiet machine")
    parser.add_argument("--no-kafka", action="store_true", help="the floor and Ottla alone")
    parser.add_argument(
        "--only",
        action="append",
        metavar="TEXT",
        help="rows with TEXT in their name, or whose part it is; may be repeated",
    )
    for size in fields(Sizes):
        parser.add_argument(f"--{size.name.replace('_', '-')}", type=size.type)
    parser.add_argument(
        "--out",
        type=Path,
        metavar="DIR",
        help="where the table, the plot and the figures go; target/bench without it",
    )
    parser.add_argument("--add", action="store_true", help="to the figures that are there already")
    parser.add_argument("--write", metavar="FILE", help="write the table to this Markdown file too")
    return parser.parse_args()


def sizes_of(options):
    """Returns the sizes of the selected preset, overridden by those on the command line."""
    if options.smoke:
        preset = SMOKE
    elif options.full:
        preset = FULL
    else:
        preset = DAILY

    given = {name: getattr(options, name) for name in vars(preset)}
    return replace(preset, **{name: value for name, value in given.items() if value is not None})


def is_selected(row, options):
    if options.smoke and not row.in_smoke:
        return False
    if not options.only:
        return True
    return any(text.lower() in row.name.lower() or text == row.part for text in options.only)
