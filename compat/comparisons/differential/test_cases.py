"""Replays the differences that campaign.py has found, and compares the answers with the recorded
ones of Apache Kafka.
"""

from contextlib import closing
from pathlib import Path

import pytest

from compat.comparisons.differential.cases import read_case, write_case
from compat.comparisons.differential.cluster import ComparedCluster
from compat.comparisons.differential.compare import ACCEPTED, differences
from compat.comparisons.differential.session import Session, new_prefix
from compat.lib.paths import ROOT

# Cases with the same configuration share a cluster.
CASES = sorted(
    (Path(__file__).parent / "cases").glob("*.jsonl"),
    key=lambda path: (str(read_case(path)[0]), path),
)


@pytest.fixture(scope="module")
def cluster(module_ctx):
    with closing(ComparedCluster(module_ctx.suite.kind, module_ctx.work_dir)) as cluster:
        yield cluster


# The answers of several nodes depend on the timers of replication, so CI leaves these cases out.
@pytest.mark.parametrize(
    "path",
    [
        pytest.param(
            path, id=path.stem, marks=[] if "nodes" in read_case(path)[0] else pytest.mark.ci
        )
        for path in CASES
    ],
)
def test_case(suite, cluster, path):
    config, steps, recorded = read_case(path)
    cluster.start_with(config)
    assert not cluster.refusal
    with closing(Session(cluster, new_prefix())) as session:
        answers = list(map(session.run, steps, recorded, strict=True))
    if suite.record:
        write_case(path, config, steps, answers)
        return
    found = [
        str(difference)
        for pair in zip(recorded, answers, strict=True)
        for difference in differences(config, steps, *pair)
        if not difference.entry
    ]
    assert not found, "\n".join(found)


@pytest.mark.ci
def test_cases_exist():
    assert CASES


@pytest.mark.ci
def test_accepted_differences_are_documented():
    page = " ".join((ROOT / "docs/using/differences.md").read_text().split())
    assert [words for words, _, _ in ACCEPTED if words not in page] == []
