//! A member of a classic group that behaves like a consumer: JoinGroup, SyncGroup, Heartbeat and
//! LeaveGroup. The group leader uses the range assignor.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, HeartbeatRequest, JoinGroupRequest,
    JoinGroupResponse, LeaveGroupRequest, SyncGroupRequest, TopicName,
};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};

use crate::board::MemberState;
use crate::connection::Connection;
use crate::errors;
use crate::member::MemberConfig;

const JOIN_GROUP_VERSION: i16 = 9;
const SYNC_GROUP_VERSION: i16 = 5;
const HEARTBEAT_VERSION: i16 = 4;
const LEAVE_GROUP_VERSION: i16 = 5;
const SUBSCRIPTION_VERSION: i16 = 3;
const ASSIGNMENT_VERSION: i16 = 3;

const PROTOCOL_TYPE: StrBytes = StrBytes::from_static_str("consumer");
const PROTOCOL_NAME: StrBytes = StrBytes::from_static_str("range");

const SESSION_TIMEOUT_MS: i32 = 45_000;
const REBALANCE_TIMEOUT_MS: i32 = 300_000;
/// Kafka's default for `heartbeat.interval.ms`.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);

pub struct ClassicMember {
    pub member_id: StrBytes,
    pub generation: i32,
    /// Indexes of the assigned partitions.
    pub assigned: Vec<i32>,
    /// The encoded subscription, which every JoinGroup request contains.
    subscription: Bytes,
}

impl ClassicMember {
    pub fn new(config: &MemberConfig) -> Result<Self> {
        let subscription =
            ConsumerProtocolSubscription::default().with_topics(vec![config.topic.clone()]);

        Ok(Self {
            member_id: StrBytes::new(),
            generation: -1,
            assigned: Vec::new(),
            subscription: encode_versioned(&subscription, SUBSCRIPTION_VERSION)?,
        })
    }

    /// Joins the group and waits for an assignment.
    pub async fn join(
        &mut self,
        connection: &mut Connection,
        config: &MemberConfig,
    ) -> Result<MemberState> {
        loop {
            let joined = self.join_group(connection, config).await?;
            self.generation = joined.generation_id;

            let assignments = if joined.leader == self.member_id {
                assign_ranges(joined.members, config)?
            } else {
                Vec::new()
            };
            let request = SyncGroupRequest::default()
                .with_group_id(config.group.clone())
                .with_generation_id(self.generation)
                .with_member_id(self.member_id.clone())
                .with_protocol_type(Some(PROTOCOL_TYPE))
                .with_protocol_name(Some(PROTOCOL_NAME))
                .with_assignments(assignments);

            let mut synced = connection.call(SYNC_GROUP_VERSION, &request).await?;
            if synced.error_code == errors::NONE {
                self.assigned = decode_assignment(&mut synced.assignment)?;
                return Ok(self.member_state());
            }
            self.recover(synced.error_code).await?;
        }
    }

    /// Sends JoinGroup requests until one succeeds.
    async fn join_group(
        &mut self,
        connection: &mut Connection,
        config: &MemberConfig,
    ) -> Result<JoinGroupResponse> {
        loop {
            let protocol = JoinGroupRequestProtocol::default()
                .with_name(PROTOCOL_NAME)
                .with_metadata(self.subscription.clone());
            let request = JoinGroupRequest::default()
                .with_group_id(config.group.clone())
                .with_session_timeout_ms(SESSION_TIMEOUT_MS)
                .with_rebalance_timeout_ms(REBALANCE_TIMEOUT_MS)
                .with_member_id(self.member_id.clone())
                .with_protocol_type(PROTOCOL_TYPE)
                .with_protocols(vec![protocol]);

            let response = connection.call(JOIN_GROUP_VERSION, &request).await?;
            match response.error_code {
                errors::NONE => return Ok(response),
                // The first request only obtains a member id (KIP-394).
                errors::MEMBER_ID_REQUIRED => self.member_id = response.member_id,
                error => self.recover(error).await?,
            }
        }
    }

