"""Authorization: the same ACLs and requests are sent to Ottla and Apache Kafka, and the responses
compared field by field.

All clients are User:ANONYMOUS and are distinguished by address. 127.0.0.1 is permitted to do
everything, because Apache Kafka's broker uses it to connect to its own controller. The tested
client uses 127.0.0.2. It sends every request for each set of ACLs.
"""

import time

import pytest

from compat.comparisons.protocol.pair import Pair
from compat.lib.batches import batch
from compat.lib.denials import Denials
from compat.lib.harness import expect, expect_eq

AUTHORIZER = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}
OPTIONS = {
    **AUTHORIZER,
    "super.users": "User:ANONYMOUS",
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "group.consumer.assignment.interval.ms": 0,
    "group.consumer.max.session.timeout.ms": 3600000,
    "group.consumer.session.timeout.ms": 3600000,
}
ADMIN, CLIENT, ELSEWHERE = "127.0.0.1", "127.0.0.2", "127.0.0.3"
# Address ranges with and without the tested client. No IPv6 range contains it.
OWN_RANGE, OTHER_RANGE, IPV6_RANGE = "127.0.0.3/31", "127.0.0.4/30", "::/0"
TOPIC, GROUP, CLUSTER, TRANSACTION = 2, 3, 4, 5
LITERAL, PREFIXED = 3, 4
DENY, ALLOW = 2, 3
(
    ALL,
    READ,
    WRITE,
    CREATE,
    DELETE,
    ALTER,
    DESCRIBE,
    CLUSTER_ACTION,
    DESCRIBE_CONFIGS,
    ALTER_CONFIGS,
    IDEMPOTENT_WRITE,
) = range(2, 13)
TWO_PHASE_COMMIT = 15
OPERATIONS = {
    TOPIC: (READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS, ALL),
    GROUP: (READ, DELETE, DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS, ALL),
    CLUSTER: (
        CREATE,
        DELETE,
        ALTER,
        DESCRIBE,
        CLUSTER_ACTION,
        DESCRIBE_CONFIGS,
        ALTER_CONFIGS,
        IDEMPOTENT_WRITE,
        ALL,
    ),
    TRANSACTION: (DESCRIBE, WRITE, TWO_PHASE_COMMIT, ALL),
}
# Names for which the ACLs are created. Requests also contain other names, which begin with another
# letter.
NAMES = {
    TOPIC: ("a-one", "a-log", "a-doomed", "a-missing"),
    GROUP: ("a-group", "a-live"),
    CLUSTER: ("kafka-cluster",),
    TRANSACTION: ("a-txn",),
}
OTHER_ID = bytes(range(16))
# Key of a share partition: group, topic id and partition.
SHARE_KEY = "g:AAAAAAAAAAAAAAAAAAAAAQ:0"
# Requests that are also sent to controllers.
CONTROLLERS = {
    "CreateTopics",
    "DeleteTopics",
    "CreatePartitions",
    "IncrementalAlterConfigs",
    "AlterConfigs",
    "ElectLeaders",
    "UpdateFeatures",
    "AlterPartitionReassignments",
    "ListPartitionReassignments",
    "DescribeQuorum",
    "UnregisterBroker",
    "DescribeAcls",
    "CreateAcls",
    "DeleteAcls",
    "AlterClientQuotas",
    "AlterUserScramCredentials",
}


def _acl(
    resource,
    name,
    operation,
    permission=ALLOW,
    pattern=LITERAL,
    principal="User:ANONYMOUS",
    host=CLIENT,
):
    return {
        "ResourceType": resource,
        "ResourceName": name,
        "ResourcePatternType": pattern,
        "Principal": principal,
        "Host": host,
        "Operation": operation,
        "PermissionType": permission,
    }


def _each(resource, operation, **more):
    return [_acl(resource, name, operation, **more) for name in NAMES[resource]]


def _everywhere(name, operation=ALL, **more):
    """ACLs for the cluster resource, which has a single name without a prefix."""
    return [_acl(resource, name, operation, **more) for resource in (TOPIC, GROUP, TRANSACTION)]


