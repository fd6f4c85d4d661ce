//! The requests of the load, reduced to the fields that the checks need.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use kafka_protocol::messages::{
    ApiKey, ConsumerGroupHeartbeatRequest, DeleteGroupsRequest, HeartbeatRequest, JoinGroupRequest,
    LeaveGroupRequest, OffsetCommitRequest, OffsetDeleteRequest, OffsetFetchRequest,
    SyncGroupRequest, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::StrBytes;
use ottla_coordinator::consumer_protocol::{self, Subscription};

use super::state::{Offset, known_group, named};
use crate::load::members::{GROUP, JOIN_EPOCH, Partition, Partitions, decode_assignment, flatten};
use crate::observer::{Metadata, Request};

#[derive(Debug)]
pub struct Call {
    pub group: &'static str,
    /// Empty for a client that is not a member, or not yet.
    pub member: String,
    pub instance: Option<String>,
    /// The generation or the member epoch.
    pub epoch: i32,
    pub body: Body,
}

#[derive(Debug)]
pub enum Body {
    Join {
        topics: BTreeSet<String>,
        owned: Partitions,
    },
    Sync(BTreeMap<String, Partitions>),
    Heartbeat,
    Leave,
    ConsumerHeartbeat {
        /// The load sends the topics only in a request that has all fields.
        topics: Option<BTreeSet<String>>,
        owned: Option<Partitions>,
    },
    Commit {
        is_transactional: bool,
        offsets: BTreeMap<Partition, Offset>,
    },
    Fetch {
        requires_stable: bool,
        /// `None` selects all partitions that have an offset.
        partitions: Option<Partitions>,
    },
    DeleteGroup,
    DeleteOffset(Partition),
    DescribeClassic,
    DescribeConsumer,
}

impl Call {
    /// Returns `None` for a request that is not addressed to the group coordinator.
    pub fn decode(request: &Request, metadata: &Metadata) -> Result<Option<Self>> {
        let call = match ApiKey::try_from(request.header.api_key) {
            Ok(ApiKey::JoinGroup) => join(request.decode()?)?,
            Ok(ApiKey::SyncGroup) => sync(request.decode()?)?,
            Ok(ApiKey::Heartbeat) => heartbeat(request.decode()?),
            Ok(ApiKey::LeaveGroup) => leave(request.decode()?)?,
            Ok(ApiKey::ConsumerGroupHeartbeat) => consumer_heartbeat(request.decode()?, metadata),
            Ok(ApiKey::OffsetCommit) => commit(request.decode()?)?,
            Ok(ApiKey::TxnOffsetCommit) => transactional_commit(request.decode()?),
            Ok(ApiKey::OffsetFetch) => fetch(request.decode()?)?,
            Ok(ApiKey::DeleteGroups) => delete_group(request.decode()?)?,
            Ok(ApiKey::OffsetDelete) => delete_offset(request.decode()?)?,
            Ok(ApiKey::DescribeGroups) => Self::new(Body::DescribeClassic),
            Ok(ApiKey::ConsumerGroupDescribe) => Self::new(Body::DescribeConsumer),
            _ => return Ok(None),
        };
        Ok(Some(call))
    }

    /// Returns whether the request may take an instance id from the member that has it.
    pub fn claims_instance(&self) -> bool {
        let is_new = match self.body {
            Body::Join { .. } | Body::Leave => self.member.is_empty(),
            Body::ConsumerHeartbeat { .. } => self.epoch == JOIN_EPOCH,
            _ => false,
        };
        is_new && self.instance.is_some()
    }

    fn new(body: Body) -> Self {
        Self {
            group: GROUP,
            member: String::new(),
            instance: None,
            epoch: -1,
            body,
        }
    }

    fn sent_by(self, member: &str, instance: Option<&StrBytes>, epoch: i32) -> Self {
        Self {
            member: member.to_owned(),
            instance: instance.map(ToString::to_string),
            epoch,
            ..self
        }
    }

    fn for_group(self, id: &str) -> Result<Self> {
        let group = known_group(id).context("a request is for another group")?;
        Ok(Self { group, ..self })
    }
}

/// Converts the fields of an offset in a request or a response.
pub fn offset(offset: i64, leader_epoch: i32, metadata: Option<&StrBytes>) -> Offset {
    Offset {
        offset,
        leader_epoch,
        metadata: metadata.map(ToString::to_string).unwrap_or_default(),
    }
}

/// Returns the first entry of a message, which is the only one in the messages of the load.
pub fn only<T>(entries: &[T]) -> Result<&T> {
    entries.first().context("a message lacks an entry")
}

