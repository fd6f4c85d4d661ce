"""Runs Apache Kafka's integration tests against Ottla. See
compat/comparisons/upstream/README.md.
"""

import argparse
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections import Counter
from contextlib import closing
from fnmatch import fnmatchcase
from pathlib import Path

from compat.comparisons.upstream.releases import HERE, PREVIOUS, REFERENCE
from compat.comparisons.upstream.report import (
    EXPECTED_FAILURES,
    judge,
    read_reasons,
    table,
    unknown_patterns,
    write_docs,
    write_junit,
)
from compat.comparisons.upstream.workers import run_tests
from compat.lib.build import need
from compat.lib.paths import ROOT, TARGET
from compat.lib.toolchains import install_if_missing

# A test has one run for each set of its parameters. A run is a dict with a "name", a "status" and a
# "message". If an earlier attempt of the test failed, "repeated" has the message of that failure.
# `reasons` are the expected failures, against which report.judge() gives each run a verdict.

# Failed tests are repeated, up to this number. A larger number of failures points to a fault, and
# would take too long to repeat.
REPEATED_TESTS_MAX = 60


def parse_arguments():
    parser = argparse.ArgumentParser(prog="compat/comparisons/upstream/run", description=__doc__)
    parser.add_argument(
        "pattern",
        nargs="?",
        default="",
        help="regular expression for a part of package.Class#method (default: all tests)",
    )
    parser.add_argument("--ci", action="store_true", help="select only the tests of ci.txt")
    parser.add_argument(
        "--list", action="store_true", help="print the names of the tests instead of running them"
    )
    parser.add_argument("--peer", action="store_true", help="test Apache Kafka instead of Ottla")
    parser.add_argument(
        "--resume",
        action="store_true",
        help="keep the earlier results, and run only the tests without one",
    )
    parser.add_argument(
        "--failed",
        action="store_true",
        help="keep the earlier results, and repeat only the unexpected ones",
    )
    parser.add_argument(
        "--write-docs",
        action="store_true",
        help="run nothing, and write the earlier results to docs/using/compatibility.md",
    )
    parser.add_argument(
        "-n",
        type=int,
        default=3 * len(os.sched_getaffinity(0)),
        metavar="JVMS",
        help="parallel JVMs (default: three for each core)",
    )
    parser.add_argument(
        "--out",
        type=Path,
        help="directory of the results (default: compat/target/upstream, or upstream-peer)",
    )

    args = parser.parse_args()
    try:
        args.pattern = re.compile(args.pattern)
    except re.error as error:
        parser.error(f"{args.pattern} is not a regular expression: {error}")
    if args.n < 1:
        parser.error("-n must be at least 1")
    if args.write_docs and (args.pattern.pattern or args.ci or args.peer):
        parser.error(
            "--write-docs reports all tests of Ottla, so it takes no pattern, --ci or --peer"
        )
    args.out = (args.out or TARGET / ("upstream-peer" if args.peer else "upstream")).resolve()
    if args.out.is_file():
        parser.error(f"--out: {args.out} is not a directory")
    if (args.failed or args.write_docs) and not (args.out / "results.jsonl").exists():
        parser.error(f"{args.out} has no earlier results")
    return args


def select(args, reasons):
    """Installs the tests, and returns those that the arguments select."""
    if args.ci:
        tests = _ci_tests()
    else:
        tests = REFERENCE.install() + PREVIOUS.install()
        patterns = [pattern for reason in reasons for pattern in reason.patterns]
        _exit_if_unknown(patterns, tests, EXPECTED_FAILURES)

    selected = [test for test in tests if args.pattern.search(test.name)]
    if not selected:
        scope = " of ci.txt" if args.ci else ""
        sys.exit(f"No test{scope} matches {args.pattern.pattern}; --list prints their names.")
    return selected


def _ci_tests():
    all_tests = REFERENCE.install()
    source = HERE / "ci.txt"
    lines = source.read_text().splitlines()
    patterns = [line for line in lines if line and not line.startswith("#")]

    tests = [
        test for test in all_tests if any(fnmatchcase(test.name, pattern) for pattern in patterns)
    ]
    _exit_if_unknown(patterns, tests, source)
    return tests


def _exit_if_unknown(patterns, tests, source):
    if unknown := unknown_patterns(patterns, tests):
        sys.exit(f"{source} names tests that do not exist: {', '.join(unknown)}")