def _sets():
    """Yields the sets of ACLs, each with the behaviour that it tests."""
    yield "none", []
    every = [
        (resource, operation)
        for resource, operations in OPERATIONS.items()
        for operation in operations
    ]
    for resource, operation in every:
        yield f"only {operation} on {resource}", _each(resource, operation)
    cluster = _each(CLUSTER, ALL)
    yield "all names", _everywhere("*") + cluster
    for resource, operation in every:
        yield (
            f"all but {operation} on {resource}",
            _everywhere("*") + cluster + _each(resource, operation, permission=DENY),
        )
    yield "a prefix", _everywhere("a-", pattern=PREFIXED)
    yield (
        "a prefix, and less of it",
        _everywhere("a-", pattern=PREFIXED)
        + _everywhere("a-on", DESCRIBE, permission=DENY, pattern=PREFIXED),
    )
    yield (
        "everybody",
        _everywhere("a-", pattern=PREFIXED, principal="User:*")
        + _each(CLUSTER, DESCRIBE, principal="User:*"),
    )
    yield (
        "somebody else",
        _everywhere("*", principal="User:other") + _each(CLUSTER, ALL, principal="User:other"),
    )
    yield "another address", _everywhere("*", host=ELSEWHERE) + _each(CLUSTER, ALL, host=ELSEWHERE)
    others = [
        acl
        for host in (OTHER_RANGE, IPV6_RANGE)
        for acl in _everywhere("*", permission=DENY, host=host)
    ]
    yield "its range", _everywhere("a-", pattern=PREFIXED, host=OWN_RANGE) + others
    yield (
        "denied to its range",
        _everywhere("*")
        + _everywhere("*", WRITE, permission=DENY, host=OWN_RANGE)
        + _each(CLUSTER, ALL, host=OTHER_RANGE),
    )
    yield (
        "denied to everybody",
        _everywhere("*")
        + cluster
        + _everywhere("a-one", READ, permission=DENY, principal="User:*"),
    )
    yield (
        "writing denied by a prefix",
        [_acl(TOPIC, "a-one", WRITE), _acl(TOPIC, "a", WRITE, permission=DENY, pattern=PREFIXED)],
    )
    yield (
        "writing denied by one name",
        [_acl(TOPIC, "a-", WRITE, pattern=PREFIXED), _acl(TOPIC, "a-one", WRITE, permission=DENY)],
    )


def _asked():
    """Returns requests as (API, message, versions). Authorized requests must not change state that
    later responses contain.
    """
    topics, groups, ids = (
        ("a-one", "b-two", "a-missing", "b-missing"),
        ("a-group", "b-group"),
        ("a-txn", "b-txn"),
    )
    names = [{"Name": name} for name in topics]
    with_operations = {"IncludeTopicAuthorizedOperations": True, "AllowAutoTopicCreation": False}
    yield "Metadata", {"Topics": names, "AllowAutoTopicCreation": False}, range(4, 8)
    yield (
        "Metadata",
        {"Topics": names, "IncludeClusterAuthorizedOperations": True, **with_operations},
        range(8, 11),
    )
    yield "Metadata", {"Topics": names, **with_operations}, range(11, 14)
    yield "Metadata", {"Topics": None, **with_operations}, range(11, 14)
    yield "Metadata", {"Topics": []}, range(4)
    yield (
        "Metadata",
        lambda ids: {
            "Topics": [
                {"TopicId": id, "Name": None} for id in (ids["a-one"], ids["b-two"], OTHER_ID)
            ],
            **with_operations,
        },
        [12, 13],
    )
    yield "DescribeTopicPartitions", {"Topics": names, "Cursor": None}, None
    yield "DescribeTopicPartitions", {"Topics": [], "Cursor": None}, None
    yield "DescribeCluster", {"IncludeClusterAuthorizedOperations": True}, None
    yield (
        "CreateTopics",
        {
            "Topics": [
                {"Name": name, "NumPartitions": 1, "ReplicationFactor": 1}
                for name in (*topics, "__cluster_metadata")
            ],
            "timeoutMs": 5000,
            "validateOnly": True,
        },
        None,
    )
    yield (
        "CreatePartitions",
        {
            "Topics": [{"Name": name, "Count": 2, "Assignments": None} for name in topics],
            "TimeoutMs": 5000,
            "ValidateOnly": True,
        },
        None,
    )
    yield from _configs(topics, groups)
    yield from _cluster()
    yield from _data(topics)
    yield from _groups(topics, groups)
    yield from _shares(topics, groups)
    yield from _transactions(topics, ids)
    # Topics that the client is allowed to delete are created again for the next set of ACLs.
    yield (
        "DeleteTopics",
        {"TopicNames": ["a-doomed", "a-missing", "b-missing", "b-two"], "TimeoutMs": 5000},
        [5],
    )
    yield (
        "DeleteTopics",
        lambda ids: {
            "Topics": [{"Name": None, "TopicId": id} for id in (ids["b-doomed"], OTHER_ID)]
            + [{"Name": "b-missing"}],
            "TimeoutMs": 5000,
        },
        [6],
    )


