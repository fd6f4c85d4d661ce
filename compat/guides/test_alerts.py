"""The alert rules in docs/operating/prometheus."""

import pytest

import toolchains
from harness import COMPAT


@pytest.mark.ottla
@pytest.mark.slow
def test_alert_rules(ctx):
    """The alert rules pass their tests."""
    ctx.sh(*toolchains.prometheus("promtool"), "test", "rules", "alerts_test.yml", cwd=COMPAT.parent / "docs/operating/prometheus")
