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

# A larger number of failures points to a fault, and would take too long to repeat.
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
    if args.ci:
        source, tests = HERE / "ci.txt", REFERENCE.install()
        patterns = [
            line for line in source.read_text().splitlines() if line and not line.startswith("#")
        ]
        tests = [
            test for test in tests if any(fnmatchcase(test.name, pattern) for pattern in patterns)
        ]
    else:
        source, tests = EXPECTED_FAILURES, REFERENCE.install() + PREVIOUS.install()
        patterns = [pattern for reason in reasons for pattern in reason.patterns]
    if unknown := unknown_patterns(patterns, tests):
        sys.exit(f"{source} names tests that do not exist: {', '.join(unknown)}")
    selected = [test for test in tests if args.pattern.search(test.name)]
    return selected or sys.exit(
        f"No test{' of ci.txt' * args.ci} matches {args.pattern.pattern}; --list prints their"
        " names."
    )


def ottla_binary():
    if name := os.environ.get("OTTLA_BIN"):
        return (
            os.path.abspath(name)
            if os.access(name, os.X_OK)
            else sys.exit(f"OTTLA_BIN: {name} is not an executable file")
        )
    subprocess.run(["cargo", "build"], cwd=ROOT, check=True)
    return str(ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug" / "ottla")


def unexpected(name, runs, reasons):
    return [
        f"{run['name']}: {explanation[:300]}"
        for run, verdict, explanation in judge(name, runs, reasons)
        if verdict == "unexpected"
    ]


def may_be_too_slow(name, runs, reasons):
    problems = unexpected(name, runs, reasons)
    return problems and not any(
        "has crashed" in problem or "The test passes" in problem for problem in problems
    )


def record(finished, total, journal, results, reasons):
    """Prints the runs of each finished test, and adds them to `journal` and `results`."""
    with journal.open("a") as file, closing(finished):
        for count, (name, runs) in enumerate(finished, 1):
            earlier = [
                run.get("repeated") or run["message"]
                for run in results.get(name, ())
                if run["status"] == "failed" or "repeated" in run
            ]
            runs = [{**run, "repeated": earlier[0]} for run in runs] if earlier else runs
            results[name] = runs
            print(json.dumps([name, runs]), file=file, flush=True)
            problems = unexpected(name, runs, reasons)
            outcome = (
                "FAILED"
                if problems
                else "expected failure"
                if any(run["status"] == "failed" for run in runs)
                else "ok"
            )
            print(f"[{count}/{total}] {outcome} {name}", *problems, sep="\n    ", flush=True)


def execute(args, tests, reasons):
    """Returns the runs of each test by its name, including the earlier results that are kept."""
    journal = args.out / "results.jsonl"
    fresh = not (args.resume or args.failed or args.write_docs)
    results = (
        dict(map(json.loads, journal.read_text().splitlines()))
        if journal.exists() and not fresh
        else {}
    )
    pending = [
        test
        for test in tests
        if (
            args.failed and unexpected(test.name, results[test.name], reasons)
            if test.name in results
            else fresh or args.resume
        )
    ]
    if pending and not args.peer:
        os.environ["OTTLA_BIN"] = ottla_binary()
    if fresh:
        shutil.rmtree(args.out / "failures", ignore_errors=True)
        (args.out / "jvm.log").unlink(missing_ok=True)
        journal.unlink(missing_ok=True)
    (args.out / "failures").mkdir(parents=True, exist_ok=True)
    try:
        record(
            run_tests(pending, args.n, args.peer, args.out), len(pending), journal, results, reasons
        )
        # Many tests have deadlines of a second or less, or measure rates.
        again = [
            test for test in pending if may_be_too_slow(test.name, results[test.name], reasons)
        ]
        if args.n > 1 and 0 < len(again) <= REPEATED_TESTS_MAX:
            print("Repeating the failed tests in a single JVM.")
            record(run_tests(again, 1, args.peer, args.out), len(again), journal, results, reasons)
    except KeyboardInterrupt:
        print("Interrupted; --resume continues.")
    return results


def main():
    args = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    install_if_missing("iproute2", lambda: shutil.which("ip"))
    need("unshare", "ip")
    reasons = [] if args.peer else read_reasons()
    tests = select(args, reasons)
    if args.list:
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        print(*(test.name for test in tests), sep="\n")
        return 0
    results = execute(args, tests, reasons)
    verdicts = {
        test: judge(test.name, results[test.name], reasons)
        for test in tests
        if test.name in results
    }
    write_junit(args.out / "junit.xml", tests, verdicts)
    if args.write_docs:
        write_docs(table(tests, verdicts))
    if not args.peer:
        print(f"\n{table(tests, verdicts)}")
    for test in verdicts:
        if unexpected(test.name, results[test.name], reasons):
            print(f"FAILED {test.name}")
        elif first := next(
            (run.get("repeated") for run in results[test.name] if run["status"] == "passed"), None
        ):
            print(f"PASSED ONLY AFTER A REPETITION {test.name}: {first!s:.300}")
    if missing := len(tests) - len(verdicts):
        print(
            f"{missing} selected tests have no result. Repeat the pattern of the earlier run, or"
            " run them with --resume."
        )
    counts = Counter(verdict for runs in verdicts.values() for _, verdict, _ in runs)
    print(
        "Runs:"
        f" {', '.join(f'{count} {verdict}' for verdict, count in counts.most_common()) or 'none'}."
        f" Reports: {args.out}"
    )
    return 1 if counts["unexpected"] or missing else 0


if __name__ == "__main__":
    sys.exit(main())