def _invalid_broker_configs():
    """Authorization precedes validation. These requests are not for controllers, because Apache
    Kafka's do not validate them.
    """
    invalid = {"Name": "log.retention.ms", "Value": "soon"}
    for api, config in (
        ("AlterConfigs", invalid),
        ("IncrementalAlterConfigs", {**invalid, "ConfigOperation": 0}),
    ):
        yield (
            api,
            {
                "Resources": [{"ResourceType": 4, "ResourceName": "1", "Configs": [config]}],
                "ValidateOnly": True,
            },
            None,
        )


def _configs(topics, groups):
    resources = [(2, name, "retention.ms", "1000") for name in topics] + [
        (32, name, "consumer.session.timeout.ms", "50000") for name in groups
    ]
    resources += [
        (4, "1", "log.retention.ms", None),
        (4, "", "log.retention.ms", "1000"),
        (16, "metrics", "interval.ms", "1000"),
    ]
    described = [
        {"ResourceType": kind, "ResourceName": name, "ConfigurationKeys": [key]}
        for kind, name, key, _ in resources
    ]
    yield "DescribeConfigs", {"Resources": described}, None
    changed = [(kind, name, key, value) for kind, name, key, value in resources if value]
    incremental = [
        {
            "ResourceType": kind,
            "ResourceName": name,
            "Configs": [{"Name": key, "ConfigOperation": 0, "Value": value}],
        }
        for kind, name, key, value in [*changed, (8, "1", "root", "INFO")]
    ]
    yield "IncrementalAlterConfigs", {"Resources": incremental, "ValidateOnly": True}, None
    absolute = [
        {"ResourceType": kind, "ResourceName": name, "Configs": [{"Name": key, "Value": value}]}
        for kind, name, key, value in changed
    ]
    yield "AlterConfigs", {"Resources": absolute, "ValidateOnly": True}, None
    yield "ListConfigResources", {"ResourceTypes": [2]}, [1]
    yield "ListConfigResources", {}, [0]


def _cluster():
    moves = [{"PartitionIndex": 0, "Replicas": None}]
    yield (
        "ElectLeaders",
        {"TopicPartitions": [{"Topic": "a-one", "Partitions": [0, 5]}], "TimeoutMs": 5000},
        None,
    )
    yield "AlterPartitionReassignments", {"Topics": [{"Name": "a-one", "Partitions": moves}]}, None
    yield (
        "ListPartitionReassignments",
        {"Topics": [{"Name": "a-one", "PartitionIndexes": [0]}]},
        None,
    )
    yield (
        "DescribeQuorum",
        {"Topics": [{"TopicName": "__cluster_metadata", "Partitions": [{"PartitionIndex": 0}]}]},
        None,
    )
    yield (
        "UpdateFeatures",
        {"FeatureUpdates": [{"Feature": "group.version", "MaxVersionLevel": 1}]},
        None,
    )
    yield "UnregisterBroker", {"BrokerId": 77}, None
    yield "DescribeLogDirs", {"Topics": [{"Topic": "a-one", "Partitions": [0]}]}, None
    yield (
        "AlterReplicaLogDirs",
        {"Dirs": [{"Path": "/nosuch", "Topics": [{"Name": "a-one", "Partitions": [0]}]}]},
        None,
    )
    known = {**_filter(ResourceNameFilter="kafka-cluster"), "HostFilter": ADMIN}
    yield "DescribeAcls", known, None
    yield (
        "CreateAcls",
        {
            "Creations": [
                _acl(CLUSTER, "kafka-cluster", ALL, host=ADMIN),
                _acl(CLUSTER, "other", ALL),
                _acl(TOPIC, "", ALL),
            ]
        },
        None,
    )
    yield "DeleteAcls", {"Filters": [_filter(ResourceNameFilter="nosuch")]}, None
    entity = [{"EntityType": "user", "EntityName": "nobody"}]
    yield (
        "DescribeClientQuotas",
        {"Components": [{"EntityType": "user", "MatchType": 0, "Match": "nobody"}], "Strict": True},
        None,
    )
    yield (
        "AlterClientQuotas",
        {
            "Entries": [{"Entity": entity, "Ops": [{"Key": "producer_byte_rate", "Value": 1.0}]}],
            "ValidateOnly": True,
        },
        None,
    )
    yield "DescribeUserScramCredentials", {"Users": [{"Name": "nobody"}]}, None
    yield (
        "AlterUserScramCredentials",
        {"Deletions": [{"Name": "nobody", "Mechanism": 1}], "Upsertions": []},
        None,
    )


