"""Runs the history checker on many clusters with random faults, and prints one table row per run
(docs/developing/checker.md).

Requires root, and $OTTLA_BIN with `ottla-checker` next to it. The files of runs with findings
remain in compat/target/soak-*/.
"""

import argparse
import math
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import NamedTuple

from compat.lib.paths import LIB, TARGET
from compat.system.chaos.faults import FAULTS
from compat.system.chaos.plan import Plan
from compat.system.chaos.sandbox import Sandbox

CLUSTERS = {
    "realistic": {"kinds": ["ottla"] * 7, "is_realistic": True},
    "tiered": {"kinds": ["ottla"] * 7, "is_realistic": True, "is_tiered": True},
    "three": {"kinds": ["ottla"] * 3},
    "five": {"kinds": ["ottla"] * 5},
    "durable": {"kinds": ["ottla"] * 3, "is_durable": True},
    "mixed": {"kinds": ["ottla", "ottla", "kafka"]},
    "rolling": {"kinds": ["ottla"] * 3, "is_rolling": True},
    "endurance": {
        "kinds": ["ottla", "kafka", "ottla", "ottla", "kafka", "ottla", "ottla"],
        "is_realistic": True,
        "observed": [1, 4],
    },
    "kafka": {"kinds": ["kafka"] * 3},
}
COLUMNS = (
    "seed",
    "cluster",
    "nodes",
    "minutes",
    "faults",
    "operations",
    "longest recovery",
    "findings",
    "faults by kind",
)


class Run(NamedTuple):
    cluster_name: str
    plan: Plan
    sandbox: Sandbox


def parse():
    parser = argparse.ArgumentParser(
        prog="compat/system/chaos/soak",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--hours", type=float, help="sum of the durations of all runs (default: a single run)"
    )
    parser.add_argument(
        "--minutes", type=float, default=10, help="duration of each run (default: %(default)s)"
    )
    parser.add_argument(
        "--jobs", type=int, default=4, help="number of parallel runs (default: %(default)s)"
    )
    parser.add_argument(
        "--seed",
        type=int,
        default=random.randrange(1 << 30),
        help="seed of the first run; the others count up from it",
    )
    parser.add_argument(
        "--clusters",
        nargs="+",
        choices=CLUSTERS,
        default=["realistic", "five", "durable", "three", "mixed", "rolling"],
        help="clusters that the runs use in turn (default: %(default)s)",
    )
    parser.add_argument(
        "--faults",
        nargs="+",
        choices=FAULTS,
        default=[],
        metavar="FAULT",
        help="inject only these faults: %(choices)s",
    )
    parser.add_argument(
        "--client-kbit",
        type=int,
        default=0,
        help="limit the bandwidth of the clients of each run, to save CPU time",
    )
    parser.add_argument(
        "--override",
        metavar="KEY=VALUE",
        type=lambda text: text.split("=", 1),
        action="append",
        default=[],
        help="setting of the nodes",
    )
    parser.add_argument(
        "--keep", action="store_true", help="keep the logs and histories of runs without findings"
    )
    options = parser.parse_args()
    if "OTTLA_BIN" not in os.environ:
        parser.error("set OTTLA_BIN to the path of the ottla binary")
    return options


def plans(options):
    """Yields the name of the cluster and the plan of each run."""
    count = math.ceil(options.hours * 60 / options.minutes) if options.hours else 1
    for index in range(count):
        name = options.clusters[index % len(options.clusters)]
        plan = Plan(
            options.seed + index,
            round(options.minutes * 60),
            faults=options.faults,
            client_kbit=options.client_kbit,
            overrides=dict(options.override),
            **CLUSTERS[name],
        )
        yield name, plan


def run_all(options, directory):
    """Starts the runs, several at a time, and yields each Run when it has ended."""
    waiting = list(plans(options))
    running = []
    try:
        while waiting or running:
            if waiting and len(running) < options.jobs:
                name, plan = waiting.pop(0)
                running.append(Run(name, plan, Sandbox(plan, directory / str(plan.seed))))
            time.sleep(1)

            ended = [run for run in running if run.sandbox.process.poll() is not None]
            for run in ended:
                running.remove(run)
                yield run
    finally:
        for run in running:
            run.sandbox.stop()


def print_row(*cells):
    print("| " + " | ".join(map(str, cells)) + " |", flush=True)


def listed(counts):
    return ", ".join(f"{name} {count}" for name, count in sorted(counts.items()))


class Table:
    """Prints one row per run, and at the end their totals and notes."""

    def __init__(self):
        self.seconds = 0
        self.faults = Counter()
        self.operations = 0
        self.findings = 0
        self.notes = set()
        self.samples = {}  # by seed

    def print_heading(self):
        print_row(*COLUMNS)
        print_row(*["---"] * len(COLUMNS))

    def add(self, run, report):
        operations = sum(report.operations.values())
        print_row(
            run.plan.seed,
            run.cluster_name,
            " ".join(run.plan.kinds),
            f"{run.plan.seconds / 60:g}",
            sum(report.faults.values()),
            operations,
            f"{report.longest_recovery_s} s",
            len(report.findings),
            listed(report.faults),
        )

        if report.samples:
            self.samples[run.plan.seed] = report.samples

        # A run that was aborted has no history, and its time does not count.
        if operations:
            self.seconds += run.plan.seconds
        self.faults.update(report.faults)
        self.operations += operations
        self.findings += len(report.findings)

        for fault, reason in report.unavailable.items():
            self.notes.add(f"{fault} was not injected: it {reason}")
        for finding in report.findings:
            self.notes.add(f"finding: {finding.splitlines()[0]}\nlogs: {run.sandbox.directory}")

    def print_totals(self):
        print_row(
            "total",
            "",
            "",
            f"{self.seconds / 60:g}",
            self.faults.total(),
            self.operations,
            "",
            self.findings,
            listed(self.faults),
        )
        for seed, samples in self.samples.items():
            print(f"\nseed {seed}:")
            for name in samples[0]:
                print(f"{name}: " + ", ".join(f"{sample[name]:g}" for sample in samples))
        print("", *sorted(self.notes), sep="\n")


def main():
    options = parse()
    os.environ["OTTLA_BIN"] = os.path.abspath(os.environ["OTTLA_BIN"])
    subprocess.run([LIB / "kafka-home.sh"], check=True, stdout=subprocess.DEVNULL)
    directory = Path(tempfile.mkdtemp(prefix="soak-", dir=TARGET))

    table = Table()
    table.print_heading()
    for run in run_all(options, directory):
        report = run.sandbox.report()
        table.add(run, report)
        if not report.findings and not options.keep:
            shutil.rmtree(run.sandbox.directory)
    table.print_totals()

    if not any(directory.iterdir()):
        directory.rmdir()
    return 1 if table.findings else 0


if __name__ == "__main__":
    sys.exit(main())
