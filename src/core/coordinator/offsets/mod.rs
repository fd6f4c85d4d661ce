//! Committed offsets: commit, fetch, delete and expire. A group that only commits offsets needs no
//! members ("simple" group).
//!
//! The requests in this file only produce records. The offsets in `store` change when these records
//! are committed and replayed. `expiry` deletes the offsets whose retention time has passed.
//!
//! A `GroupShard` is the group coordinator for one partition of `__consumer_offsets`. Its handlers
//! return an `Outcome`: the records to append, and the response to the request that `token`
//! identifies. An offset is *unstable* while an open transaction may still change it (KIP-447).

mod expiry;
mod store;

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_base::{ErrorCode, Uuid};

use crate::classic::{ClassicGroup, State};
use crate::command::{
    CommitOffsets, CommitPartition, CommitTopic, DeleteOffsets, FetchOffsets, FetchTopic,
    FetchedOffset, FetchedTopic, Response, TopicErrors,
};
use crate::consumer::ConsumerGroup;
use crate::machine::{AfterCommit, Now, Outcome, Token};
use crate::records::{OffsetCommitKey, OffsetCommitValue, Record};
use crate::shard::GroupShard;
use crate::transaction::state::NO_PRODUCER_ID;
use store::{Committed, NO_EXPIRE_TIMESTAMP, Partitions, Topics, Unstable, tombstone};

pub(crate) use store::OffsetStore;

/// Limits the memory for the records of one commit, before they are built. The maximum batch size
/// of `__consumer_offsets`, which is much lower by default, only applies when they are appended.
const COMMIT_BYTES_MAX: usize = 32 << 20;

/// Retention time of a commit that does not override `offsets.retention.minutes`.
const DEFAULT_RETENTION_MS: i64 = -1;

impl GroupShard {
    /// Handles OffsetCommit and TxnOffsetCommit. Writes one record for each accepted partition.
    pub(crate) fn commit_offsets(
        &mut self,
        mut request: CommitOffsets,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        if size_bytes(&request) > COMMIT_BYTES_MAX {
            return Outcome::respond(token, Response::Failed(ErrorCode::InvalidCommitOffsetSize));
        }
        if let Err(error) = self.accept_commit(&request, now) {
            let error = error_for_version(error, &request);
            return Outcome::respond(token, Response::Failed(error));
        }

        let group: Arc<str> = request.group_id.as_str().into();
        let mut records = Vec::new();
        let mut results = Vec::with_capacity(request.topics.len());
        // The topics are moved out of the request, so that the response can reuse their names.
        let topics = std::mem::take(&mut request.topics);
        for topic in topics {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for partition in &topic.partitions {
                let error = match self.commit_record(&request, &group, &topic, partition, now) {
                    Ok(offset_record) => {
                        records.push(offset_record);
                        ErrorCode::None
                    }
                    Err(error) => error,
                };
                partitions.push((partition.partition, error));
            }

            results.push(TopicErrors {
                topic_id: topic.topic_id,
                name: topic.name,
                partitions,
            });
        }

        // The replay of an offset record creates a missing group. As in Kafka, the group must also
        // exist if all offsets were rejected, in which case there is no record to replay.
        let has_partitions = results.iter().any(|topic| !topic.partitions.is_empty());
        if records.is_empty() && has_partitions {
            self.create_simple_group(&request.group_id, now);
        }

        Outcome::write(records, token, Response::Offsets(results))
    }

    /// Checks whether the group accepts commits from this client. A classic group does so in a step
    /// of its state machine, which can change the group.
    fn accept_commit(&mut self, request: &CommitOffsets, now: Now) -> Result<(), ErrorCode> {
        if let Some(group) = self.consumer.groups.get(request.group_id.as_str()) {
            return self.check_consumer_group_commit(group, request);
        }
        if let Some(group) = self.streams.groups.get(request.group_id.as_str()) {
            return group.check_commit(request);
        }
        // A share group has no committed offsets. The share coordinator stores its progress.
        if self.share.contains(&request.group_id) {
            return Err(ErrorCode::GroupIdNotFound);
        }

        if let Some(result) = self.accept_classic_group_commit(request, now) {
            return result;
        }

        // The group does not exist. A commit without a generation (-1) creates it as a simple
        // group. A commit with a generation comes from a member of a group that is gone. Older
        // request versions expect ILLEGAL_GENERATION for that.
        if request.generation_id < 0 {
            Ok(())
        } else if request.supports_epoch_errors {
            Err(ErrorCode::GroupIdNotFound)
        } else {
            Err(ErrorCode::IllegalGeneration)
        }
    }

