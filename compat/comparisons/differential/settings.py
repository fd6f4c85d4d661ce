"""Generates configurations: the number of nodes, the options of `format`, and the changes to BASE,
in which None removes a setting.
"""

import re
from functools import cache

from compat.lib.paths import ROOT

INTERNAL_TOPICS = {
    "__consumer_offsets": "offsets.topic",
    "__transaction_state": "transaction.state.log",
    "__share_group_state": "share.coordinator.state.topic",
}
REQUIRED = {
    "controller.listener.names": "CONTROLLER",
    "listener.security.protocol.map": (
        "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT"
    ),
    "sasl.enabled.mechanisms": "PLAIN",
    "listener.name.sasl_plaintext.plain.sasl.jaas.config": (
        'org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="secret";'
    ),
    # Retention, compaction and elections must not run in the middle of a sequence.
    "log.initial.task.delay.ms": 86400000,
    "log.cleaner.enable": "false",
    "leader.imbalance.check.interval.seconds": 86400,
    # Metadata and replication must not wait for timers.
    "controller.quorum.append.linger.ms": 0,
    "replica.fetch.backoff.ms": 10,
    "replica.fetch.wait.max.ms": 100,
}
# Without these, the answers about groups depend on the time. A configuration that lacks one gets no
# requests of group members.
PROMPT_GROUPS = {
    "group.initial.rebalance.delay.ms": 0,
    "group.streams.initial.rebalance.delay.ms": 0,
    **{f"group.{kind}.assignment.interval.ms": 0 for kind in ("consumer", "share", "streams")},
    **{
        f"group.{kind}.assignor.offload.enable": "false"
        for kind in ("consumer", "share", "streams")
    },
}
OPTIONAL = {
    **PROMPT_GROUPS,
    **{
        f"{prefix}.{key}": 1
        for prefix in INTERNAL_TOPICS.values()
        for key in ("num.partitions", "replication.factor")
    },
    "transaction.state.log.min.isr": 1,
    "share.coordinator.state.topic.min.isr": 1,
    "broker.heartbeat.interval.ms": 500,
    "controlled.shutdown.enable": "false",
    "num.io.threads": 2,
    "num.network.threads": 1,
    "background.threads": 2,
    "group.coordinator.threads": 1,
    "delegation.token.secret.key": "secret",
}
BASE = REQUIRED | OPTIONAL
AUTHORIZER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
}
# Automatically created topics would have other leaders in each cluster.
SEVERAL_NODES = {"auto.create.topics.enable": "false"}
# Values that the short sequences can notice.
NOTICEABLE = {
    "allow.everyone.if.no.acl.found": ["true"],
    "auto.create.topics.enable": ["false"],
    "broker.rack": ["a"],
    "compression.type": ["uncompressed", "gzip"],
    "default.replication.factor": [1, 2],
    "delete.topic.enable": ["false"],
    "group.consumer.assignors": ["range", "range,uniform"],
    "group.consumer.max.size": [1, 2],
    "group.consumer.migration.policy": ["disabled", "upgrade", "DOWNGRADE"],
    "group.max.size": [1, 2],
    "group.coordinator.rebalance.protocols": ["classic", "classic,consumer"],
    "group.share.delivery.count.limit": [2],
    "group.share.max.size": [1],
    "group.streams.max.size": [1],
    "group.streams.num.standby.replicas": [1],
    "log.cleanup.policy": ["compact", "compact,delete", ""],
    "log.message.timestamp.before.max.ms": [3600000],
    "log.message.timestamp.type": ["LogAppendTime"],
    "log.retention.minutes": [600],
    "log.retention.ms": [-1],
    "log.roll.ms": [3600000],
    "max.incremental.fetch.session.cache.slots": [0],
    "max.request.partition.size.limit": [1, 3],
    "message.max.bytes": [4000],
    "min.insync.replicas": [1, 2],
    "num.partitions": [2, 3],
    "offset.metadata.max.bytes": [1],
    "offsets.topic.num.partitions": [3],
    "telemetry.max.bytes": [1],
    "transaction.max.timeout.ms": [600000],
    "transaction.partition.verification.enable": ["false"],
    "transaction.two.phase.commit.enable": ["true"],
}
FORMATS = [
    *(["--release-version", version] for version in ("3.9", "4.0", "4.1", "4.2", "4.3")),
    *(
        ["--feature", f"{name}.version=0"]
        for name in ("transaction", "group", "share", "streams", "eligible.leader.replicas")
    ),
]
# These identify the node, need a plugin, delay writes, or fill the tmpfs of the campaign.
NOT_GENERATED = re.compile(
    r"broker\.id|node\.id|remote\.log\.storage\.system\.enable|unstable\..*|.*\.linger\.ms|.*preallocate"
)


@cache
def definitions(scope):
    """Returns plausible values for each public setting of Apache Kafka in this scope, derived from
    its type and default.
    """
    rows = (
        line.split("|")
        for line in (ROOT / "src/core/config/testdata/kafka-configs.txt").read_text().splitlines()
    )
    return {
        row[1]: _values(*row[2:5])
        for row in rows
        if row[0] == scope
        and row[-2] == "-"
        and row[3] != "~"
        and not NOT_GENERATED.fullmatch(row[1])
    }


def _values(type_name, default, valid):
    if type_name == "BOOLEAN":
        return ["true", "false"]
    if type_name in ("INT", "LONG") and default.isdigit():
        return [default, str(int(default) + 1 if int(default) < 1 << 30 else int(default) - 1)]
    choices = re.match(r"\[([\w, ]+)\]", valid)
    return choices[1].split(", ") if choices and type_name == "STRING" else [default]


def generate_config(random):
    scalars = {
        key: values
        for key, values in definitions("broker").items()
        if key not in BASE and len(values) > 1 and "protocol" not in key
    }
    settings = {key: None for key in OPTIONAL if random.random() < 0.03}
    for table, share in (scalars, 0.02), (NOTICEABLE, 0.1):
        settings |= {
            key: random.choice(values) for key, values in table.items() if random.random() < share
        }
    if random.random() < 0.35:
        settings |= AUTHORIZER
    config = (
        {"nodes": 3, "settings": settings | SEVERAL_NODES}
        if random.random() < 0.15
        else {"settings": settings}
    )
    return config | ({"format": random.choice(FORMATS)} if random.random() < 0.25 else {})


def simpler_configs(config):
    """Returns the configurations that shrinking tries, the simplest first."""
    settings = AUTHORIZER if "super.users" in config.get("settings", {}) else {}
    settings = settings | (SEVERAL_NODES if "nodes" in config else {})
    return [{}, {key: value for key, value in (config | {"settings": settings}).items() if value}]
