"""The values from which generator.py chooses the fields of a request.

Each key of a table is a list of regular expressions, separated by spaces. They match the end of a
field's path, such as `Fetch.Topics.Partitions.FetchOffset`, optionally followed by `:` and the type
of the field. The first entry of `FIELDS` that matches applies. Without an entry, a bool is random,
a list has one or two structs, and other fields have their default.

Values contain the symbols that session.py replaces: `$a` is a name with the prefix of the sequence,
`<id $a>` is the id of that topic, and `0x0102` stands for bytes.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from compat.comparisons.differential.cluster import CLUSTER_ID
from compat.comparisons.differential.codes import (
    Acknowledge,
    AclResource,
    ConfigOperation,
    ConfigResource,
    Operation,
    Pattern,
    Permission,
    Timestamp,
)
from compat.comparisons.differential.session import new_prefix


class Values(NamedTuple):
    """The candidates for a field, as lists or as functions of the Generator (`state`) that return
    a list.

    A value that is listed several times is more likely. For a struct or a list of structs, an
    integer among the usual values is the number of structs to generate.
    """

    usual: Sequence | Callable
    # Invalid values and edge cases that real clients send, because an application has chosen them
    # or their state is outdated.
    unusual: Sequence | Callable = ()
    # Values that no client library sends, such as an undefined code.
    malformed: Sequence = ()


TOPICS = ["$a", "$b", "$c"]
BAD_TOPICS = ["$missing", "", "$no spaces", "."]
GROUPS = ["$g", "$h"]
TRANSACTIONS = ["$x", "$y"]
RESOURCE_NAMES = {
    ConfigResource.TOPIC: TOPICS,
    ConfigResource.BROKER: ["", "1"],
    ConfigResource.CLIENT_METRICS: ["$metrics"],
    ConfigResource.GROUP: GROUPS,
}
FEATURES = [
    f"{name}.version" for name in ["metadata", "kraft", "group", "transaction", "share", "streams"]
]

NIL_ID = "0x" + "00" * 16
UNKNOWN_ID = "0x" + "07" * 16
# The base of the timestamps of generated records.
TIME_MS = 1_000_000_000_000
HOUR_MS = 3_600_000

# A subscription and an assignment of the consumer protocol in hexadecimal, each with the topic $a.
VERSION_0 = "0000"
ONE_ELEMENT = "00000001"
TOPIC_A = f"{len(new_prefix()) + 1:04x}$61"  # the length, the prefix, and the letter "a"
PARTITION_0 = "00000000"
NO_USER_DATA = "ffffffff"
SUBSCRIPTION = f"0x{VERSION_0}{ONE_ELEMENT}{TOPIC_A}{NO_USER_DATA}"
ASSIGNMENT = f"0x{VERSION_0}{ONE_ELEMENT}{TOPIC_A}{ONE_ELEMENT}{PARTITION_0}{NO_USER_DATA}"


def near(epoch):
    """Returns wrong values for an epoch: its neighbours, and the special values 0 and -1."""
    return [epoch + 1, epoch - 1, 0, -1]


def on_join(*values):
    """Values of a field that members send when they join, and later only after a change."""

    def candidates(state):
        is_joining = state.member.epoch == 0
        return values if is_joining or state.random.random() < 0.15 else [None]

    return candidates


ADMIN = {
    "UpdateFeatures.ValidateOnly": Values([True]),
    "[vV]alidateOnly": Values([False] * 4 + [True]),
    "NumPartitions": Values([1, 2, 3, -1], unusual=[0, -2]),
    "CreateTopics.Topics.ReplicationFactor": Values([1, 1, -1], unusual=[0, -2, 2, 4]),
    "CreateTopics.Topics.Assignments": Values(
        [0], malformed=[[{"PartitionIndex": 0, "BrokerIds": [1]}]]
    ),
    "CreateTopics.Topics.Configs": Values([0, 0, 1, 2]),
    "CreatePartitions.Topics.Assignments": Values([None, 1]),
    "Count": Values([3, 3, 4], unusual=[0, -1, 2]),
    "BrokerIds Replicas": Values(lambda state: [state.replicas()], unusual=[[9], [-1]]),
    # 0 is a preferred election, and 1 an unclean one.
    "ElectionType": Values([0, 1], malformed=[2]),
    "ResponsePartitionLimit": Values([1, 2, 2000], unusual=[0, -1]),
    "Cursor": Values([None, None, 1]),
    "Dirs": Values([1]),
    "Path": Values(["<dir 1>"], unusual=["/missing", "", "relative"]),
    r"\w+Configs.Resources.ResourceType": Values(
        lambda state: [state.next_resource()], unusual=[ConfigResource.UNKNOWN], malformed=[1, 64]
    ),
    r"\w+Configs.Resources.ResourceName": Values(
        lambda state: RESOURCE_NAMES[state.resource], unusual=["", "$missing", "$no spaces"]
    ),
    "ConfigurationKeys": Values(
        lambda state: [[state.next_setting(), state.next_setting()]], unusual=[["unknown"]]
    ),
    "Configs.Name": Values(lambda state: [state.next_setting()], unusual=["unknown", ""]),
    "Configs.Value": Values(
        lambda state: state.setting_values, unusual=["", "x", "-2", "1.5", " TRUE ", "9" * 20]
    ),
    "ConfigOperation": Values(
        [ConfigOperation.SET, ConfigOperation.SET, ConfigOperation.SET, ConfigOperation.DELETE],
        unusual=[ConfigOperation.APPEND, ConfigOperation.SUBTRACT],
        malformed=[4],
    ),
    "IncludeDocumentation": Values([False], unusual=[True]),
    "ResourceTypes": Values(
        [
            [],
            [ConfigResource.TOPIC],
            [ConfigResource.BROKER, ConfigResource.BROKER_LOGGER],
            [ConfigResource.CLIENT_METRICS, ConfigResource.GROUP],
        ],
        unusual=[[ConfigResource.UNKNOWN]],
        malformed=[[64]],
    ),
    "Feature": Values(lambda state: ["unknown"] if state.version == 0 else FEATURES, unusual=[""]),
    "MaxVersionLevel": Values([0, 1, 2, 27], unusual=[-1, 99]),
    # 1 is an upgrade, 2 a safe downgrade, and 3 an unsafe one.
    "UpgradeType": Values([1, 2, 3], malformed=[0, 4]),
    # 1 stands for brokers, and 2 for controllers.
    "EndpointType": Values([1], unusual=[2], malformed=[0, 3]),
    "BrokerId ControllerId RemoveRaftVoter.VoterId": Values([9], unusual=[-1]),
    "VoterId": Values([1], unusual=[-1]),
    "VoterDirectoryId": Values([UNKNOWN_ID], unusual=[NIL_ID]),
    # An empty name ends the controller process of Apache Kafka 4.4.0.
    "Listeners.Name": Values(["CONTROLLER"], unusual=["OTHER"]),
    "Listeners.Host UserEndpoint.Host": Values(["localhost"], unusual=[""]),
    "Port": Values([1, 2], unusual=[0]),
    "ClusterId": Values([None, CLUSTER_ID], unusual=["other"]),
    "NodeId": Values([-1, 1], malformed=[9]),
    r"ClientSoftware\w+": Values(["compat"], malformed=["", "no spaces"]),
    "DescribeQuorum.Topics DescribeQuorum.Topics.Partitions": Values([1]),
    "DescribeQuorum.Topics.TopicName": Values(["__cluster_metadata"], malformed=["$a"]),
    "ClientInstanceId": Values(
        lambda state: state.last_seen("ClientInstanceId", NIL_ID), unusual=[NIL_ID]
    ),
    "SubscriptionId": Values(lambda state: state.last_seen("SubscriptionId", 0), unusual=[0]),
    "CompressionType": Values([0], unusual=[1], malformed=[9]),
    "Metrics AuthBytes": Values(["0x"], malformed=["0x0102"]),
}

SECURITY = {
    "ResourceType": Values(
        [AclResource.TOPIC, AclResource.TOPIC, AclResource.GROUP, AclResource.TRANSACTIONAL_ID],
        unusual=[AclResource.CLUSTER, AclResource.DELEGATION_TOKEN, AclResource.USER],
        malformed=[AclResource.UNKNOWN, AclResource.ANY, 9],
    ),
    "ResourceTypeFilter": Values(
        [AclResource.ANY, AclResource.ANY, AclResource.TOPIC, AclResource.GROUP],
        unusual=[AclResource.UNKNOWN],
        malformed=[9],
    ),
    "ResourceName": Values(["$a", "$g", "$x", "$", "*"], unusual=["", "kafka-cluster"]),
    "ResourceNameFilter": Values([None, None, "$a", "*"], unusual=[""]),
    "ResourcePatternType": Values(
        [Pattern.LITERAL, Pattern.PREFIXED],
        malformed=[Pattern.UNKNOWN, Pattern.ANY, Pattern.MATCH, 9],
    ),
    "PatternTypeFilter": Values(
        [Pattern.ANY, Pattern.MATCH, Pattern.LITERAL, Pattern.PREFIXED],
        unusual=[Pattern.UNKNOWN],
        malformed=[9],
    ),
    "Principal": Values(["User:alice", "User:*"], unusual=["", "alice", "Group:a", "User:"]),
    "PrincipalFilter": Values([None, "User:alice"], unusual=["", "alice"]),
    "Host": Values(["*", "127.0.0.1"], unusual=["", "host", "127.0.0.0/8", "127.0.0.0/99"]),
    "HostFilter": Values([None, "*"], unusual=[""]),
    "Creations.Operation": Values(
        list(range(Operation.ALL, Operation.IDEMPOTENT_WRITE + 1)),
        unusual=[Operation.CREATE_TOKENS, Operation.DESCRIBE_TOKENS, Operation.TWO_PHASE_COMMIT],
        malformed=[Operation.UNKNOWN, Operation.ANY, 99],
    ),
    "Creations.PermissionType": Values(
        [Permission.DENY, Permission.ALLOW, Permission.ALLOW],
        malformed=[Permission.UNKNOWN, Permission.ANY, 9],
    ),
    # In filters, 1 matches any operation or permission.
    "Operation PermissionType": Values([1, 1, 2, 3], unusual=[0], malformed=[99]),
    "EntityType": Values(["user", "client-id"], unusual=["ip", "", "other"]),
    "EntityName Match": Values(["$u", "$v", None], unusual=["", "192.0.2.1"]),
    # 0 matches the given name, 1 the default entity, and 2 any name.
    "MatchType": Values([0, 1, 2], malformed=[3]),
    "Ops.Key": Values(
        [
            "producer_byte_rate",
            "consumer_byte_rate",
            "request_percentage",
            "controller_mutation_rate",
        ],
        unusual=["connection_creation_rate", "other"],
    ),
    "Ops.Value": Values([1e9, 2e9], unusual=[0.0, -1.0, 1e9 + 0.5, 1e30]),
    "(Users|Deletions|Upsertions).Name": Values(["$u", "$v", "$w"], unusual=[""]),
    "Deletions Renewers": Values([0, 1]),
    "SaslHandshake.Mechanism": Values(["PLAIN"], unusual=["", "OTHER"]),
    # 1 is SCRAM-SHA-256, and 2 is SCRAM-SHA-512.
    "Mechanism": Values([1, 2], unusual=[0], malformed=[3]),
    "Iterations": Values([4096, 16384], unusual=[4095, 16385, -1]),
    "Salt SaltedPassword": Values(["0x0102"], malformed=["0x"]),
    r"\w*PrincipalType": Values(["User"], unusual=["Group", ""]),
    r"\w*PrincipalName": Values(["alice", "alice", "bob"], unusual=[""]),
    r"MaxLifetimeMs \w+PeriodMs": Values(
        [-1, HOUR_MS, 48 * HOUR_MS], unusual=[-2, 1000 * HOUR_MS, (1 << 63) - 1]
    ),
    "Hmac": Values(lambda state: state.last_seen("Hmac", "0x07"), unusual=["0x"]),
}

SHARE_GROUPS = {
    "ShareSessionEpoch": Values(
        lambda state: [state.member.session_epoch],
        unusual=lambda state: near(state.member.session_epoch),
    ),
    "AcknowledgementBatches": Values(
        lambda state: [0, 1] if state.member.session_epoch else [0],
        malformed=[[{"FirstOffset": 0, "LastOffset": 0, "AcknowledgeTypes": [1]}]],
    ),
    "FirstOffset": Values([0, 0, 1], malformed=[-1, 100]),
    "LastOffset": Values([1, 1, 2], malformed=[-1, 0, 100]),
    "AcknowledgeTypes": Values(
        [
            [Acknowledge.ACCEPT],
            [Acknowledge.RELEASE],
            [Acknowledge.RELEASE],
            [Acknowledge.REJECT],
            [Acknowledge.ACCEPT, Acknowledge.RELEASE],
        ],
        unusual=[[Acknowledge.GAP], [Acknowledge.RENEW]],
        malformed=[[5], [-1]],
    ),
    # With several partitions, Apache Kafka returns the records of those that it has loaded first.
    "ShareFetch.Topics ShareFetch.Topics.Partitions ShareFetch.MinBytes": Values([1]),
    "ShareFetch.Topics.TopicId": Values(["<id $a>"], unusual=[UNKNOWN_ID], malformed=[NIL_ID]),
    "ShareFetch.Topics.Partitions.PartitionIndex": Values([0], malformed=[-1, 9]),
    "MaxRecords BatchSize": Values([1, 2, 500], malformed=[0]),
    # 0 acquires whole batches, and 1 observes the limit of records.
    "ShareAcquireMode": Values([0, 1], malformed=[2]),
    "IsRenewAck ShutdownApplication Terminating": Values([False], unusual=[True]),
    "StateEpoch StartOffset DeliveryCompleteCount DeliveryCount": Values(
        [0, 1, 2], unusual=[-1, 100], malformed=[-2]
    ),
    # 0 is available, 1 acquired, 2 acknowledged, and 4 archived.
    "DeliveryState": Values([0, 2, 4], malformed=[1, 9]),
}

STREAMS_GROUPS = {
    "Topology": Values(lambda state: [None if state.member.epoch else 1]),
    "Topology.Epoch TopologyEpoch EndpointInformationEpoch": Values(
        [0], unusual=[1], malformed=[-1]
    ),
    "Subtopologies": Values([1]),
    "SubtopologyId": Values(["0"], unusual=["1"], malformed=[""]),
    "Subtopologies.SourceTopics": Values(
        [["$a"]], unusual=[["$a", "$b"], ["$missing"], ["__consumer_offsets"], ["$no spaces"]]
    ),
    "Subtopologies.SourceTopicRegex RepartitionSinkTopics": Values([[]], unusual=[["$b"]]),
    "StateChangelogTopics": Values(
        lambda state: [state.changelogs],
        unusual=[[{"Name": "$no spaces"}]],
        malformed=[[{"Name": "$c", "Partitions": 1}]],
    ),
    "RepartitionSourceTopics": Values(
        [0], unusual=[[{"Name": "$b"}], [{"Name": "$b", "Partitions": 5}]]
    ),
    "CopartitionGroups": Values(
        [0], unusual=[[{"SourceTopics": [0]}]], malformed=[[{"SourceTopics": [5]}]]
    ),
    "ActiveTasks": Values(
        lambda state: [state.member.owned],
        malformed=[
            [{"SubtopologyId": "0", "Partitions": [9]}],
            [{"SubtopologyId": "9", "Partitions": [0]}],
        ],
    ),
    "StandbyTasks WarmupTasks": Values([0], unusual=[[{"SubtopologyId": "0", "Partitions": [0]}]]),
    "ProcessId ClientTags.Key ClientTags.Value": Values(
        lambda state: [state.member.name], malformed=[""]
    ),
    "UserEndpoint ClientTags TaskOffsets TaskEndOffsets": Values(on_join(None, 1)),
    "Nodes GlobalStores": Values([0]),
}

GROUP_MEMBERS = {
    "GroupId Key": Values(lambda state: [state.group], unusual=["", "$missing", *GROUPS]),
    "DescribeGroups.Groups GroupIds GroupsNames CoordinatorKeys": Values(
        [["$g"], GROUPS], unusual=[[""], ["$missing", "$g"]]
    ),
    "Groups Members Transactions Markers": Values([1]),
    # 0 is a group, 1 a transaction, and 2 a share partition.
    "KeyType": Values([0, 1], malformed=[2, 3]),
    "OffsetFetch.Groups.MemberId": Values(
        lambda state: [None, state.member.id], unusual=["unknown"]
    ),
    "Assignments.MemberId": Values(
        lambda state: [member.id for member in state.members[state.group]], unusual=["unknown"]
    ),
    r"\w+GroupHeartbeat.MemberId Share\w+.MemberId": Values(
        lambda state: [state.member.id or state.member.name], unusual=["unknown"], malformed=[""]
    ),
    "MemberId": Values(lambda state: [state.member.id], unusual=["", "unknown"]),
    # A member leaves with the epoch -1, or with -2 if it is static and will return.
    r"\w+Heartbeat.MemberEpoch": Values(
        lambda state: [state.member.epoch] * 12 + [-1],
        unusual=lambda state: [*near(state.member.epoch), -2],
        malformed=[-3],
    ),
    r"GenerationId\w* MemberEpoch": Values(
        lambda state: [state.member.epoch or -1], unusual=lambda state: near(state.member.epoch)
    ),
    "GroupInstanceId InstanceId": Values(
        lambda state: [state.member.instance], unusual=["static", "other"], malformed=[""]
    ),
    "SessionTimeoutMs": Values([600_000], unusual=[0, 1000, 2 * HOUR_MS]),
    "JoinGroup.RebalanceTimeoutMs": Values([600_000]),
    "RebalanceTimeoutMs": Values([600_000], malformed=[-1]),
    "ProtocolType": Values(["consumer"], unusual=["connect"], malformed=[""]),
    "Protocols": Values([1]),
    "Protocols.Name ProtocolName": Values(["range"], unusual=["other"], malformed=[""]),
    "Protocols.Metadata": Values([SUBSCRIPTION], malformed=["0x", "0x000000000000ffffffff"]),
    "Assignment": Values([ASSIGNMENT], unusual=["0x"], malformed=["0x01"]),
    "SubscribedTopicNames": Values(
        on_join(["$a"], ["$a"], ["$a", "$b"], ["$c"]), unusual=[[], [""], ["$missing"]]
    ),
    "SubscribedTopicRegex": Values([None], unusual=["$.*", "", "("]),
    "ServerAssignor": Values(on_join(None, "range", "range"), unusual=["uniform", "other", ""]),
    "ConsumerGroupHeartbeat.TopicPartitions": Values(
        lambda state: [state.member.owned],
        malformed=[[{"TopicId": "<id $a>", "Partitions": [0, 9]}]],
    ),
    "Fetch.RackId": Values([""], unusual=["a"]),
    "RackId Reason": Values([None], unusual=["a", ""]),
    "StatesFilter StateFilters": Values(
        [[], [], ["Empty"], ["Stable", "Ongoing"]],
        unusual=[["empty"], [" Empty"], ["other"], ["Dead"]],
    ),
    "TypesFilter": Values([[], [], ["classic"], ["Consumer", "share"]], unusual=[["other"], [""]]),
    "CommittedMetadata": Values(["", "text"], unusual=["m" * 4097]),
    "RetentionTimeMs": Values([-1, HOUR_MS]),
}

PRODUCERS = {
    "InitProducerId.TransactionalId": Values(lambda state: [state.producer.name], malformed=[""]),
    "Produce.TransactionalId": Values(
        lambda state: [state.producer.name if state.producer.id != -1 else None],
        malformed=["", "$missing"],
    ),
    r"\w*TransactionalId": Values(
        lambda state: [state.producer.name or "$x"], unusual=["$missing"], malformed=[""]
    ),
    "TransactionalIds": Values([["$x"], TRANSACTIONS], unusual=[[""]]),
    r"\w*ProducerId": Values(lambda state: [state.producer.id], unusual=[-1, 999_999]),
    r"\w*ProducerEpoch": Values(
        lambda state: [state.producer.epoch], unusual=lambda state: near(state.producer.epoch)
    ),
    "TransactionTimeoutMs": Values([600_000, 900_000], unusual=[0, -1, HOUR_MS]),
    "CoordinatorEpoch": Values([0], unusual=[-1]),
    "TransactionVersion": Values([0, 1, 2], malformed=[-1, 3]),
    "ProducerIdFilters": Values(lambda state: [[], [state.producer.id]]),
    "DurationFilter": Values([-1], unusual=[HOUR_MS, -2]),
    "TransactionalIdPattern": Values([None, "$x", ".*"], unusual=["", "(", "x"]),
    "Acks": Values([-1, -1, 1], unusual=[0, 2], malformed=[-2]),
    "Records": Values(lambda state: [[state.batch()]], malformed=[None, []]),
}

PARTITIONS = {
    "[tT]imeoutMs": Values([3000]),
    "ReplicaId": Values([-1], malformed=[-2, 9]),
    "ShareFetch.MaxWaitMs": Values([80]),
    "MaxWaitMs": Values([0], unusual=[1], malformed=[-1]),
    "MinBytes": Values([0, 1], malformed=[-1]),
    r"\w*MaxBytes": Values([1 << 20], unusual=[0, 1, 150], malformed=[-1]),
    "IsolationLevel": Values([0, 1], malformed=[2]),
    "SessionId": Values(lambda state: [state.fetch_session.id], unusual=[0, 999_999]),
    "SessionEpoch": Values(
        lambda state: [state.fetch_session.epoch, -1],
        unusual=lambda state: near(state.fetch_session.epoch),
    ),
    "ForgottenTopicsData": Values([0, 0, 0, 0, 1]),
    "LastFetchedEpoch": Values([-1], malformed=[0, 1, -2]),
    r"\w*LeaderEpoch": Values([-1, 0, 0], unusual=[1], malformed=[-2]),
    "Offset FetchOffset CommittedOffset": Values([0, 0, 1, 2, 4], unusual=[-1, -2, 100]),
    "Timestamp": Values(
        [Timestamp.LATEST, Timestamp.EARLIEST, Timestamp.MAX, 0, TIME_MS + 1, TIME_MS + 11],
        unusual=[
            Timestamp.EARLIEST_LOCAL,
            Timestamp.LATEST_TIERED,
            Timestamp.EARLIEST_PENDING_UPLOAD,
            9 * TIME_MS,
        ],
        malformed=[-7],
    ),
    "DeleteTopics.Topics.TopicId Metadata.Topics.TopicId": Values(
        [NIL_ID], malformed=["<id $a>", UNKNOWN_ID]
    ),
    "Name Topic TopicName": Values(lambda state: [state.next_topic()], unusual=BAD_TOPICS),
    "TopicId": Values(
        lambda state: [f"<id {state.next_topic()}>"], unusual=["<old id $a>"], malformed=[NIL_ID]
    ),
    "TopicNames": Values(
        lambda state: [[state.next_topic()]], unusual=[[name] for name in BAD_TOPICS]
    ),
    "Index Partition PartitionIndex": Values(
        lambda state: [state.next_partition()], unusual=[-1, 2, 9]
    ),
    "Partitions:int32 PartitionIndexes": Values([[0], [0, 1], [0, 1]], unusual=[[-1], [0, 9]]),
}

FIELDS = ADMIN | SECURITY | SHARE_GROUPS | STREAMS_GROUPS | GROUP_MEMBERS | PRODUCERS | PARTITIONS
