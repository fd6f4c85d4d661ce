"""Conversion of groups between the classic and the consumer protocol while they have members."""

import pytest

from compat.comparisons.clients.steps import report
from compat.lib import toolchains
from compat.lib.consumer_protocol import PROMPT

# Apache Kafka cannot convert groups with librdkafka's sticky assignor, which stores its own data in
# assignments.
STRATEGIES = ("range", "roundrobin")


@pytest.mark.timeout(900)
def test_confluent(ctx):
    """confluent-kafka: a group migrates to the consumer protocol and back, member by member."""
    program = toolchains.python("confluent_migration.py")
    bootstrap = ctx.new_broker({**PROMPT, "group.initial.rebalance.delay.ms": 0}).bootstrap
    report(
        ctx.sh(*program, bootstrap, ctx.unique("migration"), *STRATEGIES, timeout=290, rc=None),
        STRATEGIES,
    )
