"""The alert rules in docs/operating/prometheus."""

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