def _data(topics):
    def produce(records, transactional_id=None):
        return lambda ids: {
            "TransactionalId": transactional_id,
            "Acks": -1,
            "TimeoutMs": 5000,
            "TopicData": [
                {
                    "TopicId": ids.get(name, OTHER_ID),
                    "PartitionData": [{"Index": 0, "Records": records}],
                }
                for name in ("a-log", "b-log", "a-missing")
            ],
        }

    def by_name(message):
        def named(ids):
            made = message(ids)
            data = [
                {"Name": name, "PartitionData": topic["PartitionData"]}
                for name, topic in zip(
                    ("a-log", "b-log", "a-missing"), made["TopicData"], strict=False
                )
            ]
            return {**made, "TopicData": data}

        return named

    now = int(time.time() * 1000)  # Retention would delete older records.
    plain, in_transaction = (
        batch([b"x"], timestamp=now, **more)
        for more in ({}, {"producer_id": 1, "epoch": 0, "sequence": 0, "transactional": True})
    )
    yield "Produce", by_name(produce(plain)), range(3, 13)
    yield "Produce", produce(plain), [13]
    # The batch itself is transactional, whatever transactional id the request contains.
    yield "Produce", by_name(produce(in_transaction)), [11]
    yield "Produce", by_name(produce(in_transaction, "a-txn")), [11]
    yield "Produce", by_name(produce(in_transaction, "b-txn")), [11]
    asked = [{"Partition": 0, "FetchOffset": 0, "PartitionMaxBytes": 1000}]
    fetch = {"MaxWaitMs": 10, "MinBytes": 0, "MaxBytes": 1000, "SessionEpoch": -1}
    # A follower needs a permission for the cluster instead of the topics, so it can read either all
    # topics or none.
    for replica, names in ((-1, topics), (7, topics[2:])):
        yield (
            "Fetch",
            {
                "ReplicaId": replica,
                **fetch,
                "Topics": [{"Topic": name, "Partitions": asked} for name in names],
            },
            range(4, 13),
        )
    yield (
        "Fetch",
        lambda ids: {
            **fetch,
            "Topics": [
                {"TopicId": ids.get(name, OTHER_ID), "Partitions": asked} for name in topics[:3]
            ],
        },
        range(15, 19),
    )
    offsets = [{"PartitionIndex": 0, "Timestamp": -1}]
    yield (
        "ListOffsets",
        {"ReplicaId": -1, "Topics": [{"Name": name, "Partitions": offsets} for name in topics]},
        None,
    )
    epochs = [{"Partition": 0, "LeaderEpoch": 0}]
    yield (
        "OffsetForLeaderEpoch",
        {"ReplicaId": -1, "Topics": [{"Topic": name, "Partitions": epochs} for name in topics]},
        None,
    )
    yield (
        "DeleteRecords",
        {
            "Topics": [
                {"Name": name, "Partitions": [{"PartitionIndex": 0, "Offset": 0}]}
                for name in topics
            ],
            "TimeoutMs": 5000,
        },
        None,
    )
    yield (
        "DescribeProducers",
        {"Topics": [{"Name": name, "PartitionIndexes": [0]} for name in (*topics, "a/b")]},
        None,
    )


