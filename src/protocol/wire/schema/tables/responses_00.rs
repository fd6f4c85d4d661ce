//! Structure of the responses with API keys 0-19. Written by `generate.py`.

use crate::schema::Kind::{Blob, Code, Fixed, List, Text};
use crate::schema::{MAX, Message, field, new_message, record, rows};

pub const MESSAGES: &[Message] = &[
    new_message(0, "Produce", 3, 13, 9).of(&[
        rows("Responses", 0, MAX).of(&[
            field("Name", 0, 12, Text),
            field("TopicId", 13, MAX, Fixed(16)),
            rows("PartitionResponses", 0, MAX).of(&[
                field("Index", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
                field("BaseOffset", 0, MAX, Fixed(8)),
                field("LogAppendTimeMs", 2, MAX, Fixed(8)),
                field("LogStartOffset", 5, MAX, Fixed(8)),
                rows("RecordErrors", 8, MAX).of(&[
                    field("BatchIndex", 8, MAX, Fixed(4)),
                    field("BatchIndexErrorMessage", 8, MAX, Text).null_from(8),
                ]),
                field("ErrorMessage", 8, MAX, Text).null_from(8),
                record("CurrentLeader", 10, MAX)
                    .of(&[
                        field("LeaderId", 10, MAX, Fixed(4)),
                        field("LeaderEpoch", 10, MAX, Fixed(4)),
                    ])
                    .tagged(0),
            ]),
        ]),
        field("ThrottleTimeMs", 1, MAX, Fixed(4)),
        rows("NodeEndpoints", 10, MAX)
            .of(&[
                field("NodeId", 10, MAX, Fixed(4)),
                field("Host", 10, MAX, Text),
                field("Port", 10, MAX, Fixed(4)),
                field("Rack", 10, MAX, Text).null_from(10),
            ])
            .tagged(0),
    ]),
    new_message(1, "Fetch", 4, 18, 12).of(&[
        field("ThrottleTimeMs", 1, MAX, Fixed(4)),
        field("ErrorCode", 7, MAX, Code),
        field("SessionId", 7, MAX, Fixed(4)),
        rows("Responses", 0, MAX).of(&[
            field("Topic", 0, 12, Text),
            field("TopicId", 13, MAX, Fixed(16)),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
                field("HighWatermark", 0, MAX, Fixed(8)),
                field("LastStableOffset", 4, MAX, Fixed(8)),
                field("LogStartOffset", 5, MAX, Fixed(8)),
                record("DivergingEpoch", 12, MAX)
                    .of(&[
                        field("Epoch", 12, MAX, Fixed(4)),
                        field("EndOffset", 12, MAX, Fixed(8)),
                    ])
                    .tagged(0),
                record("CurrentLeader", 12, MAX)
                    .of(&[
                        field("LeaderId", 12, MAX, Fixed(4)),
                        field("LeaderEpoch", 12, MAX, Fixed(4)),
                    ])
                    .tagged(1),
                record("SnapshotId", 12, MAX)
                    .of(&[
                        field("EndOffset", 0, MAX, Fixed(8)),
                        field("Epoch", 0, MAX, Fixed(4)),
                    ])
                    .tagged(2),
                rows("AbortedTransactions", 4, MAX)
                    .of(&[
                        field("ProducerId", 4, MAX, Fixed(8)),
                        field("FirstOffset", 4, MAX, Fixed(8)),
                    ])
                    .null_from(4),
                field("PreferredReadReplica", 11, MAX, Fixed(4)),
                field("Records", 0, MAX, Blob).null_from(0),
            ]),
        ]),
        rows("NodeEndpoints", 16, MAX)
            .of(&[
                field("NodeId", 16, MAX, Fixed(4)),
                field("Host", 16, MAX, Text),
                field("Port", 16, MAX, Fixed(4)),
                field("Rack", 16, MAX, Text).null_from(16),
            ])
            .tagged(0),
    ]),
    new_message(2, "ListOffsets", 1, 11, 6).of(&[
        field("ThrottleTimeMs", 2, MAX, Fixed(4)),
        rows("Topics", 0, MAX).of(&[
            field("Name", 0, MAX, Text),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
                field("Timestamp", 1, MAX, Fixed(8)),
                field("Offset", 1, MAX, Fixed(8)),
                field("LeaderEpoch", 4, MAX, Fixed(4)),
            ]),
        ]),
    ]),
    new_message(3, "Metadata", 0, 13, 9).of(&[
        field("ThrottleTimeMs", 3, MAX, Fixed(4)),
        rows("Brokers", 0, MAX).of(&[
            field("NodeId", 0, MAX, Fixed(4)),
            field("Host", 0, MAX, Text),
            field("Port", 0, MAX, Fixed(4)),
            field("Rack", 1, MAX, Text).null_from(1),
        ]),
        field("ClusterId", 2, MAX, Text).null_from(2),
        field("ControllerId", 1, MAX, Fixed(4)),
        rows("Topics", 0, MAX).of(&[
            field("ErrorCode", 0, MAX, Code),
            field("Name", 0, MAX, Text).null_from(12),
            field("TopicId", 10, MAX, Fixed(16)),
            field("IsInternal", 1, MAX, Fixed(1)),
            rows("Partitions", 0, MAX).of(&[
                field("ErrorCode", 0, MAX, Code),
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("LeaderId", 0, MAX, Fixed(4)),
                field("LeaderEpoch", 7, MAX, Fixed(4)),
                field("ReplicaNodes", 0, MAX, List(&Fixed(4))),
                field("IsrNodes", 0, MAX, List(&Fixed(4))),
                field("OfflineReplicas", 5, MAX, List(&Fixed(4))),
            ]),
            field("TopicAuthorizedOperations", 8, MAX, Fixed(4)),
        ]),
        field("ClusterAuthorizedOperations", 8, 10, Fixed(4)),
        field("ErrorCode", 13, MAX, Code),
    ]),
    new_message(8, "OffsetCommit", 2, 10, 8).of(&[
        field("ThrottleTimeMs", 3, MAX, Fixed(4)),
        rows("Topics", 0, MAX).of(&[
            field("Name", 0, 9, Text),
            field("TopicId", 10, MAX, Fixed(16)),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
            ]),
        ]),
    ]),
    new_message(9, "OffsetFetch", 1, 10, 6).of(&[
        field("ThrottleTimeMs", 3, MAX, Fixed(4)),
        rows("Topics", 0, 7).of(&[
            field("Name", 0, 7, Text),
            rows("Partitions", 0, 7).of(&[
                field("PartitionIndex", 0, 7, Fixed(4)),
                field("CommittedOffset", 0, 7, Fixed(8)),
                field("CommittedLeaderEpoch", 5, 7, Fixed(4)),
                field("Metadata", 0, 7, Text).null_from(0),
                field("ErrorCode", 0, 7, Code),
            ]),
        ]),
        field("ErrorCode", 2, 7, Code),
        rows("Groups", 8, MAX).of(&[
            field("GroupId", 8, MAX, Text),
            rows("Topics", 8, MAX).of(&[
                field("Name", 8, 9, Text),
                field("TopicId", 10, MAX, Fixed(16)),
                rows("Partitions", 8, MAX).of(&[
                    field("PartitionIndex", 8, MAX, Fixed(4)),
                    field("CommittedOffset", 8, MAX, Fixed(8)),
                    field("CommittedLeaderEpoch", 8, MAX, Fixed(4)),
                    field("Metadata", 8, MAX, Text).null_from(8),
                    field("ErrorCode", 8, MAX, Code),
                ]),
            ]),
            field("ErrorCode", 8, MAX, Code),
        ]),
    ]),
    new_message(10, "FindCoordinator", 0, 6, 3).of(&[
        field("ThrottleTimeMs", 1, MAX, Fixed(4)),
        field("ErrorCode", 0, 3, Code),
        field("ErrorMessage", 1, 3, Text).null_from(1),
        field("NodeId", 0, 3, Fixed(4)),
        field("Host", 0, 3, Text),
        field("Port", 0, 3, Fixed(4)),
        rows("Coordinators", 4, MAX).of(&[
            field("Key", 4, MAX, Text),
            field("NodeId", 4, MAX, Fixed(4)),
            field("Host", 4, MAX, Text),
            field("Port", 4, MAX, Fixed(4)),
            field("ErrorCode", 4, MAX, Code),
            field("ErrorMessage", 4, MAX, Text).null_from(4),
        ]),
    ]),
    new_message(11, "JoinGroup", 0, 9, 6).of(&[
        field("ThrottleTimeMs", 2, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("GenerationId", 0, MAX, Fixed(4)),
        field("ProtocolType", 7, MAX, Text).null_from(7),
        field("ProtocolName", 0, MAX, Text).null_from(7),
        field("Leader", 0, MAX, Text),
        field("SkipAssignment", 9, MAX, Fixed(1)),
        field("MemberId", 0, MAX, Text),
        rows("Members", 0, MAX).of(&[
            field("MemberId", 0, MAX, Text),
            field("GroupInstanceId", 5, MAX, Text).null_from(5),
            field("Metadata", 0, MAX, Blob),
        ]),
    ]),
    new_message(12, "Heartbeat", 0, 4, 4).of(&[
        field("ThrottleTimeMs", 1, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
    ]),
    new_message(13, "LeaveGroup", 0, 5, 4).of(&[
        field("ThrottleTimeMs", 1, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        rows("Members", 3, MAX).of(&[
            field("MemberId", 3, MAX, Text),
            field("GroupInstanceId", 3, MAX, Text).null_from(3),
            field("ErrorCode", 3, MAX, Code),
        ]),
    ]),
    new_message(14, "SyncGroup", 0, 5, 4).of(&[
        field("ThrottleTimeMs", 1, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ProtocolType", 5, MAX, Text).null_from(5),
        field("ProtocolName", 5, MAX, Text).null_from(5),
        field("Assignment", 0, MAX, Blob),
    ]),
    new_message(15, "DescribeGroups", 0, 6, 5).of(&[
        field("ThrottleTimeMs", 1, MAX, Fixed(4)),
        rows("Groups", 0, MAX).of(&[
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 6, MAX, Text).null_from(6),
            field("GroupId", 0, MAX, Text),
            field("GroupState", 0, MAX, Text),
            field("ProtocolType", 0, MAX, Text),
            field("ProtocolData", 0, MAX, Text),
            rows("Members", 0, MAX).of(&[
                field("MemberId", 0, MAX, Text),
                field("GroupInstanceId", 4, MAX, Text).null_from(4),
                field("ClientId", 0, MAX, Text),
                field("ClientHost", 0, MAX, Text),
                field("MemberMetadata", 0, MAX, Blob),
                field("MemberAssignment", 0, MAX, Blob),
            ]),
            field("AuthorizedOperations", 3, MAX, Fixed(4)),
        ]),
    ]),
    new_message(16, "ListGroups", 0, 5, 3).of(&[
        field("ThrottleTimeMs", 1, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        rows("Groups", 0, MAX).of(&[
            field("GroupId", 0, MAX, Text),
            field("ProtocolType", 0, MAX, Text),
            field("GroupState", 4, MAX, Text),
            field("GroupType", 5, MAX, Text),
        ]),
    ]),
    new_message(17, "SaslHandshake", 0, 1, MAX).of(&[
        field("ErrorCode", 0, MAX, Code),
        field("Mechanisms", 0, MAX, List(&Text)),
    ]),
    new_message(18, "ApiVersions", 0, 5, 3).of(&[
        field("ErrorCode", 0, MAX, Code),
        rows("ApiKeys", 0, MAX).of(&[
            field("ApiKey", 0, MAX, Fixed(2)),
            field("MinVersion", 0, MAX, Fixed(2)),
            field("MaxVersion", 0, MAX, Fixed(2)),
        ]),
        field("ThrottleTimeMs", 1, MAX, Fixed(4)),
        rows("SupportedFeatures", 3, MAX)
            .of(&[
                field("Name", 3, MAX, Text),
                field("MinVersion", 3, MAX, Fixed(2)),
                field("MaxVersion", 3, MAX, Fixed(2)),
            ])
            .tagged(0),
        field("FinalizedFeaturesEpoch", 3, MAX, Fixed(8)).tagged(1),
        rows("FinalizedFeatures", 3, MAX)
            .of(&[
                field("Name", 3, MAX, Text),
                field("MaxVersionLevel", 3, MAX, Fixed(2)),
                field("MinVersionLevel", 3, MAX, Fixed(2)),
            ])
            .tagged(2),
        field("ZkMigrationReady", 3, MAX, Fixed(1)).tagged(3),
    ]),
    new_message(19, "CreateTopics", 2, 7, 5).of(&[
        field("ThrottleTimeMs", 2, MAX, Fixed(4)),
        rows("Topics", 0, MAX).of(&[
            field("Name", 0, MAX, Text),
            field("TopicId", 7, MAX, Fixed(16)),
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 1, MAX, Text).null_from(0),
            field("TopicConfigErrorCode", 5, MAX, Fixed(2)).tagged(0),
            field("NumPartitions", 5, MAX, Fixed(4)),
            field("ReplicationFactor", 5, MAX, Fixed(2)),
            rows("Configs", 5, MAX)
                .of(&[
                    field("Name", 5, MAX, Text),
                    field("Value", 5, MAX, Text).null_from(5),
                    field("ReadOnly", 5, MAX, Fixed(1)),
                    field("ConfigSource", 5, MAX, Fixed(1)),
                    field("IsSensitive", 5, MAX, Fixed(1)),
                ])
                .null_from(5),
        ]),
    ]),
];