def ottla_binary():
    """Returns the path in $OTTLA_BIN, or builds the binary."""
    if name := os.environ.get("OTTLA_BIN"):
        if not os.access(name, os.X_OK):
            sys.exit(f"OTTLA_BIN: {name} is not an executable file")
        return os.path.abspath(name)

    subprocess.run(["cargo", "build"], cwd=ROOT, check=True)
    return str(ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug" / "ottla")


def unexpected(name, runs, reasons):
    """Returns a description of each run of the test that has an unexpected result."""
    return [
        f"{run['name']}: {explanation[:300]}"
        for run, verdict, explanation in judge(name, runs, reasons)
        if verdict == "unexpected"
    ]


def may_be_too_slow(name, runs, reasons):
    """Returns whether the test has failed in a way that a busy machine can explain."""
    problems = unexpected(name, runs, reasons)
    return problems and not any(
        "has crashed" in problem or "The test passes" in problem for problem in problems
    )


def record(finished, total, journal, results, reasons):
    """Prints the runs of each finished test, and adds them to `journal` and `results`."""
    with journal.open("a") as file, closing(finished):
        for count, (name, runs) in enumerate(finished, 1):
            runs = _with_earlier_failure(runs, results.get(name, ()))
            results[name] = runs
            print(json.dumps([name, runs]), file=file, flush=True)

            problems = unexpected(name, runs, reasons)
            if problems:
                outcome = "FAILED"
            elif any(run["status"] == "failed" for run in runs):
                outcome = "expected failure"
            else:
                outcome = "ok"
            print(f"[{count}/{total}] {outcome} {name}", *problems, sep="\n    ", flush=True)


def _with_earlier_failure(runs, earlier_runs):
    """Marks the runs as repeated if an earlier attempt has failed, with its first message."""
    for earlier in earlier_runs:
        if earlier["status"] == "failed" or "repeated" in earlier:
            message = earlier.get("repeated") or earlier["message"]
            return [{**run, "repeated": message} for run in runs]
    return runs


def execute(args, tests, reasons):
    """Returns the runs of each test by its name, including the earlier results that are kept."""
    journal = args.out / "results.jsonl"
    keeps_results = args.resume or args.failed or args.write_docs
    results = {}
    if keeps_results and journal.exists():
        # Each line is a pair of a name and runs. A later line replaces an earlier one.
        results = dict(json.loads(line) for line in journal.read_text().splitlines())

    def is_pending(test):
        if test.name in results:
            return args.failed and unexpected(test.name, results[test.name], reasons)
        return args.resume or not keeps_results

    def run_and_record(selection, jvm_count):
        finished = run_tests(selection, jvm_count, args.peer, args.out)
        record(finished, len(selection), journal, results, reasons)

    pending = [test for test in tests if is_pending(test)]
    if pending and not args.peer:
        os.environ["OTTLA_BIN"] = ottla_binary()

    if not keeps_results:
        shutil.rmtree(args.out / "failures", ignore_errors=True)
        (args.out / "jvm.log").unlink(missing_ok=True)
        journal.unlink(missing_ok=True)
    (args.out / "failures").mkdir(parents=True, exist_ok=True)

    try:
        run_and_record(pending, args.n)

        # Many tests have deadlines of a second or less, or measure rates, so they can fail only
        # because other JVMs run in parallel.
        to_repeat = [
            test for test in pending if may_be_too_slow(test.name, results[test.name], reasons)
        ]
        if args.n > 1 and 0 < len(to_repeat) <= REPEATED_TESTS_MAX:
            print("Repeating the failed tests in a single JVM.")
            run_and_record(to_repeat, jvm_count=1)
    except KeyboardInterrupt:
        print("Interrupted; --resume continues.")
    return results


def print_if_notable(name, runs, reasons):
    """Prints a line if the test has failed, or has passed only after a repetition."""
    if unexpected(name, runs, reasons):
        print(f"FAILED {name}")
        return

    passed_runs = [run for run in runs if run["status"] == "passed"]
    earlier_failure = passed_runs[0].get("repeated") if passed_runs else None
    if earlier_failure:
        print(f"PASSED ONLY AFTER A REPETITION {name}: {str(earlier_failure)[:300]}")


def report_results(args, tests, results, reasons):
    """Writes the reports and prints the summary. Returns the exit code."""
    finished = [test for test in tests if test.name in results]
    verdicts = {test: judge(test.name, results[test.name], reasons) for test in finished}

    write_junit(args.out / "junit.xml", tests, verdicts)
    if args.write_docs:
        write_docs(table(tests, verdicts))
    if not args.peer:
        print(f"\n{table(tests, verdicts)}")

    for test in verdicts:
        print_if_notable(test.name, results[test.name], reasons)
    missing = len(tests) - len(verdicts)
    if missing:
        print(
            f"{missing} selected tests have no result. Repeat the pattern of the earlier run, or"
            " run them with --resume."
        )

    counts = Counter(verdict for runs in verdicts.values() for _, verdict, _ in runs)
    summary = ", ".join(f"{count} {verdict}" for verdict, count in counts.most_common())
    print(f"Runs: {summary or 'none'}. Reports: {args.out}")
    return 1 if counts["unexpected"] or missing else 0


def main():
    args = parse_arguments()
    # Treat SIGTERM like Ctrl-C, so that the JVMs are stopped and the results are reported.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    install_if_missing("iproute2", lambda: shutil.which("ip"))
    need("unshare", "ip")

    reasons = [] if args.peer else read_reasons()
    tests = select(args, reasons)
    if args.list:
        # End quietly if the output goes to a program such as `head`.
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        print(*(test.name for test in tests), sep="\n")
        return 0

    results = execute(args, tests, reasons)
    return report_results(args, tests, results, reasons)


if __name__ == "__main__":
    sys.exit(main())
