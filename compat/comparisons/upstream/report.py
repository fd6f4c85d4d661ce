"""Compares results with expected-failures.ini, and writes the reports.

A test has one run for each set of its parameters, and judge() gives each run a verdict. The
argument `verdicts` of the reports maps each test that has a result to its judged runs.
"""

import configparser
import re
from collections import Counter, defaultdict
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import NamedTuple
from xml.etree import ElementTree

from compat.comparisons.upstream.releases import HERE
from compat.lib.paths import ROOT

EXPECTED_FAILURES = HERE / "expected-failures.ini"
DOCS = ROOT / "docs" / "using"
# The kinds of expected failures. Runs with one of the first three do not count as applicable.
NOT_APPLICABLE = ("plugin", "internals", "release")
KINDS = (*NOT_APPLICABLE, "difference", "unreliable")
COLUMNS = ("tests", "not run", "runs", "applicable", "passed", "after a repetition")


class JudgedRun(NamedTuple):
    run: dict
    # "passed", "skipped", "unexpected" or one of KINDS.
    verdict: str
    explanation: str


@dataclass(frozen=True)
class Reason:
    """A section of expected-failures.ini."""

    title: str
    # A regular expression that the message of each failed run must contain.
    failure: str
    patterns: list
    is_race: bool

    @property
    def kind(self):
        return self.title.partition(":")[0]

    @property
    def may_pass(self):
        return self.kind == "unreliable" or self.is_race

    def covers(self, test_name):
        return any(fnmatchcase(test_name, pattern) for pattern in self.patterns)


def read_reasons():
    sections = configparser.ConfigParser(interpolation=None)
    sections.read_string(EXPECTED_FAILURES.read_text(), str(EXPECTED_FAILURES))
    differences = " ".join((DOCS / "differences.md").read_text().split())
    reasons = []
    for title in sections.sections():
        section = sections[title]
        reason = Reason(
            title, section.get("failure"), section.get("tests", "").split(), "race" in section
        )

        where = f"{EXPECTED_FAILURES}: [{title}]"
        if reason.kind not in KINDS or not reason.failure or not reason.patterns:
            raise SystemExit(
                f"{where} needs `failure`, `tests` and one of the kinds {', '.join(KINDS)}"
            )
        is_documented = section.get("entry") and section["entry"] in differences
        if reason.kind == "difference" and not is_documented:
            raise SystemExit(f"{where} needs an `entry` that quotes docs/using/differences.md")
        if reason.kind == "unreliable" and not section.get("measured"):
            raise SystemExit(f"{where} needs `measured`: the failures on Apache Kafka")
        reasons.append(reason)
    return reasons


def unknown_patterns(patterns, tests):
    return [
        pattern
        for pattern in patterns
        if not any(fnmatchcase(test.name, pattern) for test in tests)
    ]


def judge(name, runs, reasons):
    """Returns a JudgedRun for each run of a test."""
    listed = [reason for reason in reasons if reason.covers(name)]
    must_fail = any(not reason.may_pass for reason in listed)
    has_failed = any(run["status"] == "failed" for run in runs)

    judged_runs = []
    for run in runs:
        if run["status"] == "failed":
            judged_runs.append(_judge_failure(run, listed))
        elif run["status"] == "passed" and must_fail and not has_failed:
            advice = f"The test passes. Remove it from {EXPECTED_FAILURES.name}."
            judged_runs.append(JudgedRun(run, "unexpected", advice))
        else:
            judged_runs.append(JudgedRun(run, run["status"], run["message"]))
    return judged_runs


def _judge_failure(run, reasons):
    for reason in reasons:
        if re.search(reason.failure, run["message"]):
            return JudgedRun(run, reason.kind, reason.title)
    return JudgedRun(run, "unexpected", run["message"])


def write_junit(path, tests, verdicts):
    """Expected failures appear as skipped, with their reason. Tests without a result appear as
    failed.
    """
    suite = ElementTree.Element("testsuite", name="upstream")
    for test in tests:
        method = test.name.partition("#")[2]
        not_run = JudgedRun({"name": method, "seconds": 0}, "unexpected", "The test has not run.")
        for run, verdict, explanation in verdicts.get(test, [not_run]):
            name = run["name"] if run["name"].startswith(method) else f"{method} {run['name']}"
            case = ElementTree.SubElement(
                suite, "testcase", classname=test.class_name, name=name, time=str(run["seconds"])
            )
            if verdict != "passed":
                tag = "failure" if verdict == "unexpected" else "skipped"
                ElementTree.SubElement(case, tag, message=explanation)

    suite.set("tests", str(len(suite.findall("testcase"))))
    suite.set("failures", str(len(suite.findall("*/failure"))))
    suite.set("skipped", str(len(suite.findall("*/skipped"))))
    ElementTree.ElementTree(suite).write(path, encoding="utf-8", xml_declaration=True)


def table(tests, verdicts):
    """Returns the counts of each family in Markdown. Omits runs that skip themselves, and those
    that pass without a node.
    """
    rows = defaultdict(Counter)
    for test in tests:
        row = rows[f"{test.family} ({test.release.version})"]
        if test in verdicts:
            row.update(_count_runs(verdicts[test]))
        else:
            row.update({"tests": 1, "not run": 1})
    rows["**all**"] = sum(rows.values(), Counter())

    lines = [["family", *COLUMNS], ["---"] + ["--:"] * len(COLUMNS)]
    for family, row in rows.items():
        cells = [f"{row[column]:,}" for column in COLUMNS]
        lines.append([family, *cells])
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def _count_runs(judged_runs):
    """Returns what the runs of one test add to each column."""
    counts = Counter()
    for run, verdict, _ in judged_runs:
        has_passed = verdict == "passed"
        if has_passed and "repeated" in run:
            counts["after a repetition"] += 1
        if verdict == "skipped" or (has_passed and not run["hasNodes"]):
            continue

        counts["tests"] = 1
        counts["runs"] += 1
        if verdict not in NOT_APPLICABLE:
            counts["applicable"] += 1
        if has_passed:
            counts["passed"] += 1
    return counts


def write_docs(counts):
    page = DOCS / "compatibility.md"
    page.write_text(
        re.sub(
            r"(?<=<!-- upstream: begin -->\n).*(?=<!-- upstream: end -->)",
            counts,
            page.read_text(),
            flags=re.DOTALL,
        )
    )
