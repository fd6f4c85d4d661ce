//! Conversion between classic groups and their records.
//!
//! One `GroupMetadata` record in `__consumer_offsets` contains the whole group and replaces the
//! previous record. It does not store the state: a loaded group is either empty or stable.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::schema::{Reader, Schema, SchemaError};

use super::group::{ClassicGroup, State};
use super::member::Member;
use crate::command::Protocol;
use crate::consumer_protocol::{PROTOCOL_TYPE, Subscription};
use crate::records::{GroupKey, GroupMetadataValue, MemberMetadata, Record};

/// Value of a timestamp that the version of the record does not have.
const NO_TIMESTAMP: i64 = -1;

/// Value of a rebalance timeout that the version of the record does not have.
const NO_TIMEOUT: i32 = -1;

impl ClassicGroup {
    pub fn key(&self) -> GroupKey {
        GroupKey {
            group: self.id.to_string(),
        }
    }

    /// Returns the record of the group. The caller supplies the assignment of each member, because
    /// a new assignment is only stored in the members after its record is committed.
    pub fn metadata_record(&self, assignment: impl Fn(&Member) -> Bytes) -> Record {
        let protocol = self.protocol.as_deref().unwrap_or_default();
        let member_metadata = |member: &Member| MemberMetadata {
            member_id: member.id.to_string(),
            group_instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_timeout: member.rebalance_timeout_ms,
            session_timeout: member.session_timeout_ms,
            subscription: member.metadata(protocol),
            assignment: assignment(member),
        };

        let value = GroupMetadataValue {
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.as_deref().map(str::to_owned),
            current_state_timestamp: self.state_since_ms.unwrap_or(NO_TIMESTAMP),
            members: self.members().map(member_metadata).collect(),
        };
        Record::GroupMetadata(self.key(), Some(value))
    }

    /// Returns the first record of a group. It contains no members, even if some have joined:
    /// members are only persisted with an assignment.
    pub fn creation_record(&self) -> Record {
        let value = GroupMetadataValue {
            current_state_timestamp: self.state_since_ms.unwrap_or(NO_TIMESTAMP),
            ..GroupMetadataValue::default()
        };
        Record::GroupMetadata(self.key(), Some(value))
    }

    /// Restores the group from its record. A group with members is stable.
    pub fn from_record(id: Arc<str>, value: GroupMetadataValue, now_ms: i64) -> Self {
        let mut group = Self::new(id, now_ms);
        let protocol = value.protocol.clone().unwrap_or_default();
        for member in value.members {
            group.add(loaded_member(member, &protocol), &value.protocol_type);
        }

        let has_members = group.members().len() > 0;
        group.state = if has_members {
            State::Stable
        } else {
            State::Empty
        };
        group.state_since_ms = match value.current_state_timestamp {
            NO_TIMESTAMP => None,
            timestamp_ms => Some(timestamp_ms),
        };

        group.generation = value.generation;
        group.protocol_type = Some(value.protocol_type).filter(|name| !name.is_empty());
        group.protocol = value.protocol;

        // A record with members but without a leader was written when a consumer group was
        // converted to a classic group. Its members must rejoin to receive an assignment.
        group.is_unassigned = has_members && value.leader.is_none();

        // `add` has made the first member the leader, which applies if the record names none.
        if let Some(leader) = value.leader {
            group.leader = Some(leader.into());
        }

        group.subscribed_topics = group.parse_subscribed_topics();
        group
    }

    /// Creates a classic group from a consumer group. It is stable, and the group epoch becomes its
    /// generation.
    pub fn from_consumer_group(
        id: Arc<str>,
        generation: i32,
        members: Vec<Member>,
        now_ms: i64,
    ) -> Self {
        let mut group = Self::new(id, now_ms);
        for member in members {
            group.add(member, PROTOCOL_TYPE);
        }

        group.state = State::Stable;
        group.generation = generation;
        group.protocol = group.select_protocol();
        group.subscribed_topics = group.parse_subscribed_topics();
        group
    }

    /// Starts the next generation. Without members, the group becomes empty.
    pub fn init_next_generation(&mut self, now_ms: i64) {
        self.generation += 1;

        if self.members().len() == 0 {
            self.protocol = None;
            self.transition_to(State::Empty, now_ms);
        } else {
            self.protocol = self.select_protocol();
            self.transition_to(State::CompletingRebalance, now_ms);
        }

        self.subscribed_topics = self.parse_subscribed_topics();
        self.pending_sync.clear();
    }

    /// Returns the topics of all members, or `None` if the group does not use the consumer protocol
    /// or a subscription cannot be parsed.
    fn parse_subscribed_topics(&self) -> Option<BTreeSet<String>> {
        if !self.uses_consumer_protocol() {
            return None;
        }

        if self.members().len() == 0 {
            return Some(BTreeSet::new());
        }

        let protocol = self.protocol.as_deref()?;
        let mut topics = BTreeSet::new();
        for member in self.members() {
            let member_topics = subscribed_topics(&member.metadata(protocol)).ok()?;
            topics.extend(member_topics);
        }
        Some(topics)
    }
}

/// Restores a member. The record has only its metadata for the selected protocol, so the member
/// supports no other protocol until it rejoins.
fn loaded_member(member: MemberMetadata, protocol: &str) -> Member {
    // Before the rebalance timeout existed, the session timeout also limited a rebalance.
    let rebalance_timeout_ms = match member.rebalance_timeout {
        NO_TIMEOUT => member.session_timeout,
        timeout_ms => timeout_ms,
    };

    Member {
        id: member.member_id.into(),
        instance_id: member.group_instance_id,
        client_id: member.client_id,
        client_host: member.client_host,
        rebalance_timeout_ms,
        session_timeout_ms: member.session_timeout,
        protocols: vec![Protocol {
            name: protocol.to_owned(),
            metadata: member.subscription,
        }],
        assignment: member.assignment,
        awaiting_join: None,
        awaiting_sync: None,
        is_new: false,
    }
}

/// Returns the topics of a subscription. All versions start with the topics, so it is decoded as
/// version 0.
fn subscribed_topics(metadata: &[u8]) -> Result<Vec<String>, SchemaError> {
    let mut reader = Reader::new(metadata);
    let _version = reader.i16()?;
    Ok(Subscription::decode(&mut reader, 0)?.topics)
}