    /// Passes a commit to the state machine of a classic group. Returns `None` if there is no
    /// classic group with this id.
    fn accept_classic_group_commit(
        &mut self,
        request: &CommitOffsets,
        now: Now,
    ) -> Option<Result<(), ErrorCode>> {
        // This step only extends the member's session, so its outcome has no records or responses.
        let mut result = None;
        self.with_group(&request.group_id, now, |transition| {
            result = Some(transition.accept_commit(request));
        });
        result
    }

    /// Checks a commit to a consumer group. The whole request fails if the member may no longer
    /// commit one of the partitions.
    fn check_consumer_group_commit(
        &self,
        group: &ConsumerGroup,
        request: &CommitOffsets,
    ) -> Result<(), ErrorCode> {
        let check = group.check_commit(request)?;

        for topic in &request.topics {
            // An unknown topic gets the nil id, which matches no partition of the member.
            let topic_id = self.resolve_topic_id(topic).unwrap_or_default();
            for partition in &topic.partitions {
                check.check(topic_id, partition.partition)?;
            }
        }

        Ok(())
    }

    /// Returns the topic id in the request, or looks it up if the request only has the name.
    fn resolve_topic_id(&self, topic: &CommitTopic) -> Option<Uuid> {
        if topic.topic_id.is_nil() {
            self.topics.by_name(&topic.name).map(|topic| topic.id)
        } else {
            Some(topic.topic_id)
        }
    }

    /// Returns the record that commits the offset of one partition.
    fn commit_record(
        &self,
        request: &CommitOffsets,
        group: &Arc<str>,
        topic: &CommitTopic,
        partition: &CommitPartition,
        now: Now,
    ) -> Result<Record, ErrorCode> {
        let metadata = partition.metadata.clone().unwrap_or_default();

        // Kafka applies the limit to the length of a Java string, which counts UTF-16 code units.
        if metadata.encode_utf16().count() > self.config.offset_metadata_max_chars {
            return Err(ErrorCode::OffsetMetadataTooLarge);
        }

        let expire_timestamp = match request.retention_ms {
            DEFAULT_RETENTION_MS => NO_EXPIRE_TIMESTAMP,
            retention_ms => now.wall_ms.saturating_add(retention_ms),
        };

        let key = OffsetCommitKey {
            group: group.clone(),
            topic: topic.name.clone(),
            partition: partition.partition,
        };
        let value = OffsetCommitValue {
            offset: partition.offset,
            leader_epoch: partition.leader_epoch,
            metadata,
            commit_timestamp: now.wall_ms,
            expire_timestamp,
            topic_id: topic.topic_id,
        };
        Ok(Record::OffsetCommit(key, Some(value)))
    }

    /// Returns committed offsets. An unknown group has none, which is not an error.
    pub(crate) fn fetch_offsets(&self, request: FetchOffsets) -> Response {
        if let Err(error) = self.check_offset_fetch(&request) {
            return Response::Failed(error);
        }

        let group = request.group_id.as_str();
        let offsets = if self.has_group(group) {
            self.offsets.of_group(group)
        } else {
            None
        };
        let unstable = if request.require_stable {
            self.offsets.unstable(group)
        } else {
            Unstable::NONE
        };

        let topics = match request.topics {
            Some(topics) => topics
                .into_iter()
                .map(|topic| fetch_partitions(topic, offsets, &unstable))
                .collect(),
            // A request without a list of topics fetches all offsets of the group.
            None => offsets
                .into_iter()
                .flatten()
                .map(|(name, partitions)| fetch_all_partitions(name, partitions, &unstable))
                .collect(),
        };
        Response::FetchedOffsets(topics)
    }

