"""The alert rules in docs/operating/prometheus."""

import re

import pytest

from compat.lib import toolchains
from compat.lib.paths import ROOT


@pytest.mark.ottla
@pytest.mark.slow
def test_alert_rules(ctx):
    """The alert rules pass their tests."""
    ctx.sh(
        *toolchains.prometheus("promtool"),
        "test",
        "rules",
        "alerts_test.yml",
        cwd=ROOT / "docs/operating/prometheus",
    )


@pytest.mark.ottla
@pytest.mark.ci
def test_each_alert_links_to_its_section():
    rules = (ROOT / "docs/operating/prometheus/alerts.yml").read_text()
    alerts = re.findall(r"- alert: (\w+)", rules)

    links = re.findall(r"runbook_url: (.*)", rules)
    assert links == [f"docs/operating/alerts.md#{alert.lower()}" for alert in alerts]
    runbook = (ROOT / "docs/operating/alerts.md").read_text()
    assert re.findall(r"^## (.*)", runbook, re.MULTILINE) == alerts
