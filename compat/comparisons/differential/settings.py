"""Generates the configurations of the clusters that the differential tests compare.

A configuration is a dict with up to three keys. "nodes" is the number of nodes, "format" has the
options of the command `format`, and "settings" has the changes to BASE, in which None removes a
setting. BASE consists of REQUIRED, and of OPTIONAL, whose settings a configuration may remove.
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
    # A busy machine must not fence a broker, which would change the leader epochs.
    "broker.session.timeout.ms": 600000,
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
# These identify the node, need a plugin, delay writes, close connections after a millisecond, or
# fill the tmpfs of the campaign.
NOT_GENERATED = re.compile(
    r"broker\.id|node\.id|remote\.log\.storage\.system\.enable|unstable\..*|.*\.linger\.ms"
    r"|connections\.max\.reauth\.ms|.*preallocate"
)


DEFINITIONS_FILE = ROOT / "src/core/config/testdata/kafka-configs.txt"


def generate_config(random):
    settings = {key: None for key in OPTIONAL if random.random() < 0.03}
    settings |= _pick_settings(random, _variable_broker_settings(), probability=0.02)
    settings |= _pick_settings(random, NOTICEABLE, probability=0.1)
    if random.random() < 0.35:
        settings |= AUTHORIZER

    if random.random() < 0.15:
        config = {"nodes": 3, "settings": settings | SEVERAL_NODES}
    else:
        config = {"settings": settings}

    if random.random() < 0.25:
        config["format"] = random.choice(FORMATS)
    return config


def simpler_configs(config):
    """Returns the configurations that shrinking tries: the default one, and this one with only the
    settings that its authorizer and its number of nodes need.
    """
    essential = {}
    if "super.users" in config.get("settings", {}):
        essential |= AUTHORIZER
    if "nodes" in config:
        essential |= SEVERAL_NODES

    reduced = config | {"settings": essential}
    without_empty_parts = {key: value for key, value in reduced.items() if value}
    return [{}, without_empty_parts]


def _pick_settings(random, values_by_key, probability):
    """Selects each key with this probability, and gives it one of its values."""
    settings = {}
    for key, values in values_by_key.items():
        if random.random() < probability:
            settings[key] = random.choice(values)
    return settings


def _variable_broker_settings():
    return {
        key: values
        for key, values in definitions("broker").items()
        if key not in BASE and len(values) > 1 and "protocol" not in key
    }


@cache
def definitions(scope):
    """Returns plausible values for each public setting of Apache Kafka in this scope, derived from
    its type and default.
    """
    values_by_key = {}
    for line in DEFINITIONS_FILE.read_text().splitlines():
        if not line.startswith(f"{scope}|"):
            continue

        _scope, key, type_name, default, valid, *_, internal, _update_mode = line.split("|")
        # The file has "-" for an attribute that does not apply, and "~" for null.
        is_public = internal == "-"
        has_default = default != "~"
        if is_public and has_default and not NOT_GENERATED.fullmatch(key):
            values_by_key[key] = _plausible_values(type_name, default, valid)
    return values_by_key


def _plausible_values(type_name, default, valid):
    if type_name == "BOOLEAN":
        return ["true", "false"]

    if type_name in ("INT", "LONG") and default.isdigit():
        number = int(default)
        # A large default may be the maximum of its type.
        neighbour = number + 1 if number < (1 << 30) else number - 1
        return [default, str(neighbour)]

    # The valid values of an enumeration look like "[a, b]".
    enumeration = re.match(r"\[([\w, ]+)\]", valid)
    if enumeration and type_name == "STRING":
        return enumeration[1].split(", ")
    return [default]
