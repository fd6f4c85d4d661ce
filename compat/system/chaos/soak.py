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
    count = math.ceil(options.hours * 60 / options.minutes) if options.hours else 1
    for index in range(count):
        name = options.clusters[index % len(options.clusters)]
        yield (
            name,
            Plan(
                options.seed + index,
                round(options.minutes * 60),
                faults=options.faults,
                client_kbit=options.client_kbit,
                overrides=dict(options.override),
                **CLUSTERS[name],
            ),
        )


def run_all(options, directory):
    """Yields the name of the cluster, the plan and the sandbox of each run that has ended."""
    waiting, running = list(plans(options)), []
    try:
        while waiting or running:
            if waiting and len(running) < options.jobs:
                name, plan = waiting.pop(0)
                running.append((name, plan, Sandbox(plan, directory / str(plan.seed))))
            time.sleep(1)
            for ended in [run for run in running if run[2].process.poll() is not None]:
                running.remove(ended)
                yield ended
    finally:
        for _, _, sandbox in running:
            sandbox.stop()


def print_row(*cells):
    print("| " + " | ".join(map(str, cells)) + " |", flush=True)


def listed(counts):
    return ", ".join(f"{name} {count}" for name, count in sorted(counts.items()))


def main():
    options = parse()
    os.environ["OTTLA_BIN"] = os.path.abspath(os.environ["OTTLA_BIN"])
    subprocess.run([LIB / "kafka-home.sh"], check=True, stdout=subprocess.DEVNULL)
    directory = Path(tempfile.mkdtemp(prefix="soak-", dir=TARGET))
    print_row(*COLUMNS)
    print_row(*["---"] * len(COLUMNS))
    faults, totals, notes = Counter(), Counter(), set()
    for name, plan, sandbox in run_all(options, directory):
        report = sandbox.report()
        operations = sum(report.operations.values())
        print_row(
            plan.seed,
            name,
            " ".join(plan.kinds),
            f"{plan.seconds / 60:g}",
            sum(report.faults.values()),
            operations,
            f"{report.longest_recovery_s} s",
            len(report.findings),
            listed(report.faults),
        )
        faults.update(report.faults)
        # A run that was aborted has no history, and its time does not count.
        totals.update(
            seconds=plan.seconds if operations else 0,
            operations=operations,
            findings=len(report.findings),
        )
        notes.update(
            f"{fault} was not injected: it {reason}" for fault, reason in report.unavailable.items()
        )
        notes.update(
            f"{sandbox.directory}: {finding.splitlines()[0]}" for finding in report.findings
        )
        if not report.findings and not options.keep:
            shutil.rmtree(sandbox.directory)
    print_row(
        "total",
        "",
        "",
        f"{totals['seconds'] / 60:g}",
        faults.total(),
        totals["operations"],
        "",
        totals["findings"],
        listed(faults),
    )
    print("", *sorted(notes), sep="\n")
    if not any(directory.iterdir()):
        directory.rmdir()
    return 1 if totals["findings"] else 0


if __name__ == "__main__":
    sys.exit(main())
