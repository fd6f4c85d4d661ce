"""The values of request fields.

A key lists patterns for the end of a field's path, such as `Fetch.Topics.Partitions.FetchOffset`,
and the first match applies. The value is a pair: the usual values, and the unusual ones. Each is a
list, or a function of the Generator that returns one. For a struct or a list of structs, a value is
their number. Without an entry, a bool is random, a list has one or two structs, and other fields
have their default.
"""

from compat.comparisons.differential.cluster import CLUSTER_ID
from compat.comparisons.differential.session import new_prefix

TOPICS, GROUPS, TRANSACTIONS = ["$a", "$b", "$c"], ["$g", "$h"], ["$x", "$y"]
NIL, UNKNOWN_ID = "0x" + "00" * 16, "0x" + "07" * 16
TIME, HOUR = 1_000_000_000_000, 3_600_000
BAD_TOPICS = ["$missing", "", "$no spaces", "."]
# The start of a subscription or assignment of the consumer protocol with the topic $a.
TOPIC_A = f"0x000000000001{len(new_prefix()) + 1:04x}$61"
SUBSCRIPTION, ASSIGNMENT = TOPIC_A + "ffffffff", TOPIC_A + "0000000100000000ffffffff"


def near(number):
    return [number + 1, number - 1, 0, -1]


def on_join(*values):
    """Values of a field that members send when they join, and later only after a change."""
    return lambda g: values if g.member.epoch == 0 or g.random.random() < 0.15 else [None]