def _groups(topics, groups):
    keys = [*groups]
    for kind in (0, 1):
        for key in ("a-group", "a-txn", "b-other"):
            yield "FindCoordinator", {"Key": key, "KeyType": kind}, range(1, 4)
        yield (
            "FindCoordinator",
            {"CoordinatorKeys": ["a-group", "a-txn", "b-other"], "KeyType": kind},
            range(4, 7),
        )
    partitions = [{"PartitionIndex": 0, "CommittedOffset": 5, "CommittedMetadata": ""}]
    committed = [{"Name": name, "Partitions": partitions} for name in topics]
    for group in groups:
        yield (
            "OffsetCommit",
            {"GroupId": group, "GenerationIdOrMemberEpoch": -1, "Topics": committed},
            range(2, 10),
        )
        yield (
            "OffsetCommit",
            lambda ids, group=group: {
                "GroupId": group,
                "GenerationIdOrMemberEpoch": -1,
                "Topics": [
                    {"TopicId": ids.get(name, OTHER_ID), "Partitions": partitions}
                    for name in topics[:3]
                ],
            },
            [10],
        )
        asked = [{"Name": name, "PartitionIndexes": [0]} for name in topics]
        yield "OffsetFetch", {"GroupId": group, "Topics": asked}, range(1, 8)
        yield "OffsetFetch", {"GroupId": group, "Topics": None}, range(2, 8)
        yield (
            "JoinGroup",
            {
                "GroupId": group,
                "SessionTimeoutMs": 10_000,
                "RebalanceTimeoutMs": 10_000,
                "MemberId": "nobody",
                "ProtocolType": "consumer",
                "Protocols": [{"Name": "range", "Metadata": b""}],
            },
            range(1, 10),
        )
        yield (
            "SyncGroup",
            {
                "GroupId": group,
                "MemberId": "m",
                "GenerationId": 1,
                "ProtocolType": "consumer",
                "ProtocolName": "range",
            },
            None,
        )
        yield "Heartbeat", {"GroupId": group, "MemberId": "m", "GenerationId": 1}, None
        yield "LeaveGroup", {"GroupId": group, "Members": [{"MemberId": "m"}]}, range(3, 6)
        yield (
            "OffsetDelete",
            {
                "GroupId": group,
                "Topics": [
                    {"Name": name, "Partitions": [{"PartitionIndex": 0}]} for name in topics
                ],
            },
            None,
        )
        for names in (["a-one"], ["a-one", "b-two"]):
            yield (
                "ConsumerGroupHeartbeat",
                {
                    "GroupId": group,
                    "MemberId": "m",
                    "MemberEpoch": 7,
                    "RebalanceTimeoutMs": -1,
                    "SubscribedTopicNames": names,
                    "TopicPartitions": None,
                },
                None,
            )
            # An authorized client gets an error about the member epoch instead of an authorization
            # error.
            reads = {
                "SubtopologyId": "0",
                "SourceTopics": names[:1],
                "SourceTopicRegex": [],
                "StateChangelogTopics": [],
                "RepartitionSinkTopics": names[1:],
                "RepartitionSourceTopics": [],
                "CopartitionGroups": [],
            }
            yield (
                "StreamsGroupHeartbeat",
                {
                    "GroupId": group,
                    "MemberId": "m",
                    "MemberEpoch": 7,
                    "EndpointInformationEpoch": 0,
                    "RebalanceTimeoutMs": -1,
                    "Topology": {"Epoch": 0, "Subtopologies": [reads]},
                },
                None,
            )
    yield "OffsetFetch", {"Groups": [{"GroupId": key, "Topics": None} for key in keys]}, [8, 9]
    yield (
        "OffsetFetch",
        lambda ids: {
            "Groups": [
                {
                    "GroupId": key,
                    "Topics": [
                        {"TopicId": ids.get(name, OTHER_ID), "PartitionIndexes": [0]}
                        for name in topics[:3]
                    ],
                }
                for key in keys
            ]
        },
        [10],
    )
    yield "DescribeGroups", {"Groups": keys, "IncludeAuthorizedOperations": True}, range(3, 7)
    yield (
        "ConsumerGroupDescribe",
        {"GroupIds": ["a-live", "b-live", *keys], "IncludeAuthorizedOperations": True},
        None,
    )
    yield "StreamsGroupDescribe", {"GroupIds": keys, "IncludeAuthorizedOperations": True}, None
    yield "ListGroups", {}, None
    yield "DeleteGroups", {"GroupsNames": ["a-live", "b-live", "a-group"]}, None