    /// Sends a heartbeat, and rejoins if the response requires a rebalance.
    pub async fn heartbeat(
        &mut self,
        connection: &mut Connection,
        config: &MemberConfig,
    ) -> Result<MemberState> {
        let request = HeartbeatRequest::default()
            .with_group_id(config.group.clone())
            .with_generation_id(self.generation)
            .with_member_id(self.member_id.clone());

        let error = connection
            .call(HEARTBEAT_VERSION, &request)
            .await?
            .error_code;
        if error == errors::NONE {
            return Ok(self.member_state());
        }

        self.recover(error).await?;
        self.join(connection, config).await
    }

    pub async fn leave(
        &mut self,
        connection: &mut Connection,
        config: &MemberConfig,
    ) -> Result<()> {
        let member_id = std::mem::take(&mut self.member_id);
        let member = MemberIdentity::default().with_member_id(member_id);
        let request = LeaveGroupRequest::default()
            .with_group_id(config.group.clone())
            .with_members(vec![member]);

        match connection
            .call(LEAVE_GROUP_VERSION, &request)
            .await?
            .error_code
        {
            errors::NONE => Ok(()),
            error => bail!("LeaveGroup: error {error}"),
        }
    }

    fn member_state(&self) -> MemberState {
        MemberState {
            epoch: self.generation,
            partitions: self.assigned.len(),
        }
    }

    /// Prepares the member to rejoin after an error, as a Kafka consumer does: for example, it
    /// discards an unknown member id.
    async fn recover(&mut self, error: i16) -> Result<()> {
        match error {
            errors::REBALANCE_IN_PROGRESS | errors::ILLEGAL_GENERATION => {}
            errors::UNKNOWN_MEMBER_ID => self.member_id = StrBytes::new(),
            errors::COORDINATOR_LOAD_IN_PROGRESS
            | errors::COORDINATOR_NOT_AVAILABLE
            | errors::NOT_COORDINATOR => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            other => bail!("a member of a classic group received error {other}"),
        }
        Ok(())
    }
}

/// Range assignor for one topic: contiguous ranges in the order of the member ids, as even as
/// possible.
fn assign_ranges(
    mut members: Vec<JoinGroupResponseMember>,
    config: &MemberConfig,
) -> Result<Vec<SyncGroupRequestAssignment>> {
    members.sort_by(|a, b| a.member_id.cmp(&b.member_id));
    let count = i32::try_from(members.len())?;
    let partitions_per_member = config.partitions / count;
    let members_with_extra = config.partitions % count;

    let mut start = 0;
    let mut assignments = Vec::with_capacity(members.len());
    for (index, member) in (0..).zip(members) {
        let end = start + partitions_per_member + i32::from(index < members_with_extra);
        let assignment = SyncGroupRequestAssignment::default()
            .with_member_id(member.member_id)
            .with_assignment(encode_assignment(&config.topic, start..end)?);
        assignments.push(assignment);
        start = end;
    }
    Ok(assignments)
}

fn encode_assignment(topic: &StrBytes, partitions: Range<i32>) -> Result<Bytes> {
    let mut assignment = ConsumerProtocolAssignment::default();
    if !partitions.is_empty() {
        let topic = TopicPartition::default()
            .with_topic(TopicName(topic.clone()))
            .with_partitions(partitions.collect());
        assignment.assigned_partitions = vec![topic];
    }
    encode_versioned(&assignment, ASSIGNMENT_VERSION)
}

/// Encodes a message of the consumer protocol, which begins with its version.
fn encode_versioned(message: &impl Encodable, version: i16) -> Result<Bytes> {
    let mut bytes = BytesMut::new();
    bytes.put_i16(version);
    message.encode(&mut bytes, version)?;
    Ok(bytes.freeze())
}

/// Returns the partitions of an encoded assignment, which may be empty.
fn decode_assignment(bytes: &mut Bytes) -> Result<Vec<i32>> {
    if bytes.len() < size_of::<i16>() {
        return Ok(Vec::new());
    }

    let version = bytes.get_i16();
    let assignment = ConsumerProtocolAssignment::decode(bytes, version)?;
    let topics = assignment.assigned_partitions.into_iter();
    Ok(topics.flat_map(|topic| topic.partitions).collect())
}
