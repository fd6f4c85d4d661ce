"""Compares the output of the console tools for groups, offsets and ACLs, and the records of groups,
with Apache Kafka (compat/lib/dialogue.py, dialogues/*.txt).
"""

from pathlib import Path

import pytest

from compat.lib.dialogue import run_dialogue

pytestmark = pytest.mark.ottla_tools


# Additional settings of the brokers for single dialogues.
SETTINGS = {
    "acls": {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS",
    },
    # Without verification, a batch can start a transaction that no coordinator knows.
    "transactions": {
        "transaction.partition.verification.enable": "false",
        "transaction.state.log.num.partitions": 1,
    },
}
DIALOGUES = Path(__file__).parent / "dialogues"
IN_CI = {
    "acls",
    "cluster",
    "configs",
    "consumer-groups-reset",
    "offsets",
    "quotas",
    "share-groups",
    "topics",
    "transactions",
}


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(path.stem, marks=[pytest.mark.ci] if path.stem in IN_CI else [])
        for path in sorted(DIALOGUES.glob("*.txt"))
    ],
)
def test_dialogue(ctx, name):
    """The tools print the same as with Apache Kafka."""
    # Each dialogue has its own broker, because it uses fixed names and lists all groups and topics.
    run_dialogue(
        ctx,
        ctx.new_broker({"offsets.topic.num.partitions": 1, **SETTINGS.get(name, {})}),
        DIALOGUES / f"{name}.txt",
    )