    /// Checks the member id and the member epoch of a fetch from a consumer or streams group.
    fn check_offset_fetch(&self, request: &FetchOffsets) -> Result<(), ErrorCode> {
        let id = request.group_id.as_str();
        let member_id = request.member_id.as_deref();

        if let Some(group) = self.consumer.groups.get(id) {
            group.check_fetch(member_id, request.member_epoch)?;
        }
        if let Some(group) = self.streams.groups.get(id) {
            group.check_fetch(member_id, request.member_epoch)?;
        }
        Ok(())
    }

    /// Handles OffsetDelete.
    ///
    /// Deletes committed offsets, except for topics that members subscribe to. Classic groups whose
    /// protocol type is not `consumer` must be empty, because the coordinator cannot parse their
    /// subscriptions.
    pub(crate) fn delete_offsets(&self, request: DeleteOffsets, token: Token) -> Outcome<Self> {
        let fail = |error| Outcome::respond(token, Response::Failed(error));
        let id = request.group_id.as_str();
        if !self.has_group(id) {
            return fail(ErrorCode::GroupIdNotFound);
        }

        let classic = self.groups.get(id);
        if let Some(group) = classic
            && !group.is_in(State::Empty)
            && !group.uses_consumer_protocol()
        {
            return fail(ErrorCode::NonEmptyGroup);
        }

        let modern_topics = self.topics_subscribed_by_modern_group(id);
        let is_subscribed = |topic: &str| {
            modern_topics.contains(topic)
                || classic.is_some_and(|group| group.is_subscribed_to(topic))
        };

        let mut records = Vec::new();
        let mut results = Vec::with_capacity(request.topics.len());
        for (topic, partitions) in request.topics {
            let mut error = ErrorCode::None;
            if is_subscribed(&topic) {
                error = ErrorCode::GroupSubscribedToTopic;
            } else {
                records.extend(self.offset_tombstones(id, &topic, &partitions));
            }

            let partitions = partitions
                .into_iter()
                .map(|partition| (partition, error))
                .collect();
            results.push(TopicErrors {
                topic_id: Uuid::nil(),
                name: topic,
                partitions,
            });
        }

        Outcome::write(records, token, Response::Offsets(results))
    }

    /// Returns a tombstone for each of these partitions that has an offset.
    fn offset_tombstones(&self, group: &str, topic: &str, partitions: &[i32]) -> Vec<Record> {
        let mut tombstones = Vec::new();
        for &partition in partitions {
            if self
                .offsets
                .is_committed_or_pending(group, topic, partition)
            {
                tombstones.push(tombstone(group, topic, partition));
            }
        }
        tombstones
    }

    /// Returns the topics that the consumer or streams group with this id subscribes to.
    fn topics_subscribed_by_modern_group(&self, id: &str) -> BTreeSet<&str> {
        let mut topics = BTreeSet::new();
        if let Some(group) = self.consumer.groups.get(id) {
            topics.append(&mut group.names_subscribed_by(group.members()));
        }
        if let Some(group) = self.streams.groups.get(id) {
            topics.append(&mut group.subscribed_names());
        }
        topics
    }

    /// Removes deleted topics from all groups: their offsets, and their share partitions.
    pub(crate) fn delete_offsets_of_topics(
        &self,
        topics: &[(Uuid, String)],
        token: Token,
    ) -> Outcome<Self> {
        let mut records: Vec<Record> = topics
            .iter()
            .flat_map(|(id, name)| self.offsets.tombstones_of_topic(*id, name))
            .collect();

        let topic_ids: BTreeSet<Uuid> = topics.iter().map(|(id, _)| *id).collect();
        records.extend(self.remove_topics_from_share_groups(&topic_ids));

        splittable(records, token)
    }

    /// Creates a classic group without members, unless a group has this id.
    fn create_simple_group(&mut self, id: &str, now: Now) {
        if !self.has_group(id) {
            let id: Arc<str> = id.into();
            self.groups
                .insert(id.clone(), ClassicGroup::new(id, now.wall_ms));
        }
    }

    /// Applies a committed offset record or its tombstone. `offset` is the offset of the record in
    /// `__consumer_offsets`.
    pub(crate) fn replay_offset(
        &mut self,
        offset: i64,
        producer_id: i64,
        key: OffsetCommitKey,
        value: Option<OffsetCommitValue>,
        now: Now,
    ) {
        let Some(value) = value else {
            return self.offsets.remove(&key);
        };

        // A simple group has no record of its own, so its first offset creates it.
        self.create_simple_group(&key.group, now);

        let committed = Committed::from_record(offset, value);
        match producer_id {
            NO_PRODUCER_ID => self.offsets.commit(key, committed),
            _ => self
                .offsets
                .commit_in_transaction(producer_id, key, committed),
        }
    }
}

