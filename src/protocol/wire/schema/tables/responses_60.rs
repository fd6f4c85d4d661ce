//! Structure of the responses with API keys 60-79. Written by `generate.py`.

use crate::schema::Kind::{Blob, Code, Fixed, List, Text};
use crate::schema::{MAX, Message, field, new_message, record, rows};

pub const MESSAGES: &[Message] = &[
    new_message(60, "DescribeCluster", 0, 2, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
        field("EndpointType", 1, MAX, Fixed(1)),
        field("ClusterId", 0, MAX, Text),
        field("ControllerId", 0, MAX, Fixed(4)),
        rows("Brokers", 0, MAX).of(&[
            field("BrokerId", 0, MAX, Fixed(4)),
            field("Host", 0, MAX, Text),
            field("Port", 0, MAX, Fixed(4)),
            field("Rack", 0, MAX, Text).null_from(0),
            field("IsFenced", 2, MAX, Fixed(1)),
        ]),
        field("ClusterAuthorizedOperations", 0, MAX, Fixed(4)),
    ]),
    new_message(61, "DescribeProducers", 0, 0, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("Topics", 0, MAX).of(&[
            field("Name", 0, MAX, Text),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
                field("ErrorMessage", 0, MAX, Text).null_from(0),
                rows("ActiveProducers", 0, MAX).of(&[
                    field("ProducerId", 0, MAX, Fixed(8)),
                    field("ProducerEpoch", 0, MAX, Fixed(4)),
                    field("LastSequence", 0, MAX, Fixed(4)),
                    field("LastTimestamp", 0, MAX, Fixed(8)),
                    field("CoordinatorEpoch", 0, MAX, Fixed(4)),
                    field("CurrentTxnStartOffset", 0, MAX, Fixed(8)),
                ]),
            ]),
        ]),
    ]),
    new_message(62, "BrokerRegistration", 0, 4, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("BrokerEpoch", 0, MAX, Fixed(8)),
    ]),
    new_message(63, "BrokerHeartbeat", 0, 2, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("IsCaughtUp", 0, MAX, Fixed(1)),
        field("IsFenced", 0, MAX, Fixed(1)),
        field("ShouldShutDown", 0, MAX, Fixed(1)),
    ]),
    new_message(64, "UnregisterBroker", 0, 0, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
    ]),
    new_message(65, "DescribeTransactions", 0, 0, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("TransactionStates", 0, MAX).of(&[
            field("ErrorCode", 0, MAX, Code),
            field("TransactionalId", 0, MAX, Text),
            field("TransactionState", 0, MAX, Text),
            field("TransactionTimeoutMs", 0, MAX, Fixed(4)),
            field("TransactionStartTimeMs", 0, MAX, Fixed(8)),
            field("ProducerId", 0, MAX, Fixed(8)),
            field("ProducerEpoch", 0, MAX, Fixed(2)),
            rows("Topics", 0, MAX).of(&[
                field("Topic", 0, MAX, Text),
                field("Partitions", 0, MAX, List(&Fixed(4))),
            ]),
        ]),
    ]),
    new_message(66, "ListTransactions", 0, 2, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("UnknownStateFilters", 0, MAX, List(&Text)),
        rows("TransactionStates", 0, MAX).of(&[
            field("TransactionalId", 0, MAX, Text),
            field("ProducerId", 0, MAX, Fixed(8)),
            field("TransactionState", 0, MAX, Text),
        ]),
    ]),
    new_message(67, "AllocateProducerIds", 0, 0, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ProducerIdStart", 0, MAX, Fixed(8)),
        field("ProducerIdLen", 0, MAX, Fixed(4)),
    ]),
    new_message(68, "ConsumerGroupHeartbeat", 0, 1, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
        field("MemberId", 0, MAX, Text).null_from(0),
        field("MemberEpoch", 0, MAX, Fixed(4)),
        field("HeartbeatIntervalMs", 0, MAX, Fixed(4)),
        record("Assignment", 0, MAX)
            .of(&[rows("TopicPartitions", 0, MAX).of(&[
                field("TopicId", 0, MAX, Fixed(16)),
                field("Partitions", 0, MAX, List(&Fixed(4))),
            ])])
            .null_from(0),
    ]),
    new_message(69, "ConsumerGroupDescribe", 0, 1, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("Groups", 0, MAX).of(&[
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
            field("GroupId", 0, MAX, Text),
            field("GroupState", 0, MAX, Text),
            field("GroupEpoch", 0, MAX, Fixed(4)),
            field("AssignmentEpoch", 0, MAX, Fixed(4)),
            field("AssignorName", 0, MAX, Text),
            rows("Members", 0, MAX).of(&[
                field("MemberId", 0, MAX, Text),
                field("InstanceId", 0, MAX, Text).null_from(0),
                field("RackId", 0, MAX, Text).null_from(0),
                field("MemberEpoch", 0, MAX, Fixed(4)),
                field("ClientId", 0, MAX, Text),
                field("ClientHost", 0, MAX, Text),
                field("SubscribedTopicNames", 0, MAX, List(&Text)),
                field("SubscribedTopicRegex", 0, MAX, Text).null_from(0),
                record("Assignment", 0, MAX).of(&[rows("TopicPartitions", 0, MAX).of(&[
                    field("TopicId", 0, MAX, Fixed(16)),
                    field("TopicName", 0, MAX, Text),
                    field("Partitions", 0, MAX, List(&Fixed(4))),
                ])]),
                record("TargetAssignment", 0, MAX).of(&[rows("TopicPartitions", 0, MAX).of(&[
                    field("TopicId", 0, MAX, Fixed(16)),
                    field("TopicName", 0, MAX, Text),
                    field("Partitions", 0, MAX, List(&Fixed(4))),
                ])]),
                field("MemberType", 1, MAX, Fixed(1)),
            ]),
            field("AuthorizedOperations", 0, MAX, Fixed(4)),
        ]),
    ]),
    new_message(70, "ControllerRegistration", 0, 0, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
    ]),
    new_message(71, "GetTelemetrySubscriptions", 0, 0, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ClientInstanceId", 0, MAX, Fixed(16)),
        field("SubscriptionId", 0, MAX, Fixed(4)),
        field("AcceptedCompressionTypes", 0, MAX, List(&Fixed(1))),
        field("PushIntervalMs", 0, MAX, Fixed(4)),
        field("TelemetryMaxBytes", 0, MAX, Fixed(4)),
        field("DeltaTemporality", 0, MAX, Fixed(1)),
        field("RequestedMetrics", 0, MAX, List(&Text)),
    ]),
    new_message(72, "PushTelemetry", 0, 0, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
    ]),
    new_message(73, "AssignReplicasToDirs", 0, 0, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        rows("Directories", 0, MAX).of(&[
            field("Id", 0, MAX, Fixed(16)),
            rows("Topics", 0, MAX).of(&[
                field("TopicId", 0, MAX, Fixed(16)),
                rows("Partitions", 0, MAX).of(&[
                    field("PartitionIndex", 0, MAX, Fixed(4)),
                    field("ErrorCode", 0, MAX, Code),
                ]),
            ]),
        ]),
    ]),
    new_message(74, "ListConfigResources", 0, 1, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        rows("ConfigResources", 0, MAX).of(&[
            field("ResourceName", 0, MAX, Text),
            field("ResourceType", 1, MAX, Fixed(1)),
        ]),
    ]),
    new_message(75, "DescribeTopicPartitions", 0, 0, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("Topics", 0, MAX).of(&[
            field("ErrorCode", 0, MAX, Code),
            field("Name", 0, MAX, Text).null_from(0),
            field("TopicId", 0, MAX, Fixed(16)),
            field("IsInternal", 0, MAX, Fixed(1)),
            rows("Partitions", 0, MAX).of(&[
                field("ErrorCode", 0, MAX, Code),
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("LeaderId", 0, MAX, Fixed(4)),
                field("LeaderEpoch", 0, MAX, Fixed(4)),
                field("ReplicaNodes", 0, MAX, List(&Fixed(4))),
                field("IsrNodes", 0, MAX, List(&Fixed(4))),
                field("EligibleLeaderReplicas", 0, MAX, List(&Fixed(4))).null_from(0),
                field("LastKnownElr", 0, MAX, List(&Fixed(4))).null_from(0),
                field("OfflineReplicas", 0, MAX, List(&Fixed(4))),
            ]),
            field("TopicAuthorizedOperations", 0, MAX, Fixed(4)),
        ]),
        record("NextCursor", 0, MAX)
            .of(&[
                field("TopicName", 0, MAX, Text),
                field("PartitionIndex", 0, MAX, Fixed(4)),
            ])
            .null_from(0),
    ]),
    new_message(76, "ShareGroupHeartbeat", 1, 1, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
        field("MemberId", 0, MAX, Text).null_from(0),
        field("MemberEpoch", 0, MAX, Fixed(4)),
        field("HeartbeatIntervalMs", 0, MAX, Fixed(4)),
        record("Assignment", 0, MAX)
            .of(&[rows("TopicPartitions", 0, MAX).of(&[
                field("TopicId", 0, MAX, Fixed(16)),
                field("Partitions", 0, MAX, List(&Fixed(4))),
            ])])
            .null_from(0),
    ]),
    new_message(77, "ShareGroupDescribe", 1, 1, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("Groups", 0, MAX).of(&[
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
            field("GroupId", 0, MAX, Text),
            field("GroupState", 0, MAX, Text),
            field("GroupEpoch", 0, MAX, Fixed(4)),
            field("AssignmentEpoch", 0, MAX, Fixed(4)),
            field("AssignorName", 0, MAX, Text),
            rows("Members", 0, MAX).of(&[
                field("MemberId", 0, MAX, Text),
                field("RackId", 0, MAX, Text).null_from(0),
                field("MemberEpoch", 0, MAX, Fixed(4)),
                field("ClientId", 0, MAX, Text),
                field("ClientHost", 0, MAX, Text),
                field("SubscribedTopicNames", 0, MAX, List(&Text)),
                record("Assignment", 0, MAX).of(&[rows("TopicPartitions", 0, MAX).of(&[
                    field("TopicId", 0, MAX, Fixed(16)),
                    field("TopicName", 0, MAX, Text),
                    field("Partitions", 0, MAX, List(&Fixed(4))),
                ])]),
            ]),
            field("AuthorizedOperations", 0, MAX, Fixed(4)),
        ]),
    ]),
    new_message(78, "ShareFetch", 1, 2, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
        field("AcquisitionLockTimeoutMs", 1, MAX, Fixed(4)),
        rows("Responses", 0, MAX).of(&[
            field("TopicId", 0, MAX, Fixed(16)),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
                field("ErrorMessage", 0, MAX, Text).null_from(0),
                field("AcknowledgeErrorCode", 0, MAX, Fixed(2)),
                field("AcknowledgeErrorMessage", 0, MAX, Text).null_from(0),
                record("CurrentLeader", 0, MAX).of(&[
                    field("LeaderId", 0, MAX, Fixed(4)),
                    field("LeaderEpoch", 0, MAX, Fixed(4)),
                ]),
                field("Records", 0, MAX, Blob),
                rows("AcquiredRecords", 0, MAX).of(&[
                    field("FirstOffset", 0, MAX, Fixed(8)),
                    field("LastOffset", 0, MAX, Fixed(8)),
                    field("DeliveryCount", 0, MAX, Fixed(2)),
                ]),
            ]),
        ]),
        rows("NodeEndpoints", 0, MAX).of(&[
            field("NodeId", 0, MAX, Fixed(4)),
            field("Host", 0, MAX, Text),
            field("Port", 0, MAX, Fixed(4)),
            field("Rack", 0, MAX, Text).null_from(0),
        ]),
    ]),
    new_message(79, "ShareAcknowledge", 1, 2, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
        field("AcquisitionLockTimeoutMs", 2, MAX, Fixed(4)),
        rows("Responses", 0, MAX).of(&[
            field("TopicId", 0, MAX, Fixed(16)),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
                field("ErrorMessage", 0, MAX, Text).null_from(0),
                record("CurrentLeader", 0, MAX).of(&[
                    field("LeaderId", 0, MAX, Fixed(4)),
                    field("LeaderEpoch", 0, MAX, Fixed(4)),
                ]),
            ]),
        ]),
        rows("NodeEndpoints", 0, MAX).of(&[
            field("NodeId", 0, MAX, Fixed(4)),
            field("Host", 0, MAX, Text),
            field("Port", 0, MAX, Fixed(4)),
            field("Rack", 0, MAX, Text).null_from(0),
        ]),
    ]),
];