def _shares(topics, groups):
    """Requests of members, administrators and other brokers for share groups. None of the groups
    exists, so nothing changes.
    """
    yield "FindCoordinator", {"KeyType": 2, "CoordinatorKeys": [SHARE_KEY]}, [6]
    for group in groups:
        for names in (["a-one"], ["a-one", "b-two"]):
            yield (
                "ShareGroupHeartbeat",
                {
                    "GroupId": group,
                    "MemberId": "m",
                    "MemberEpoch": 7,
                    "SubscribedTopicNames": names,
                },
                None,
            )
        offsets = [
            {"TopicName": name, "Partitions": [{"PartitionIndex": 0, "StartOffset": 0}]}
            for name in topics
        ]
        yield "AlterShareGroupOffsets", {"GroupId": group, "Topics": offsets}, None
        yield (
            "DeleteShareGroupOffsets",
            {"GroupId": group, "Topics": [{"TopicName": name} for name in topics]},
            None,
        )
        # An authorized client gets an error about the missing share session instead of an
        # authorization error.
        ends = {
            "GroupId": group,
            "MemberId": "AAAAAAAAAAAAAAAAAAAAEQ",
            "ShareSessionEpoch": -1,
            "Topics": [],
        }
        yield (
            "ShareFetch",
            {
                **ends,
                "MaxWaitMs": 0,
                "MinBytes": 0,
                "MaxBytes": 1000,
                "MaxRecords": 10,
                "BatchSize": 10,
                "ForgottenTopicsData": [],
            },
            None,
        )
        yield "ShareAcknowledge", ends, None
    yield "ShareGroupDescribe", {"GroupIds": [*groups], "IncludeAuthorizedOperations": True}, None
    for asked in (None, [{"TopicName": name, "Partitions": [0]} for name in topics]):
        yield (
            "DescribeShareGroupOffsets",
            {"Groups": [{"GroupId": group, "Topics": asked} for group in groups]},
            None,
        )
    states = {
        "InitializeShareGroupState": {"StateEpoch": 0, "StartOffset": 0},
        "WriteShareGroupState": {
            "StateEpoch": 0,
            "LeaderEpoch": 0,
            "StartOffset": 0,
            "StateBatches": [],
        },
        "ReadShareGroupState": {"LeaderEpoch": -1},
        "ReadShareGroupStateSummary": {"LeaderEpoch": 0},
        "DeleteShareGroupState": {},
    }
    for api, told in states.items():
        yield (
            api,
            lambda ids, told=told: {
                "GroupId": "g",
                "Topics": [{"TopicId": ids["a-one"], "Partitions": [{"Partition": 0, **told}]}],
            },
            None,
        )


def _transactions(topics, ids):
    yield "InitProducerId", {"TransactionalId": None, "TransactionTimeoutMs": 10_000}, range(6)
    producer = {"ProducerId": 1, "ProducerEpoch": 0}
    for id in ids:
        yield "InitProducerId", {"TransactionalId": id, "TransactionTimeoutMs": 10_000}, range(6)
        for names in (["a-one"], [*topics, "__consumer_offsets"]):
            yield (
                "AddPartitionsToTxn",
                {
                    "V3AndBelowTransactionalId": id,
                    "V3AndBelowProducerId": 1,
                    "V3AndBelowProducerEpoch": 0,
                    "V3AndBelowTopics": [{"Name": name, "Partitions": [0]} for name in names],
                },
                range(4),
            )
        yield (
            "AddPartitionsToTxn",
            {
                "Transactions": [
                    {
                        "TransactionalId": id,
                        **producer,
                        "VerifyOnly": True,
                        "Topics": [{"Name": "a-one", "Partitions": [0]}],
                    }
                ]
            },
            [4, 5],
        )
        for group in ("a-group", "b-group"):
            yield "AddOffsetsToTxn", {"TransactionalId": id, **producer, "GroupId": group}, None
            commit = [
                {
                    "Name": name,
                    "Partitions": [
                        {"PartitionIndex": 0, "CommittedOffset": 5, "CommittedMetadata": ""}
                    ],
                }
                for name in topics
            ]
            yield (
                "TxnOffsetCommit",
                {"TransactionalId": id, "GroupId": group, **producer, "Topics": commit},
                [3, 4],
            )
        yield "EndTxn", {"TransactionalId": id, **producer, "Committed": True}, None
    yield "DescribeTransactions", {"TransactionalIds": [*ids]}, None
    yield "ListTransactions", {}, None
    marker = {
        "ProducerId": 9,
        "ProducerEpoch": 0,
        "TransactionResult": True,
        "CoordinatorEpoch": 0,
        "Topics": [{"Name": "a-missing", "PartitionIndexes": [0]}],
    }
    yield "WriteTxnMarkers", {"Markers": [marker]}, None


def _filter(**more):
    return {
        "ResourceTypeFilter": 1,
        "ResourceNameFilter": None,
        "PatternTypeFilter": 1,
        "PrincipalFilter": None,
        "HostFilter": None,
        "Operation": 1,
        "PermissionType": 1,
        **more,
    }


