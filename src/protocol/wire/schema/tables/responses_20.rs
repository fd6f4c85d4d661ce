//! Structure of the responses with API keys 20-39. Written by `generate.py`.

use crate::schema::Kind::{Blob, Code, Fixed, Text};
use crate::schema::{MAX, Message, field, new_message, rows};

pub const MESSAGES: &[Message] = &[
    new_message(20, "DeleteTopics", 1, 6, 4).of(&[
        field("ThrottleTimeMs", 1, MAX, Fixed(4)),
        rows("Responses", 0, MAX).of(&[
            field("Name", 0, MAX, Text).null_from(6),
            field("TopicId", 6, MAX, Fixed(16)),
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 5, MAX, Text).null_from(5),
        ]),
    ]),
    new_message(21, "DeleteRecords", 0, 2, 2).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("Topics", 0, MAX).of(&[
            field("Name", 0, MAX, Text),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("LowWatermark", 0, MAX, Fixed(8)),
                field("ErrorCode", 0, MAX, Code),
            ]),
        ]),
    ]),
    new_message(22, "InitProducerId", 0, 6, 2).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ProducerId", 0, MAX, Fixed(8)),
        field("ProducerEpoch", 0, MAX, Fixed(2)),
        field("OngoingTxnProducerId", 6, MAX, Fixed(8)),
        field("OngoingTxnProducerEpoch", 6, MAX, Fixed(2)),
    ]),
    new_message(23, "OffsetForLeaderEpoch", 2, 4, 4).of(&[
        field("ThrottleTimeMs", 2, MAX, Fixed(4)),
        rows("Topics", 0, MAX).of(&[
            field("Topic", 0, MAX, Text),
            rows("Partitions", 0, MAX).of(&[
                field("ErrorCode", 0, MAX, Code),
                field("Partition", 0, MAX, Fixed(4)),
                field("LeaderEpoch", 1, MAX, Fixed(4)),
                field("EndOffset", 0, MAX, Fixed(8)),
            ]),
        ]),
    ]),
    new_message(24, "AddPartitionsToTxn", 0, 5, 3).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 4, MAX, Code),
        rows("ResultsByTransaction", 4, MAX).of(&[
            field("TransactionalId", 4, MAX, Text),
            rows("TopicResults", 4, MAX).of(&[
                field("Name", 0, MAX, Text),
                rows("ResultsByPartition", 0, MAX).of(&[
                    field("PartitionIndex", 0, MAX, Fixed(4)),
                    field("PartitionErrorCode", 0, MAX, Fixed(2)),
                ]),
            ]),
        ]),
        rows("ResultsByTopicV3AndBelow", 0, 3).of(&[
            field("Name", 0, MAX, Text),
            rows("ResultsByPartition", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("PartitionErrorCode", 0, MAX, Fixed(2)),
            ]),
        ]),
    ]),
    new_message(25, "AddOffsetsToTxn", 0, 4, 3).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
    ]),
    new_message(26, "EndTxn", 0, 5, 3).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ProducerId", 5, MAX, Fixed(8)),
        field("ProducerEpoch", 5, MAX, Fixed(2)),
    ]),
    new_message(27, "WriteTxnMarkers", 1, 2, 1).of(&[rows("Markers", 0, MAX).of(&[
        field("ProducerId", 0, MAX, Fixed(8)),
        rows("Topics", 0, MAX).of(&[
            field("Name", 0, MAX, Text),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
            ]),
        ]),
    ])]),
    new_message(28, "TxnOffsetCommit", 0, 6, 3).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("Topics", 0, MAX).of(&[
            field("Name", 0, 5, Text),
            field("TopicId", 6, MAX, Fixed(16)),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
            ]),
        ]),
    ]),
    new_message(29, "DescribeAcls", 1, 3, 2).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
        rows("Resources", 0, MAX).of(&[
            field("ResourceType", 0, MAX, Fixed(1)),
            field("ResourceName", 0, MAX, Text),
            field("PatternType", 1, MAX, Fixed(1)),
            rows("Acls", 0, MAX).of(&[
                field("Principal", 0, MAX, Text),
                field("Host", 0, MAX, Text),
                field("Operation", 0, MAX, Fixed(1)),
                field("PermissionType", 0, MAX, Fixed(1)),
            ]),
        ]),
    ]),
    new_message(30, "CreateAcls", 1, 3, 2).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("Results", 0, MAX).of(&[
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
        ]),
    ]),
    new_message(31, "DeleteAcls", 1, 3, 2).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("FilterResults", 0, MAX).of(&[
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
            rows("MatchingAcls", 0, MAX).of(&[
                field("ErrorCode", 0, MAX, Code),
                field("ErrorMessage", 0, MAX, Text).null_from(0),
                field("ResourceType", 0, MAX, Fixed(1)),
                field("ResourceName", 0, MAX, Text),
                field("PatternType", 1, MAX, Fixed(1)),
                field("Principal", 0, MAX, Text),
                field("Host", 0, MAX, Text),
                field("Operation", 0, MAX, Fixed(1)),
                field("PermissionType", 0, MAX, Fixed(1)),
            ]),
        ]),
    ]),
    new_message(32, "DescribeConfigs", 1, 4, 4).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("Results", 0, MAX).of(&[
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
            field("ResourceType", 0, MAX, Fixed(1)),
            field("ResourceName", 0, MAX, Text),
            rows("Configs", 0, MAX).of(&[
                field("Name", 0, MAX, Text),
                field("Value", 0, MAX, Text).null_from(0),
                field("ReadOnly", 0, MAX, Fixed(1)),
                field("ConfigSource", 1, MAX, Fixed(1)),
                field("IsSensitive", 0, MAX, Fixed(1)),
                rows("Synonyms", 1, MAX).of(&[
                    field("Name", 1, MAX, Text),
                    field("Value", 1, MAX, Text).null_from(0),
                    field("Source", 1, MAX, Fixed(1)),
                ]),
                field("ConfigType", 3, MAX, Fixed(1)),
                field("Documentation", 3, MAX, Text).null_from(0),
            ]),
        ]),
    ]),
    new_message(33, "AlterConfigs", 0, 2, 2).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("Responses", 0, MAX).of(&[
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
            field("ResourceType", 0, MAX, Fixed(1)),
            field("ResourceName", 0, MAX, Text),
        ]),
    ]),
    new_message(34, "AlterReplicaLogDirs", 1, 2, 2).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("Results", 0, MAX).of(&[
            field("TopicName", 0, MAX, Text),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
            ]),
        ]),
    ]),
    new_message(35, "DescribeLogDirs", 1, 5, 2).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 3, MAX, Code),
        rows("Results", 0, MAX).of(&[
            field("ErrorCode", 0, MAX, Code),
            field("LogDir", 0, MAX, Text),
            rows("Topics", 0, MAX).of(&[
                field("Name", 0, MAX, Text),
                rows("Partitions", 0, MAX).of(&[
                    field("PartitionIndex", 0, MAX, Fixed(4)),
                    field("PartitionSize", 0, MAX, Fixed(8)),
                    field("OffsetLag", 0, MAX, Fixed(8)),
                    field("IsFutureKey", 0, MAX, Fixed(1)),
                ]),
            ]),
            field("TotalBytes", 4, MAX, Fixed(8)),
            field("UsableBytes", 4, MAX, Fixed(8)),
            field("IsCordoned", 5, MAX, Fixed(1)),
        ]),
    ]),
    new_message(36, "SaslAuthenticate", 0, 2, 2).of(&[
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
        field("AuthBytes", 0, MAX, Blob),
        field("SessionLifetimeMs", 1, MAX, Fixed(8)),
    ]),
    new_message(37, "CreatePartitions", 0, 3, 2).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("Results", 0, MAX).of(&[
            field("Name", 0, MAX, Text),
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
        ]),
    ]),
    new_message(38, "CreateDelegationToken", 1, 3, 2).of(&[
        field("ErrorCode", 0, MAX, Code),
        field("PrincipalType", 0, MAX, Text),
        field("PrincipalName", 0, MAX, Text),
        field("TokenRequesterPrincipalType", 3, MAX, Text),
        field("TokenRequesterPrincipalName", 3, MAX, Text),
        field("IssueTimestampMs", 0, MAX, Fixed(8)),
        field("ExpiryTimestampMs", 0, MAX, Fixed(8)),
        field("MaxTimestampMs", 0, MAX, Fixed(8)),
        field("TokenId", 0, MAX, Text),
        field("Hmac", 0, MAX, Blob),
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
    ]),
    new_message(39, "RenewDelegationToken", 1, 2, 2).of(&[
        field("ErrorCode", 0, MAX, Code),
        field("ExpiryTimestampMs", 0, MAX, Fixed(8)),
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
    ]),
];
