//! Structure of the responses with API keys 40-59. Written by `generate.py`.

use crate::schema::Kind::{Blob, Code, Fixed, List, Text};
use crate::schema::{MAX, Message, field, new_message, record, rows};

pub const MESSAGES: &[Message] = &[
    new_message(40, "ExpireDelegationToken", 1, 2, 2).of(&[
        field("ErrorCode", 0, MAX, Code),
        field("ExpiryTimestampMs", 0, MAX, Fixed(8)),
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
    ]),
    new_message(41, "DescribeDelegationToken", 1, 3, 2).of(&[
        field("ErrorCode", 0, MAX, Code),
        rows("Tokens", 0, MAX).of(&[
            field("PrincipalType", 0, MAX, Text),
            field("PrincipalName", 0, MAX, Text),
            field("TokenRequesterPrincipalType", 3, MAX, Text),
            field("TokenRequesterPrincipalName", 3, MAX, Text),
            field("IssueTimestamp", 0, MAX, Fixed(8)),
            field("ExpiryTimestamp", 0, MAX, Fixed(8)),
            field("MaxTimestamp", 0, MAX, Fixed(8)),
            field("TokenId", 0, MAX, Text),
            field("Hmac", 0, MAX, Blob),
            rows("Renewers", 0, MAX).of(&[
                field("PrincipalType", 0, MAX, Text),
                field("PrincipalName", 0, MAX, Text),
            ]),
        ]),
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
    ]),
    new_message(42, "DeleteGroups", 0, 3, 2).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("Results", 0, MAX).of(&[
            field("GroupId", 0, MAX, Text),
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 3, MAX, Text).null_from(3),
        ]),
    ]),
    new_message(43, "ElectLeaders", 0, 2, 2).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 1, MAX, Code),
        rows("ReplicaElectionResults", 0, MAX).of(&[
            field("Topic", 0, MAX, Text),
            rows("PartitionResult", 0, MAX).of(&[
                field("PartitionId", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
                field("ErrorMessage", 0, MAX, Text).null_from(0),
            ]),
        ]),
    ]),
    new_message(44, "IncrementalAlterConfigs", 0, 1, 1).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("Responses", 0, MAX).of(&[
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
            field("ResourceType", 0, MAX, Fixed(1)),
            field("ResourceName", 0, MAX, Text),
        ]),
    ]),
    new_message(45, "AlterPartitionReassignments", 0, 1, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("AllowReplicationFactorChange", 1, MAX, Fixed(1)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
        rows("Responses", 0, MAX).of(&[
            field("Name", 0, MAX, Text),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
                field("ErrorMessage", 0, MAX, Text).null_from(0),
            ]),
        ]),
    ]),
    new_message(46, "ListPartitionReassignments", 0, 0, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
        rows("Topics", 0, MAX).of(&[
            field("Name", 0, MAX, Text),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("Replicas", 0, MAX, List(&Fixed(4))),
                field("AddingReplicas", 0, MAX, List(&Fixed(4))),
                field("RemovingReplicas", 0, MAX, List(&Fixed(4))),
            ]),
        ]),
    ]),
    new_message(47, "OffsetDelete", 0, 0, MAX).of(&[
        field("ErrorCode", 0, MAX, Code),
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("Topics", 0, MAX).of(&[
            field("Name", 0, MAX, Text),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
            ]),
        ]),
    ]),
    new_message(48, "DescribeClientQuotas", 0, 1, 1).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
        rows("Entries", 0, MAX)
            .of(&[
                rows("Entity", 0, MAX).of(&[
                    field("EntityType", 0, MAX, Text),
                    field("EntityName", 0, MAX, Text).null_from(0),
                ]),
                rows("Values", 0, MAX)
                    .of(&[field("Key", 0, MAX, Text), field("Value", 0, MAX, Fixed(8))]),
            ])
            .null_from(0),
    ]),
    new_message(49, "AlterClientQuotas", 0, 1, 1).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("Entries", 0, MAX).of(&[
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
            rows("Entity", 0, MAX).of(&[
                field("EntityType", 0, MAX, Text),
                field("EntityName", 0, MAX, Text).null_from(0),
            ]),
        ]),
    ]),
    new_message(50, "DescribeUserScramCredentials", 0, 0, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
        rows("Results", 0, MAX).of(&[
            field("User", 0, MAX, Text),
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
            rows("CredentialInfos", 0, MAX).of(&[
                field("Mechanism", 0, MAX, Fixed(1)),
                field("Iterations", 0, MAX, Fixed(4)),
            ]),
        ]),
    ]),
    new_message(51, "AlterUserScramCredentials", 0, 0, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("Results", 0, MAX).of(&[
            field("User", 0, MAX, Text),
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
        ]),
    ]),
    new_message(52, "Vote", 0, 2, 0).of(&[
        field("ErrorCode", 0, MAX, Code),
        rows("Topics", 0, MAX).of(&[
            field("TopicName", 0, MAX, Text),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
                field("LeaderId", 0, MAX, Fixed(4)),
                field("LeaderEpoch", 0, MAX, Fixed(4)),
                field("VoteGranted", 0, MAX, Fixed(1)),
            ]),
        ]),
        rows("NodeEndpoints", 1, MAX)
            .of(&[
                field("NodeId", 1, MAX, Fixed(4)),
                field("Host", 1, MAX, Text),
                field("Port", 1, MAX, Fixed(2)),
            ])
            .tagged(0),
    ]),
    new_message(53, "BeginQuorumEpoch", 0, 1, 1).of(&[
        field("ErrorCode", 0, MAX, Code),
        rows("Topics", 0, MAX).of(&[
            field("TopicName", 0, MAX, Text),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
                field("LeaderId", 0, MAX, Fixed(4)),
                field("LeaderEpoch", 0, MAX, Fixed(4)),
            ]),
        ]),
        rows("NodeEndpoints", 1, MAX)
            .of(&[
                field("NodeId", 1, MAX, Fixed(4)),
                field("Host", 1, MAX, Text),
                field("Port", 1, MAX, Fixed(2)),
            ])
            .tagged(0),
    ]),
    new_message(54, "EndQuorumEpoch", 0, 1, 1).of(&[
        field("ErrorCode", 0, MAX, Code),
        rows("Topics", 0, MAX).of(&[
            field("TopicName", 0, MAX, Text),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
                field("LeaderId", 0, MAX, Fixed(4)),
                field("LeaderEpoch", 0, MAX, Fixed(4)),
            ]),
        ]),
        rows("NodeEndpoints", 1, MAX)
            .of(&[
                field("NodeId", 1, MAX, Fixed(4)),
                field("Host", 1, MAX, Text),
                field("Port", 1, MAX, Fixed(2)),
            ])
            .tagged(0),
    ]),
    new_message(55, "DescribeQuorum", 0, 2, 0).of(&[
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 2, MAX, Text).null_from(2),
        rows("Topics", 0, MAX).of(&[
            field("TopicName", 0, MAX, Text),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
                field("ErrorMessage", 2, MAX, Text).null_from(2),
                field("LeaderId", 0, MAX, Fixed(4)),
                field("LeaderEpoch", 0, MAX, Fixed(4)),
                field("HighWatermark", 0, MAX, Fixed(8)),
                rows("CurrentVoters", 0, MAX).of(&[
                    field("ReplicaId", 0, MAX, Fixed(4)),
                    field("ReplicaDirectoryId", 2, MAX, Fixed(16)),
                    field("LogEndOffset", 0, MAX, Fixed(8)),
                    field("LastFetchTimestamp", 1, MAX, Fixed(8)),
                    field("LastCaughtUpTimestamp", 1, MAX, Fixed(8)),
                ]),
                rows("Observers", 0, MAX).of(&[
                    field("ReplicaId", 0, MAX, Fixed(4)),
                    field("ReplicaDirectoryId", 2, MAX, Fixed(16)),
                    field("LogEndOffset", 0, MAX, Fixed(8)),
                    field("LastFetchTimestamp", 1, MAX, Fixed(8)),
                    field("LastCaughtUpTimestamp", 1, MAX, Fixed(8)),
                ]),
            ]),
        ]),
        rows("Nodes", 2, MAX).of(&[
            field("NodeId", 2, MAX, Fixed(4)),
            rows("Listeners", 2, MAX).of(&[
                field("Name", 2, MAX, Text),
                field("Host", 2, MAX, Text),
                field("Port", 2, MAX, Fixed(2)),
            ]),
        ]),
    ]),
    new_message(56, "AlterPartition", 2, 3, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        rows("Topics", 0, MAX).of(&[
            field("TopicId", 2, MAX, Fixed(16)),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
                field("LeaderId", 0, MAX, Fixed(4)),
                field("LeaderEpoch", 0, MAX, Fixed(4)),
                field("Isr", 0, MAX, List(&Fixed(4))),
                field("LeaderRecoveryState", 1, MAX, Fixed(1)),
                field("PartitionEpoch", 0, MAX, Fixed(4)),
            ]),
        ]),
    ]),
    new_message(57, "UpdateFeatures", 0, 2, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
        rows("Results", 0, 1).of(&[
            field("Feature", 0, MAX, Text),
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
        ]),
    ]),
    new_message(58, "Envelope", 0, 0, 0).of(&[
        field("ResponseData", 0, MAX, Blob).null_from(0),
        field("ErrorCode", 0, MAX, Code),
    ]),
    new_message(59, "FetchSnapshot", 0, 1, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        rows("Topics", 0, MAX).of(&[
            field("Name", 0, MAX, Text),
            rows("Partitions", 0, MAX).of(&[
                field("Index", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
                record("SnapshotId", 0, MAX).of(&[
                    field("EndOffset", 0, MAX, Fixed(8)),
                    field("Epoch", 0, MAX, Fixed(4)),
                ]),
                record("CurrentLeader", 0, MAX)
                    .of(&[
                        field("LeaderId", 0, MAX, Fixed(4)),
                        field("LeaderEpoch", 0, MAX, Fixed(4)),
                    ])
                    .tagged(0),
                field("Size", 0, MAX, Fixed(8)),
                field("Position", 0, MAX, Fixed(8)),
                field("UnalignedRecords", 0, MAX, Blob),
            ]),
        ]),
        rows("NodeEndpoints", 1, MAX)
            .of(&[
                field("NodeId", 1, MAX, Fixed(4)),
                field("Host", 1, MAX, Text),
                field("Port", 1, MAX, Fixed(2)),
            ])
            .tagged(0),
    ]),
];