class Cluster:
    """Both brokers, with connections of the administrator."""

    def __init__(self, brokers):
        self.admin = Pair([broker.bootstrap for broker in brokers], source=ADMIN)
        self.logs = [Denials(broker) for broker in brokers]
        self.logged = 0

    def each(self, api, version, message):
        return [
            self.admin.settled(
                side, api, version, message(self.admin.ids[side]) if callable(message) else message
            )
            for side in (0, 1)
        ]

    def set_acls(self, acls):
        """Replaces the ACLs of both brokers and waits until they apply. With Apache Kafka,
        CreateAcls returns earlier.
        """
        old = [
            _filter(HostFilter=host)
            for host in (CLIENT, ELSEWHERE, OWN_RANGE, OTHER_RANGE, IPV6_RANGE)
        ]
        self.each("DeleteAcls", 3, {"Filters": old})
        made = self.each("CreateAcls", 3, {"Creations": acls})
        expect(
            all(result["ErrorCode"] == 0 for answer in made for result in answer["Results"]), made
        )
        for side in (0, 1):
            for _ in range(500):
                found = [
                    self.admin.settled(side, "DescribeAcls", 3, one)["Resources"] for one in old
                ]
                if sum(
                    len(resource["Acls"]) for resources in found for resource in resources
                ) == len(acls):
                    break
                time.sleep(0.01)
            else:
                raise AssertionError(f"the ACLs do not arrive: {found}")

    def unlogged_denials(self, timeout_s):
        """Returns the denials for the tested client that only Apache Kafka has logged since the
        last call.
        """
        # For an unknown topic id in a request for offsets, Apache Kafka checks a topic without a
        # name.
        expected = {
            denial for denial in self.logs[0].new() if CLIENT in denial and "" not in denial
        }
        self.logged += len(expected)
        return self.logs[1].missing(expected, timeout_s)

    def ensure_topics(self, *names):
        topics = [{"Name": name, "NumPartitions": 1, "ReplicationFactor": 1} for name in names]
        for side, answer in enumerate(
            self.each("CreateTopics", 7, {"Topics": topics, "timeoutMs": 10_000})
        ):
            for topic in answer["Topics"]:
                expect(topic["ErrorCode"] in (0, 36), topic)
                if topic["ErrorCode"] == 0:
                    self.admin.ids[side][topic["Name"]] = topic["TopicId"]
        # A topic is available when its leader answers requests.
        self.each(
            "ListOffsets",
            7,
            {
                "ReplicaId": -1,
                "Topics": [
                    {"Name": name, "Partitions": [{"PartitionIndex": 0, "Timestamp": -1}]}
                    for name in names
                ],
            },
        )

    def join(self, group, topic):
        """Adds a member that remains in the group."""
        self.each(
            "ConsumerGroupHeartbeat",
            1,
            {
                "GroupId": group,
                "MemberId": "live",
                "MemberEpoch": 0,
                "RebalanceTimeoutMs": 30_000,
                "SubscribedTopicNames": [topic],
                "TopicPartitions": [],
            },
        )


def _brokers(ctx):
    """Starts both brokers with ACLs that permit only the administrator. The ACLs are created while
    everything is still permitted.
    """
    brokers = [
        ctx.new_broker(OPTIONS, kind="kafka", name="kafka"),
        ctx.new_broker(OPTIONS, name="tested"),
    ]
    all_rights = [
        _acl(resource, name, ALL, host=ADMIN)
        for resource, name in (
            (TOPIC, "*"),
            (GROUP, "*"),
            (TRANSACTION, "*"),
            (CLUSTER, "kafka-cluster"),
        )
    ]
    Cluster(brokers).each("CreateAcls", 3, {"Creations": all_rights})
    for broker in brokers:
        broker.restart({"super.users": None})
    return brokers


def _compare(cluster, client, sets, asked):
    client.ids = cluster.admin.ids
    unlogged = []
    for name, acls in sets:
        cluster.set_acls(acls)
        cluster.ensure_topics("a-doomed", "b-doomed", "b-two")
        for api, message, versions in asked:
            first, last = client.schemas.versions(api)
            versions = [*(versions or range(first, last + 1))]
            client.ask(api, message, versions if name == "none" else versions[-1:], f"with {name}")
        unlogged += [
            f"with {name}: {denial}" for denial in cluster.unlogged_denials(0 if unlogged else 30)
        ]
    expect(cluster.logged, "Apache Kafka has logged no denial")
    expect(not unlogged, "only Apache Kafka logs these denials:\n" + "\n".join(unlogged[:40]))
    # Ottla may send a message with an error for which Apache Kafka sends none.
    client.differences = [
        found
        for found in client.differences
        if ".ErrorMessage is " not in found or not found.endswith(", with Apache Kafka None")
    ]
    # AlterShareGroupOffsets starts a new group epoch in Apache Kafka only after 4.4.0
    # (KAFKA-20910).
    client.differences = [
        found
        for found in client.differences
        if not (found.startswith("ShareGroupDescribe") and ".GroupEpoch is " in found)
    ]
    client.expect_no_differences()


