"""Compares results with expected-failures.ini, and writes the reports."""

import configparser
import re
from collections import Counter, defaultdict
from dataclasses import dataclass
from fnmatch import fnmatchcase
from xml.etree import ElementTree

from compat.comparisons.upstream.releases import HERE
from compat.lib.paths import ROOT

EXPECTED_FAILURES = HERE / "expected-failures.ini"
DOCS = ROOT / "docs" / "using"
NOT_APPLICABLE = ("plugin", "internals", "release")
KINDS = (*NOT_APPLICABLE, "difference", "unreliable")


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


def read_reasons():
    sections = configparser.ConfigParser(interpolation=None)
    sections.read_string(EXPECTED_FAILURES.read_text(), str(EXPECTED_FAILURES))
    differences = " ".join((DOCS / "differences.md").read_text().split())
    reasons = []
    for title in sections.sections():
        section, where = sections[title], f"{EXPECTED_FAILURES}: [{title}]"
        reason = Reason(
            title, section.get("failure"), section.get("tests", "").split(), "race" in section
        )
        if reason.kind not in KINDS or not reason.failure or not reason.patterns:
            raise SystemExit(
                f"{where} needs `failure`, `tests` and one of the kinds {', '.join(KINDS)}"
            )
        if reason.kind == "difference" and not (
            section.get("entry") and section["entry"] in differences
        ):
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
    """Returns (run, verdict, explanation) for each run of a test. A verdict is passed, skipped,
    unexpected or one of KINDS.
    """
    listed = [
        reason
        for reason in reasons
        if any(fnmatchcase(name, pattern) for pattern in reason.patterns)
    ]
    must_fail = any(not reason.may_pass for reason in listed)
    has_failed = any(run["status"] == "failed" for run in runs)

    def verdict(run):
        if run["status"] == "passed" and must_fail and not has_failed:
            return "unexpected", f"The test passes. Remove it from {EXPECTED_FAILURES.name}."
        if run["status"] != "failed":
            return run["status"], run["message"]
        reason = next(
            (reason for reason in listed if re.search(reason.failure, run["message"])), None
        )
        return (reason.kind, reason.title) if reason else ("unexpected", run["message"])

    return [(run, *verdict(run)) for run in runs]


def write_junit(path, tests, verdicts):
    """Expected failures appear as skipped, with their reason. Tests without a result appear as
    failed.
    """
    suite = ElementTree.Element("testsuite", name="upstream")
    for test in tests:
        method = test.name.partition("#")[2]
        for run, verdict, explanation in verdicts.get(
            test, [({"name": method, "seconds": 0}, "unexpected", "The test has not run.")]
        ):
            name = run["name"] if run["name"].startswith(method) else f"{method} {run['name']}"
            case = ElementTree.SubElement(
                suite, "testcase", classname=test.class_name, name=name, time=str(run["seconds"])
            )
            if verdict != "passed":
                ElementTree.SubElement(
                    case, "failure" if verdict == "unexpected" else "skipped", message=explanation
                )
    for attribute, elements in (
        ("tests", "testcase"),
        ("failures", "*/failure"),
        ("skipped", "*/skipped"),
    ):
        suite.set(attribute, str(len(suite.findall(elements))))
    ElementTree.ElementTree(suite).write(path, encoding="utf-8", xml_declaration=True)


def table(tests, verdicts):
    """Returns the counts of each family in Markdown. Omits runs that skip themselves, and those
    that pass without a node.
    """
    rows = defaultdict(Counter)
    for test in tests:
        counted = [
            verdict
            for run, verdict, _ in verdicts.get(test, ())
            if verdict != "skipped" and (run["hasNodes"] or verdict != "passed")
        ]
        rows[f"{test.family} ({test.release.version})"].update(
            {
                "tests": int(bool(counted) or test not in verdicts),
                "not run": int(test not in verdicts),
                "runs": len(counted),
                "applicable": sum(verdict not in NOT_APPLICABLE for verdict in counted),
                "passed": counted.count("passed"),
                "after a repetition": sum(
                    verdict == "passed" and "repeated" in run
                    for run, verdict, _ in verdicts.get(test, ())
                ),
            }
        )
    rows["**all**"] = sum(rows.values(), Counter())
    columns = ("tests", "not run", "runs", "applicable", "passed", "after a repetition")
    lines = [
        ("family", *columns),
        ("---", *["--:"] * len(columns)),
        *((name, *(f"{row[column]:,}" for column in columns)) for name, row in rows.items()),
    ]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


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
