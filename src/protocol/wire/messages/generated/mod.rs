//! Messages of Apache Kafka 4.4.0. Written by `generate.py`.

pub mod add_raft_voter;
pub mod api_versions;
pub mod broker_heartbeat;
pub mod delete_groups;
pub mod delete_share_group_state;
pub mod describe_log_dirs;
pub mod describe_share_group_offsets;
pub mod initialize_share_group_state;
pub mod offset_commit;
pub mod offset_fetch;
pub mod read_share_group_state;
pub mod read_share_group_state_summary;
pub mod share_acknowledge;
pub mod share_fetch;
pub mod streams_group_describe;
pub mod streams_group_heartbeat;
pub mod streams_group_topology_description_update;
pub mod txn_offset_commit;
pub mod unregister_controller;
pub mod write_share_group_state;
pub mod write_txn_markers;

generated_requests! {
    8 offset_commit OffsetCommitRequest => kafka_protocol::messages::OffsetCommitResponse;
    9 offset_fetch OffsetFetchRequest => kafka_protocol::messages::OffsetFetchResponse;
    18 api_versions ApiVersionsRequest => kafka_protocol::messages::ApiVersionsResponse;
    27 write_txn_markers WriteTxnMarkersRequest => kafka_protocol::messages::WriteTxnMarkersResponse;
    28 txn_offset_commit TxnOffsetCommitRequest => txn_offset_commit::TxnOffsetCommitResponse;
    63 broker_heartbeat BrokerHeartbeatRequest => kafka_protocol::messages::BrokerHeartbeatResponse;
    78 share_fetch ShareFetchRequest => kafka_protocol::messages::ShareFetchResponse;
    79 share_acknowledge ShareAcknowledgeRequest => share_acknowledge::ShareAcknowledgeResponse;
    80 add_raft_voter AddRaftVoterRequest => kafka_protocol::messages::AddRaftVoterResponse;
    83 initialize_share_group_state InitializeShareGroupStateRequest => initialize_share_group_state::InitializeShareGroupStateResponse;
    84 read_share_group_state ReadShareGroupStateRequest => read_share_group_state::ReadShareGroupStateResponse;
    85 write_share_group_state WriteShareGroupStateRequest => write_share_group_state::WriteShareGroupStateResponse;
    86 delete_share_group_state DeleteShareGroupStateRequest => delete_share_group_state::DeleteShareGroupStateResponse;
    87 read_share_group_state_summary ReadShareGroupStateSummaryRequest => read_share_group_state_summary::ReadShareGroupStateSummaryResponse;
    88 streams_group_heartbeat StreamsGroupHeartbeatRequest => streams_group_heartbeat::StreamsGroupHeartbeatResponse;
    89 streams_group_describe StreamsGroupDescribeRequest => streams_group_describe::StreamsGroupDescribeResponse;
    93 streams_group_topology_description_update StreamsGroupTopologyDescriptionUpdateRequest => streams_group_topology_description_update::StreamsGroupTopologyDescriptionUpdateResponse;
    94 unregister_controller UnregisterControllerRequest => unregister_controller::UnregisterControllerResponse;
}

generated_responses! {
    28 txn_offset_commit TxnOffsetCommitResponse;
    35 describe_log_dirs DescribeLogDirsResponse;
    42 delete_groups DeleteGroupsResponse;
    79 share_acknowledge ShareAcknowledgeResponse;
    83 initialize_share_group_state InitializeShareGroupStateResponse;
    84 read_share_group_state ReadShareGroupStateResponse;
    85 write_share_group_state WriteShareGroupStateResponse;
    86 delete_share_group_state DeleteShareGroupStateResponse;
    87 read_share_group_state_summary ReadShareGroupStateSummaryResponse;
    88 streams_group_heartbeat StreamsGroupHeartbeatResponse;
    89 streams_group_describe StreamsGroupDescribeResponse;
    90 describe_share_group_offsets DescribeShareGroupOffsetsResponse;
    93 streams_group_topology_description_update StreamsGroupTopologyDescriptionUpdateResponse;
    94 unregister_controller UnregisterControllerResponse;
}