def _refusal(message):
    """Returns the message of an authorization failure. For other errors, returns only whether there
    is a message.
    """
    # Apache Kafka prints its request object here.
    if message.startswith("Request Request("):
        return "Cluster authorization failed."
    return message if "uthorization failed" in message else "words"


def _expressions(cluster, client):
    """A regular expression matches only topics that the member may describe."""
    cluster.set_acls(
        [
            _acl(GROUP, "a-regex", READ),
            _acl(TOPIC, "a-o", DESCRIBE, pattern=PREFIXED),
            _acl(TOPIC, "b-log", READ),
        ]
    )
    beat = {"GroupId": "a-regex", "MemberId": "m", "TopicPartitions": []}
    joins = {
        "MemberEpoch": 0,
        "RebalanceTimeoutMs": 30_000,
        "SubscribedTopicNames": [],
        "SubscribedTopicRegex": "[ab]-.*",
    }
    for side in (0, 1):
        answer = client.settled(side, "ConsumerGroupHeartbeat", 1, {**beat, **joins})
        # Apache Kafka resolves the regular expression only after its response.
        for _ in range(200):
            if answer["Assignment"] and answer["Assignment"]["TopicPartitions"]:
                break
            time.sleep(0.05)
            answer = client.settled(
                side,
                "ConsumerGroupHeartbeat",
                1,
                {**beat, "MemberEpoch": answer["MemberEpoch"], "RebalanceTimeoutMs": -1},
            )
        found = {topic["TopicId"] for topic in answer["Assignment"]["TopicPartitions"]}
        expect_eq(
            {name for name, id in client.ids[side].items() if id in found},
            {"a-one", "b-log"},
            "topics of the expression",
        )


def _hosts(admin):
    """The same hosts are accepted, and stored as written. Filters compare them as text."""
    hosts = (
        "",
        "any text",
        "10.1.0.0/16",
        "10.1.2.3/16",
        "0.0.0.0/0",
        "010.001.0.0/08",
        "0010.1.0.0/8",
        "10.1.0.0/33",
        "10.1.0.0/016",
        "10.1.0.0/+8",
        "10.1.0.0/",
        "10.1/16",
        "10.1.0.256/8",
        "10.0.0.0/8,11.0.0.0/8",
        " 10.0.0.0/8",
        "*/8",
        "/",
        "2001:db8::/32",
        "2001:0DB8:0::/032",
        "[::1]/128",
        "fe80::1%1/64",
        "::1/+8",
        "::1/129",
        "::1/-1",
        "::1/",
        "::1/8/8",
        "1::2::3/8",
        "::10.0.0.1/120",
        "::ffff:10.0.0.1/120",
    )
    for host in hosts:
        admin.ask(
            "CreateAcls", {"Creations": [_acl(TOPIC, "hosts", READ, host=host)]}, [3], repr(host)
        )
    for host in ("10.1.0.1", "10.1.0.0/16", None):
        admin.ask(
            "DeleteAcls",
            {"Filters": [_filter(ResourceNameFilter="hosts", HostFilter=host)]},
            [3],
            repr(host),
        )
    admin.expect_no_differences()


@pytest.mark.ci
def test_acls(ctx):
    """ACLs permit and deny the same requests as with Apache Kafka, and the log has the denials of
    its authorizer log.
    """
    brokers = _brokers(ctx)
    cluster = Cluster(brokers)
    _hosts(cluster.admin)
    cluster.ensure_topics("a-one", "b-two", "a-log", "b-log", "a-doomed", "b-doomed")
    for kind, key in ((0, "g"), (1, "t")):
        cluster.each("FindCoordinator", 6, {"KeyType": kind, "CoordinatorKeys": [key]})
    cluster.each("FindCoordinator", 6, {"KeyType": 2, "CoordinatorKeys": [SHARE_KEY]})
    cluster.join("a-live", "a-one")
    cluster.join("b-live", "b-two")
    client = Pair([broker.bootstrap for broker in brokers], source=CLIENT, text=_refusal)
    _compare(cluster, client, _sets(), [*_asked(), *_invalid_broker_configs()])
    _expressions(cluster, client)
    controllers = Pair([broker.controller for broker in brokers], source=CLIENT, text=_refusal)
    described = (
        "DescribeCluster",
        {"EndpointType": 2, "IncludeClusterAuthorizedOperations": True},
        [1, 2],
    )
    asked = [described, *(one for one in _asked() if one[0] in CONTROLLERS)]
    _compare(
        cluster,
        controllers,
        (
            one
            for one in _sets()
            if one[0].endswith(("none", "names", f"on {CLUSTER}", f"on {TOPIC}"))
        ),
        asked,
    )
