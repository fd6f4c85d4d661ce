//! Structure of the responses with API keys 80-99. Written by `generate.py`.

use crate::schema::Kind::{Code, Fixed, List, Text};
use crate::schema::{MAX, Message, field, new_message, record, rows};

pub const MESSAGES: &[Message] = &[
    new_message(80, "AddRaftVoter", 0, 1, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
    ]),
    new_message(81, "RemoveRaftVoter", 0, 0, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
    ]),
    new_message(82, "UpdateRaftVoter", 0, 0, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        record("CurrentLeader", 0, MAX)
            .of(&[
                field("LeaderId", 0, MAX, Fixed(4)),
                field("LeaderEpoch", 0, MAX, Fixed(4)),
                field("Host", 0, MAX, Text),
                field("Port", 0, MAX, Fixed(4)),
            ])
            .tagged(0),
    ]),
    new_message(83, "InitializeShareGroupState", 0, 0, 0).of(&[rows("Results", 0, MAX).of(&[
        field("TopicId", 0, MAX, Fixed(16)),
        rows("Partitions", 0, MAX).of(&[
            field("Partition", 0, MAX, Fixed(4)),
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
        ]),
    ])]),
    new_message(84, "ReadShareGroupState", 0, 0, 0).of(&[rows("Results", 0, MAX).of(&[
        field("TopicId", 0, MAX, Fixed(16)),
        rows("Partitions", 0, MAX).of(&[
            field("Partition", 0, MAX, Fixed(4)),
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
            field("StateEpoch", 0, MAX, Fixed(4)),
            field("StartOffset", 0, MAX, Fixed(8)),
            rows("StateBatches", 0, MAX).of(&[
                field("FirstOffset", 0, MAX, Fixed(8)),
                field("LastOffset", 0, MAX, Fixed(8)),
                field("DeliveryState", 0, MAX, Fixed(1)),
                field("DeliveryCount", 0, MAX, Fixed(2)),
            ]),
        ]),
    ])]),
    new_message(85, "WriteShareGroupState", 0, 1, 0).of(&[rows("Results", 0, MAX).of(&[
        field("TopicId", 0, MAX, Fixed(16)),
        rows("Partitions", 0, MAX).of(&[
            field("Partition", 0, MAX, Fixed(4)),
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
        ]),
    ])]),
    new_message(86, "DeleteShareGroupState", 0, 0, 0).of(&[rows("Results", 0, MAX).of(&[
        field("TopicId", 0, MAX, Fixed(16)),
        rows("Partitions", 0, MAX).of(&[
            field("Partition", 0, MAX, Fixed(4)),
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
        ]),
    ])]),
    new_message(87, "ReadShareGroupStateSummary", 0, 1, 0).of(&[rows("Results", 0, MAX).of(&[
        field("TopicId", 0, MAX, Fixed(16)),
        rows("Partitions", 0, MAX).of(&[
            field("Partition", 0, MAX, Fixed(4)),
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
            field("StateEpoch", 0, MAX, Fixed(4)),
            field("LeaderEpoch", 0, MAX, Fixed(4)),
            field("StartOffset", 0, MAX, Fixed(8)),
            field("DeliveryCompleteCount", 1, MAX, Fixed(4)),
        ]),
    ])]),
    new_message(88, "StreamsGroupHeartbeat", 0, 1, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
        field("MemberId", 0, MAX, Text),
        field("MemberEpoch", 0, MAX, Fixed(4)),
        field("HeartbeatIntervalMs", 0, MAX, Fixed(4)),
        field("AcceptableRecoveryLagLegacy", 0, 0, Fixed(4)),
        field("TaskOffsetIntervalMs", 0, MAX, Fixed(4)),
        field("AcceptableRecoveryLag", 1, MAX, Fixed(8)),
        rows("Status", 0, MAX)
            .of(&[
                field("StatusCode", 0, MAX, Fixed(1)),
                field("StatusDetail", 0, MAX, Text),
            ])
            .null_from(0),
        rows("ActiveTasks", 0, MAX)
            .of(&[
                field("SubtopologyId", 0, MAX, Text),
                field("Partitions", 0, MAX, List(&Fixed(4))),
            ])
            .null_from(0),
        rows("StandbyTasks", 0, MAX)
            .of(&[
                field("SubtopologyId", 0, MAX, Text),
                field("Partitions", 0, MAX, List(&Fixed(4))),
            ])
            .null_from(0),
        rows("WarmupTasks", 0, MAX)
            .of(&[
                field("SubtopologyId", 0, MAX, Text),
                field("Partitions", 0, MAX, List(&Fixed(4))),
            ])
            .null_from(0),
        field("TopologyDescriptionRequired", 1, MAX, Fixed(1)),
        field("EndpointInformationEpoch", 0, MAX, Fixed(4)),
        rows("PartitionsByUserEndpoint", 0, MAX)
            .of(&[
                record("UserEndpoint", 0, MAX)
                    .of(&[field("Host", 0, MAX, Text), field("Port", 0, MAX, Fixed(2))]),
                rows("ActivePartitions", 0, MAX).of(&[
                    field("Topic", 0, MAX, Text),
                    field("Partitions", 0, MAX, List(&Fixed(4))),
                ]),
                rows("StandbyPartitions", 0, MAX).of(&[
                    field("Topic", 0, MAX, Text),
                    field("Partitions", 0, MAX, List(&Fixed(4))),
                ]),
            ])
            .null_from(0),
    ]),
    new_message(89, "StreamsGroupDescribe", 0, 1, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("Groups", 0, MAX).of(&[
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
            field("GroupId", 0, MAX, Text),
            field("GroupState", 0, MAX, Text),
            field("GroupEpoch", 0, MAX, Fixed(4)),
            field("AssignmentEpoch", 0, MAX, Fixed(4)),
            record("Topology", 0, MAX)
                .of(&[
                    field("Epoch", 0, MAX, Fixed(4)),
                    rows("Subtopologies", 0, MAX)
                        .of(&[
                            field("SubtopologyId", 0, MAX, Text),
                            field("SourceTopics", 0, MAX, List(&Text)),
                            field("RepartitionSinkTopics", 0, MAX, List(&Text)),
                            rows("StateChangelogTopics", 0, MAX).of(&[
                                field("Name", 0, MAX, Text),
                                field("Partitions", 0, MAX, Fixed(4)),
                                field("ReplicationFactor", 0, MAX, Fixed(2)),
                                rows("TopicConfigs", 0, MAX).of(&[
                                    field("Key", 0, MAX, Text),
                                    field("Value", 0, MAX, Text),
                                ]),
                            ]),
                            rows("RepartitionSourceTopics", 0, MAX).of(&[
                                field("Name", 0, MAX, Text),
                                field("Partitions", 0, MAX, Fixed(4)),
                                field("ReplicationFactor", 0, MAX, Fixed(2)),
                                rows("TopicConfigs", 0, MAX).of(&[
                                    field("Key", 0, MAX, Text),
                                    field("Value", 0, MAX, Text),
                                ]),
                            ]),
                        ])
                        .null_from(0),
                ])
                .null_from(0),
            rows("Members", 0, MAX).of(&[
                field("MemberId", 0, MAX, Text),
                field("MemberEpoch", 0, MAX, Fixed(4)),
                field("InstanceId", 0, MAX, Text).null_from(0),
                field("RackId", 0, MAX, Text).null_from(0),
                field("ClientId", 0, MAX, Text),
                field("ClientHost", 0, MAX, Text),
                field("TopologyEpoch", 0, MAX, Fixed(4)),
                field("ProcessId", 0, MAX, Text),
                record("UserEndpoint", 0, MAX)
                    .of(&[field("Host", 0, MAX, Text), field("Port", 0, MAX, Fixed(2))])
                    .null_from(0),
                rows("ClientTags", 0, MAX)
                    .of(&[field("Key", 0, MAX, Text), field("Value", 0, MAX, Text)]),
                rows("TaskOffsets", 0, MAX).of(&[
                    field("SubtopologyId", 0, MAX, Text),
                    field("Partition", 0, MAX, Fixed(4)),
                    field("Offset", 0, MAX, Fixed(8)),
                ]),
                rows("TaskEndOffsets", 0, MAX).of(&[
                    field("SubtopologyId", 0, MAX, Text),
                    field("Partition", 0, MAX, Fixed(4)),
                    field("Offset", 0, MAX, Fixed(8)),
                ]),
                record("Assignment", 0, MAX).of(&[
                    rows("ActiveTasks", 0, MAX).of(&[
                        field("SubtopologyId", 0, MAX, Text),
                        field("Partitions", 0, MAX, List(&Fixed(4))),
                    ]),
                    rows("StandbyTasks", 0, MAX).of(&[
                        field("SubtopologyId", 0, MAX, Text),
                        field("Partitions", 0, MAX, List(&Fixed(4))),
                    ]),
                    rows("WarmupTasks", 0, MAX).of(&[
                        field("SubtopologyId", 0, MAX, Text),
                        field("Partitions", 0, MAX, List(&Fixed(4))),
                    ]),
                ]),
                record("TargetAssignment", 0, MAX).of(&[
                    rows("ActiveTasks", 0, MAX).of(&[
                        field("SubtopologyId", 0, MAX, Text),
                        field("Partitions", 0, MAX, List(&Fixed(4))),
                    ]),
                    rows("StandbyTasks", 0, MAX).of(&[
                        field("SubtopologyId", 0, MAX, Text),
                        field("Partitions", 0, MAX, List(&Fixed(4))),
                    ]),
                    rows("WarmupTasks", 0, MAX).of(&[
                        field("SubtopologyId", 0, MAX, Text),
                        field("Partitions", 0, MAX, List(&Fixed(4))),
                    ]),
                ]),
                field("IsClassic", 0, MAX, Fixed(1)),
            ]),
            field("AuthorizedOperations", 0, MAX, Fixed(4)),
            record("TopologyDescription", 1, MAX)
                .of(&[
                    rows("Subtopologies", 1, MAX).of(&[
                        field("SubtopologyId", 1, MAX, Text),
                        rows("Nodes", 1, MAX).of(&[
                            field("Name", 1, MAX, Text),
                            field("NodeType", 1, MAX, Fixed(1)),
                            field("SourceTopics", 1, MAX, List(&Text)),
                            field("SinkTopic", 1, MAX, Text).null_from(1),
                            field("Stores", 1, MAX, List(&Text)),
                            field("Successors", 1, MAX, List(&Text)),
                        ]),
                    ]),
                    rows("GlobalStores", 1, MAX).of(&[
                        record("Source", 1, MAX).of(&[
                            field("Name", 1, MAX, Text),
                            field("NodeType", 1, MAX, Fixed(1)),
                            field("SourceTopics", 1, MAX, List(&Text)),
                            field("SinkTopic", 1, MAX, Text).null_from(1),
                            field("Stores", 1, MAX, List(&Text)),
                            field("Successors", 1, MAX, List(&Text)),
                        ]),
                        record("Processor", 1, MAX).of(&[
                            field("Name", 1, MAX, Text),
                            field("NodeType", 1, MAX, Fixed(1)),
                            field("SourceTopics", 1, MAX, List(&Text)),
                            field("SinkTopic", 1, MAX, Text).null_from(1),
                            field("Stores", 1, MAX, List(&Text)),
                            field("Successors", 1, MAX, List(&Text)),
                        ]),
                    ]),
                ])
                .null_from(1),
            field("TopologyDescriptionStatus", 1, MAX, Fixed(1)),
            field("AssignorName", 1, MAX, Text).null_from(1),
        ]),
    ]),
    new_message(90, "DescribeShareGroupOffsets", 0, 1, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        rows("Groups", 0, MAX).of(&[
            field("GroupId", 0, MAX, Text),
            rows("Topics", 0, MAX).of(&[
                field("TopicName", 0, MAX, Text),
                field("TopicId", 0, MAX, Fixed(16)),
                rows("Partitions", 0, MAX).of(&[
                    field("PartitionIndex", 0, MAX, Fixed(4)),
                    field("StartOffset", 0, MAX, Fixed(8)),
                    field("LeaderEpoch", 0, MAX, Fixed(4)),
                    field("Lag", 1, MAX, Fixed(8)),
                    field("ErrorCode", 0, MAX, Code),
                    field("ErrorMessage", 0, MAX, Text).null_from(0),
                ]),
            ]),
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
        ]),
    ]),
    new_message(91, "AlterShareGroupOffsets", 0, 0, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
        rows("Responses", 0, MAX).of(&[
            field("TopicName", 0, MAX, Text),
            field("TopicId", 0, MAX, Fixed(16)),
            rows("Partitions", 0, MAX).of(&[
                field("PartitionIndex", 0, MAX, Fixed(4)),
                field("ErrorCode", 0, MAX, Code),
                field("ErrorMessage", 0, MAX, Text).null_from(0),
            ]),
        ]),
    ]),
    new_message(92, "DeleteShareGroupOffsets", 0, 0, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
        rows("Responses", 0, MAX).of(&[
            field("TopicName", 0, MAX, Text),
            field("TopicId", 0, MAX, Fixed(16)),
            field("ErrorCode", 0, MAX, Code),
            field("ErrorMessage", 0, MAX, Text).null_from(0),
        ]),
    ]),
    new_message(93, "StreamsGroupTopologyDescriptionUpdate", 0, 0, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
    ]),
    new_message(94, "UnregisterController", 0, 0, 0).of(&[
        field("ThrottleTimeMs", 0, MAX, Fixed(4)),
        field("ErrorCode", 0, MAX, Code),
        field("ErrorMessage", 0, MAX, Text).null_from(0),
    ]),
];
