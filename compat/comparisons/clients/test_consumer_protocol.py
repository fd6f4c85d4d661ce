"""Clients that support the consumer protocol (KIP-848)."""

import pytest

from compat.comparisons.clients.steps import report
from compat.lib import toolchains
from compat.lib.consumer_protocol import PROMPT

JAVA = ("share", "range", "pattern", "topics-change", "static", "silent", "refused", "resume")
CONFLUENT = ("share", "topics-change", "static", "resume")


@pytest.fixture(scope="module")
def broker(module_ctx):
    return module_ctx.new_broker({**PROMPT, "group.consumer.session.timeout.ms": 4000})


@pytest.mark.timeout(1200)
def test_java(ctx, broker):
    """Java in consumer groups: every record once despite rebalances and failures."""
    report(
        ctx.sh(
            *toolchains.java_consumer(), broker.bootstrap, ctx.unique("java"), timeout=390, rc=None
        ),
        JAVA,
    )


@pytest.mark.ci
@pytest.mark.timeout(900)
def test_confluent(ctx, broker):
    """confluent-kafka in consumer groups: every record once despite rebalances and failures."""
    program = toolchains.python("confluent_consumer_protocol.py")
    report(
        ctx.sh(*program, broker.bootstrap, ctx.unique("confluent"), timeout=290, rc=None), CONFLUENT
    )
