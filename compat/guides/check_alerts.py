"""The alert rules in docs/prometheus."""

import toolchains
from harness import COMPAT, check


@check("guides: the alert rules pass their tests", tags=("full", "ottla"), own_broker=True)
def alert_rules(ctx):
    ctx.sh(*toolchains.promtool(), "test", "rules", "alerts_test.yml", cwd=COMPAT.parent / "docs" / "prometheus")