fn join(request: JoinGroupRequest) -> Result<Call> {
    let metadata = &only(&request.protocols)?.metadata;
    let (_version, subscription) = consumer_protocol::decode::<Subscription>(metadata)?;

    let call = Call::new(Body::Join {
        owned: flatten(&subscription.owned_partitions),
        topics: subscription.topics.into_iter().collect(),
    });
    Ok(call.sent_by(&request.member_id, request.group_instance_id.as_ref(), -1))
}

fn sync(request: SyncGroupRequest) -> Result<Call> {
    let mut assignments = BTreeMap::new();
    for entry in &request.assignments {
        let partitions = decode_assignment(&entry.assignment)?;
        assignments.insert(entry.member_id.to_string(), partitions);
    }

    let instance = request.group_instance_id.as_ref();
    let call = Call::new(Body::Sync(assignments));
    Ok(call.sent_by(&request.member_id, instance, request.generation_id))
}

fn heartbeat(request: HeartbeatRequest) -> Call {
    let instance = request.group_instance_id.as_ref();
    Call::new(Body::Heartbeat).sent_by(&request.member_id, instance, request.generation_id)
}

fn leave(request: LeaveGroupRequest) -> Result<Call> {
    let member = only(&request.members)?;
    let instance = member.group_instance_id.as_ref();
    Ok(Call::new(Body::Leave).sent_by(&member.member_id, instance, -1))
}

fn consumer_heartbeat(request: ConsumerGroupHeartbeatRequest, metadata: &Metadata) -> Call {
    let topics = request.subscribed_topic_names.map(|names| {
        let names = names.iter();
        names.map(|name| name.to_string()).collect()
    });
    let owned = request.topic_partitions.map(|topics| {
        let topics = topics.iter();
        topics
            .flat_map(|topic| named(metadata, topic.topic_id, &topic.partitions))
            .collect()
    });

    let call = Call::new(Body::ConsumerHeartbeat { topics, owned });
    call.sent_by(
        &request.member_id,
        request.instance_id.as_ref(),
        request.member_epoch,
    )
}

fn commit(request: OffsetCommitRequest) -> Result<Call> {
    let mut offsets = BTreeMap::new();
    for topic in &request.topics {
        for entry in &topic.partitions {
            let metadata = entry.committed_metadata.as_ref();
            let value = offset(
                entry.committed_offset,
                entry.committed_leader_epoch,
                metadata,
            );
            offsets.insert((topic.name.to_string(), entry.partition_index), value);
        }
    }

    let call = Call::new(Body::Commit {
        is_transactional: false,
        offsets,
    });
    let epoch = request.generation_id_or_member_epoch;
    call.sent_by(
        &request.member_id,
        request.group_instance_id.as_ref(),
        epoch,
    )
    .for_group(&request.group_id)
}

fn transactional_commit(request: TxnOffsetCommitRequest) -> Call {
    let mut offsets = BTreeMap::new();
    for topic in &request.topics {
        for entry in &topic.partitions {
            let metadata = entry.committed_metadata.as_ref();
            let value = offset(
                entry.committed_offset,
                entry.committed_leader_epoch,
                metadata,
            );
            offsets.insert((topic.name.to_string(), entry.partition_index), value);
        }
    }

    let call = Call::new(Body::Commit {
        is_transactional: true,
        offsets,
    });
    let instance = request.group_instance_id.as_ref();
    call.sent_by(
        &request.member_id,
        instance,
        request.generation_id_or_member_epoch,
    )
}

fn fetch(request: OffsetFetchRequest) -> Result<Call> {
    let entry = only(&request.groups)?;
    let partitions = entry.topics.as_ref().map(|topics| {
        let mut partitions = Partitions::new();
        for topic in topics {
            let with_name = |index: &i32| (topic.name.to_string(), *index);
            partitions.extend(topic.partition_indexes.iter().map(with_name));
        }
        partitions
    });

    let call = Call::new(Body::Fetch {
        requires_stable: request.require_stable,
        partitions,
    });
    let member = entry.member_id.as_deref().unwrap_or_default();
    call.sent_by(member, None, entry.member_epoch)
        .for_group(&entry.group_id)
}

fn delete_group(request: DeleteGroupsRequest) -> Result<Call> {
    Call::new(Body::DeleteGroup).for_group(only(&request.groups_names)?.as_str())
}

fn delete_offset(request: OffsetDeleteRequest) -> Result<Call> {
    let topic = only(&request.topics)?;
    let partition = (
        topic.name.to_string(),
        only(&topic.partitions)?.partition_index,
    );
    Call::new(Body::DeleteOffset(partition)).for_group(&request.group_id)
}