/// Replaces STALE_MEMBER_EPOCH for clients that do not expect it. TxnOffsetCommit only has this
/// error since version 6, which also adds GROUP_ID_NOT_FOUND.
fn error_for_version(error: ErrorCode, request: &CommitOffsets) -> ErrorCode {
    let is_old_version = request.is_transactional && !request.supports_epoch_errors;
    match error {
        ErrorCode::StaleMemberEpoch if is_old_version => ErrorCode::IllegalGeneration,
        other => other,
    }
}

/// Returns the size of the records of a commit. Each record repeats the group and topic names,
/// which the request contains only once.
fn size_bytes(request: &CommitOffsets) -> usize {
    let mut bytes = 0;
    for topic in &request.topics {
        let key_bytes = request.group_id.len() + topic.name.len();
        for partition in &topic.partitions {
            let metadata_bytes = partition.metadata.as_ref().map_or(0, String::len);
            bytes += key_bytes + metadata_bytes;
        }
    }
    bytes
}

/// Returns the outcome of an internal command that writes tombstones. The tombstones may be split
/// into several batches.
fn splittable(records: Vec<Record>, token: Token) -> Outcome<GroupShard> {
    Outcome {
        splittable: true,
        then: AfterCommit::Replay,
        ..Outcome::write(records, token, Response::Done)
    }
}

/// Returns the offsets of the requested partitions of a topic. `offsets` are those of the group.
fn fetch_partitions(
    topic: FetchTopic,
    offsets: Option<&Topics>,
    unstable: &Unstable<'_>,
) -> FetchedTopic {
    let topic_offsets = offsets.and_then(|topics| topics.get(&topic.name));

    let mut partitions = Vec::with_capacity(topic.partitions.len());
    for &partition in &topic.partitions {
        let committed = topic_offsets.and_then(|offsets| offsets.get(&partition));
        let offset = if unstable.contains(&topic.name, partition) {
            no_offset(partition, ErrorCode::UnstableOffsetCommit)
        } else if let Some(committed) = committed
            && is_of_topic(committed, topic.topic_id)
        {
            fetched(partition, committed)
        } else {
            no_offset(partition, ErrorCode::None)
        };
        partitions.push(offset);
    }

    FetchedTopic {
        topic_id: topic.topic_id,
        name: topic.name,
        partitions,
    }
}

/// Returns all offsets that a group has committed for a topic.
fn fetch_all_partitions(name: &str, offsets: &Partitions, unstable: &Unstable<'_>) -> FetchedTopic {
    let mut partitions = Vec::with_capacity(offsets.len());
    for (&partition, committed) in offsets {
        let offset = if unstable.contains(name, partition) {
            no_offset(partition, ErrorCode::UnstableOffsetCommit)
        } else {
            fetched(partition, committed)
        };
        partitions.push(offset);
    }

    FetchedTopic {
        topic_id: Uuid::nil(),
        name: name.to_owned(),
        partitions,
    }
}

/// Returns whether the offset belongs to this topic, and not to a deleted topic with the same name.
/// A commit or a fetch by topic name has a nil id. The ids cannot be compared then, so the name
/// decides.
fn is_of_topic(committed: &Committed, topic_id: Uuid) -> bool {
    committed.topic_id.is_nil() || topic_id.is_nil() || committed.topic_id == topic_id
}

fn fetched(partition: i32, committed: &Committed) -> FetchedOffset {
    FetchedOffset {
        partition,
        offset: committed.offset,
        leader_epoch: committed.leader_epoch,
        metadata: committed.metadata.clone(),
        error: ErrorCode::None,
    }
}

/// Returns the entry of a partition without an offset, which the protocol represents as -1.
fn no_offset(partition: i32, error: ErrorCode) -> FetchedOffset {
    FetchedOffset {
        partition,
        offset: -1,
        leader_epoch: -1,
        metadata: String::new(),
        error,
    }
}