ADMIN = {
    "UpdateFeatures.ValidateOnly": ([True], []),
    "[vV]alidateOnly": ([False] * 4 + [True], []),
    "NumPartitions": ([1, 2, 3, -1], [0, -2]),
    "CreateTopics.Topics.ReplicationFactor": ([1, 1, -1], [0, -2, 2, 4]),
    "CreateTopics.Topics.Assignments": ([0], [[{"PartitionIndex": 0, "BrokerIds": [1]}]]),
    "CreateTopics.Topics.Configs": ([0, 0, 1, 2], []),
    "CreatePartitions.Topics.Assignments": ([None, 1], []),
    "Count": ([3, 3, 4], [0, -1, 2]),
    "BrokerIds Replicas": (lambda g: [g.replicas()], [[9], [-1]]),
    "ElectionType": ([0, 1], [2]),
    "ResponsePartitionLimit": ([1, 2, 2000], [0, -1]),
    "Cursor": ([None, None, 1], []),
    "Dirs": ([1], []),
    "Path": (["<dir 1>"], ["/missing", "", "relative"]),
    r"\w+Configs.Resources.ResourceType": (lambda g: [g.next_resource()], [0, 1, 64]),
    r"\w+Configs.Resources.ResourceName": (
        lambda g: {2: TOPICS, 4: ["", "1"], 16: ["$metrics"], 32: GROUPS}[g.resource],
        ["", "$missing", "$no spaces"],
    ),
    "ConfigurationKeys": (lambda g: [[g.next_setting(), g.next_setting()]], [["unknown"]]),
    "Configs.Name": (lambda g: [g.next_setting()], ["unknown", ""]),
    "Configs.Value": (lambda g: g.setting_values, ["", "x", "-2", "1.5", " TRUE ", "9" * 20]),
    "ConfigOperation": ([0, 0, 0, 1], [2, 3, 4]),
    "IncludeDocumentation": ([False], [True]),
    "ResourceTypes": ([[], [2], [4, 8], [16, 32]], [[0], [64]]),
    "Feature": (
        lambda g: (
            ["unknown"]
            if g.version == 0
            else [
                f"{name}.version"
                for name in ["metadata", "kraft", "group", "transaction", "share", "streams"]
            ]
        ),
        [""],
    ),
    "MaxVersionLevel": ([0, 1, 2, 27], [-1, 99]),
    "UpgradeType": ([1, 2, 3], [0, 4]),
    "EndpointType": ([1], [0, 2, 3]),
    "BrokerId ControllerId RemoveRaftVoter.VoterId": ([9], [-1]),
    "VoterId": ([1], [-1]),
    "VoterDirectoryId": ([UNKNOWN_ID], [NIL]),
    # An empty name ends the controller process of Apache Kafka 4.4.0.
    "Listeners.Name": (["CONTROLLER"], ["OTHER"]),
    "Listeners.Host UserEndpoint.Host": (["localhost"], [""]),
    "Port": ([1, 2], [0]),
    "ClusterId": ([None, CLUSTER_ID], ["other"]),
    "NodeId": ([-1, 1], [9]),
    r"ClientSoftware\w+": (["compat"], ["", "no spaces"]),
    "DescribeQuorum.Topics DescribeQuorum.Topics.Partitions": ([1], []),
    "DescribeQuorum.Topics.TopicName": (["__cluster_metadata"], ["$a"]),
    "ClientInstanceId": (lambda g: g.seen("ClientInstanceId", NIL), [NIL]),
    "SubscriptionId": (lambda g: g.seen("SubscriptionId", 0), [0]),
    "CompressionType": ([0], [1, 9]),
    "Metrics AuthBytes": (["0x"], ["0x0102"]),
}
SECURITY = {
    "ResourceType": ([2, 2, 3, 5], [0, 1, 4, 6, 7, 9]),
    "ResourceTypeFilter": ([1, 1, 2, 3], [0, 9]),
    "ResourceName": (["$a", "$g", "$x", "$", "*"], ["", "kafka-cluster"]),
    "ResourceNameFilter": ([None, None, "$a", "*"], [""]),
    "ResourcePatternType": ([3, 4], [0, 1, 2, 9]),
    "PatternTypeFilter": ([1, 2, 3, 4], [0, 9]),
    "Principal": (["User:alice", "User:*"], ["", "alice", "Group:a", "User:"]),
    "PrincipalFilter": ([None, "User:alice"], ["", "alice"]),
    "Host": (["*", "127.0.0.1"], ["", "host", "127.0.0.0/8", "127.0.0.0/99"]),
    "HostFilter": ([None, "*"], [""]),
    "Creations.Operation": (list(range(2, 13)), [0, 1, 13, 14, 15, 99]),
    "Creations.PermissionType": ([2, 3, 3], [0, 1, 9]),
    "Operation PermissionType": ([1, 1, 2, 3], [0, 99]),
    "EntityType": (["user", "client-id"], ["ip", "", "other"]),
    "EntityName Match": (["$u", "$v", None], ["", "192.0.2.1"]),
    "MatchType": ([0, 1, 2], [3]),
    "Ops.Key": (
        [
            "producer_byte_rate",
            "consumer_byte_rate",
            "request_percentage",
            "controller_mutation_rate",
        ],
        ["connection_creation_rate", "other"],
    ),
    "Ops.Value": ([1e9, 2e9], [0.0, -1.0, 1e9 + 0.5, 1e30]),
    "(Users|Deletions|Upsertions).Name": (["$u", "$v", "$w"], [""]),
    "Deletions Renewers": ([0, 1], []),
    "SaslHandshake.Mechanism": (["PLAIN"], ["", "OTHER"]),
    "Mechanism": ([1, 2], [0, 3]),
    "Iterations": ([4096, 16384], [4095, 16385, -1]),
    "Salt SaltedPassword": (["0x0102"], ["0x"]),
    r"\w*PrincipalType": (["User"], ["Group", ""]),
    r"\w*PrincipalName": (["alice", "alice", "bob"], [""]),
    r"MaxLifetimeMs \w+PeriodMs": ([-1, HOUR, 48 * HOUR], [-2, 1000 * HOUR, (1 << 63) - 1]),
    "Hmac": (lambda g: g.seen("Hmac", "0x07"), ["0x"]),
}
SHARE_GROUPS = {
    "ShareSessionEpoch": (lambda g: [g.member.session], lambda g: near(g.member.session)),
    "AcknowledgementBatches": (
        lambda g: [0, 1] if g.member.session else [0],
        [[{"FirstOffset": 0, "LastOffset": 0, "AcknowledgeTypes": [1]}]],
    ),
    "FirstOffset": ([0, 0, 1], [-1, 100]),
    "LastOffset": ([1, 1, 2], [-1, 0, 100]),
    "AcknowledgeTypes": ([[1], [2], [2], [3], [1, 2]], [[0], [4], [5], [-1]]),
    # With several partitions, Apache Kafka returns the records of those that it has loaded first.
    "ShareFetch.Topics ShareFetch.Topics.Partitions ShareFetch.MinBytes": ([1], []),
    "ShareFetch.Topics.TopicId": (["<id $a>"], [NIL, UNKNOWN_ID]),
    "ShareFetch.Topics.Partitions.PartitionIndex": ([0], [-1, 9]),
    "MaxRecords BatchSize": ([1, 2, 500], [0]),
    "ShareAcquireMode": ([0, 1], [2]),
    "IsRenewAck ShutdownApplication Terminating": ([False], [True]),
    "StateEpoch StartOffset DeliveryCompleteCount DeliveryCount": ([0, 1, 2], [-1, -2, 100]),
    "DeliveryState": ([0, 2, 4], [1, 9]),
}
STREAMS_GROUPS = {
    "Topology": (lambda g: [None if g.member.epoch else 1], []),
    "Topology.Epoch TopologyEpoch EndpointInformationEpoch": ([0], [1, -1]),
    "Subtopologies": ([1], []),
    "SubtopologyId": (["0"], ["1", ""]),
    "Subtopologies.SourceTopics": (
        [["$a"]],
        [["$a", "$b"], ["$missing"], ["__consumer_offsets"], ["$no spaces"]],
    ),
    "Subtopologies.SourceTopicRegex RepartitionSinkTopics": ([[]], [["$b"]]),
    "StateChangelogTopics": (
        lambda g: [g.changelogs],
        [[{"Name": "$c", "Partitions": 1}], [{"Name": "$no spaces"}]],
    ),
    "RepartitionSourceTopics": ([0], [[{"Name": "$b"}], [{"Name": "$b", "Partitions": 5}]]),
    "CopartitionGroups": ([0], [[{"SourceTopics": [0]}], [{"SourceTopics": [5]}]]),
    "ActiveTasks": (
        lambda g: [g.member.owned],
        [[{"SubtopologyId": "0", "Partitions": [9]}], [{"SubtopologyId": "9", "Partitions": [0]}]],
    ),
    "StandbyTasks WarmupTasks": ([0], [[{"SubtopologyId": "0", "Partitions": [0]}]]),
    "ProcessId ClientTags.Key ClientTags.Value": (lambda g: [g.member.name], [""]),
    "UserEndpoint ClientTags TaskOffsets TaskEndOffsets": (on_join(None, 1), []),
    "Nodes GlobalStores": ([0], []),
}
GROUP_MEMBERS = {
    "GroupId Key": (lambda g: [g.group], ["", "$missing", *GROUPS]),
    "DescribeGroups.Groups GroupIds GroupsNames CoordinatorKeys": (
        [["$g"], GROUPS],
        [[""], ["$missing", "$g"]],
    ),
    "Groups Members Transactions Markers": ([1], []),
    "KeyType": ([0, 1], [2, 3]),
    "OffsetFetch.Groups.MemberId": (lambda g: [None, g.member.id], ["unknown"]),
    "Assignments.MemberId": (lambda g: [member.id for member in g.members[g.group]], ["unknown"]),
    r"\w+GroupHeartbeat.MemberId Share\w+.MemberId": (
        lambda g: [g.member.id or g.member.name],
        ["", "unknown"],
    ),
    "MemberId": (lambda g: [g.member.id], ["", "unknown"]),
    r"\w+Heartbeat.MemberEpoch": (
        lambda g: [g.member.epoch] * 12 + [-1],
        lambda g: [*near(g.member.epoch), -2, -3],
    ),
    r"GenerationId\w* MemberEpoch": (
        lambda g: [g.member.epoch or -1],
        lambda g: near(g.member.epoch),
    ),
    "GroupInstanceId InstanceId": (lambda g: [g.member.instance], ["static", "other", ""]),
    "SessionTimeoutMs": ([600_000], [0, 1000, 2 * HOUR]),
    "JoinGroup.RebalanceTimeoutMs": ([600_000], []),
    "RebalanceTimeoutMs": ([600_000], [-1]),
    "ProtocolType": (["consumer"], ["connect", ""]),
    "Protocols": ([1], []),
    "Protocols.Name ProtocolName": (["range"], ["other", ""]),
    "Protocols.Metadata": ([SUBSCRIPTION], ["0x", "0x000000000000ffffffff"]),
    "Assignment": ([ASSIGNMENT], ["0x", "0x01"]),
    "SubscribedTopicNames": (
        on_join(["$a"], ["$a"], ["$a", "$b"], ["$c"]),
        [[], [""], ["$missing"]],
    ),
    "SubscribedTopicRegex": ([None], ["$.*", "", "("]),
    "ServerAssignor": (on_join(None, "range", "range"), ["uniform", "other", ""]),
    "ConsumerGroupHeartbeat.TopicPartitions": (
        lambda g: [g.member.owned],
        [[{"TopicId": "<id $a>", "Partitions": [0, 9]}]],
    ),
    "Fetch.RackId": ([""], ["a"]),
    "RackId Reason": ([None], ["a", ""]),
    "StatesFilter StateFilters": (
        [[], [], ["Empty"], ["Stable", "Ongoing"]],
        [["empty"], [" Empty"], ["other"], ["Dead"]],
    ),
    "TypesFilter": ([[], [], ["classic"], ["Consumer", "share"]], [["other"], [""]]),
    "CommittedMetadata": (["", "text"], ["m" * 4097]),
    "RetentionTimeMs": ([-1, HOUR], []),
}
PRODUCERS = {
    "InitProducerId.TransactionalId": (lambda g: [g.producer.name], [""]),
    "Produce.TransactionalId": (
        lambda g: [g.producer.name if g.producer.id != -1 else None],
        ["", "$missing"],
    ),
    r"\w*TransactionalId": (lambda g: [g.producer.name or "$x"], ["", "$missing"]),
    "TransactionalIds": ([["$x"], TRANSACTIONS], [[""]]),
    r"\w*ProducerId": (lambda g: [g.producer.id], [-1, 999_999]),
    r"\w*ProducerEpoch": (lambda g: [g.producer.epoch], lambda g: near(g.producer.epoch)),
    "TransactionTimeoutMs": ([600_000, 900_000], [0, -1, HOUR]),
    "CoordinatorEpoch": ([0], [-1]),
    "TransactionVersion": ([0, 1, 2], [-1, 3]),
    "ProducerIdFilters": (lambda g: [[], [g.producer.id]], []),
    "DurationFilter": ([-1], [HOUR, -2]),
    "TransactionalIdPattern": ([None, "$x", ".*"], ["", "(", "x"]),
    "Acks": ([-1, -1, 1], [0, 2, -2]),
    "Records": (lambda g: [[g.batch()]], []),
}
PARTITIONS = {
    "[tT]imeoutMs": ([3000], []),
    "ReplicaId": ([-1], [-2, 9]),
    "ShareFetch.MaxWaitMs": ([80], []),
    "MaxWaitMs": ([0], [-1, 1]),
    "MinBytes": ([0, 1], [-1]),
    r"\w*MaxBytes": ([1 << 20], [0, 1, 150, -1]),
    "IsolationLevel": ([0, 1], [2]),
    "SessionId": (lambda g: [g.fetch_session[0]], [0, 999_999]),
    "SessionEpoch": (lambda g: [g.fetch_session[1], -1], lambda g: near(g.fetch_session[1])),
    "ForgottenTopicsData": ([0, 0, 0, 0, 1], []),
    "LastFetchedEpoch": ([-1], [0, 1, -2]),
    r"\w*LeaderEpoch": ([-1, 0, 0], [1, -2]),
    "Offset FetchOffset CommittedOffset": ([0, 0, 1, 2, 4], [-1, -2, 100]),
    "Timestamp": ([-1, -2, -3, 0, TIME + 1, TIME + 11], [-4, -5, -6, -7, 9 * TIME]),
    "DeleteTopics.Topics.TopicId Metadata.Topics.TopicId": ([NIL], ["<id $a>", UNKNOWN_ID]),
    "Name Topic TopicName": (lambda g: [g.next_topic()], BAD_TOPICS),
    "TopicId": (lambda g: [f"<id {g.next_topic()}>"], [NIL, "<old id $a>"]),
    "TopicNames": (lambda g: [[g.next_topic()]], [[name] for name in BAD_TOPICS]),
    "Index Partition PartitionIndex": (lambda g: [g.next_partition()], [-1, 2, 9]),
    "Partitions:int32 PartitionIndexes": ([[0], [0, 1], [0, 1]], [[-1], [0, 9]]),
}
FIELDS = ADMIN | SECURITY | SHARE_GROUPS | STREAMS_GROUPS | GROUP_MEMBERS | PRODUCERS | PARTITIONS
