//! Committed offsets: commit, fetch, delete and expire. A group that only commits offsets needs no
//! members ("simple" group).

mod expiry;
mod store;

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
use crate::streams::group::StreamsGroup;
use store::{Committed, tombstone};

pub(crate) use store::OffsetStore;

/// Maximum size of an offset commit. Its records must also fit into one batch of
/// `__consumer_offsets`, which is limited to 1 MB by default.
const COMMIT_BYTES_MAX: usize = 32 << 20;

impl GroupShard {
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
            let error = match error {
                // TxnOffsetCommit version 6 adds both STALE_MEMBER_EPOCH and GROUP_ID_NOT_FOUND.
                ErrorCode::StaleMemberEpoch
                    if request.is_transactional && !request.supports_epoch_errors =>
                {
                    ErrorCode::IllegalGeneration
                }
                other => other,
            };
            return Outcome::respond(token, Response::Failed(error));
        }

        let group: Arc<str> = request.group_id.as_str().into();
        let mut records = Vec::new();
        let mut results = Vec::with_capacity(request.topics.len());
        for topic in std::mem::take(&mut request.topics) {
            let commit = |partition: &CommitPartition| {
                let error = self
                    .commit_record(&request, &group, &topic, partition, now)
                    .map(|record| records.push(record));
                (partition.partition, error.err().unwrap_or(ErrorCode::None))
            };
            let partitions = topic.partitions.iter().map(commit).collect();
            results.push(TopicErrors {
                topic_id: topic.topic_id,
                name: topic.name,
                partitions,
            });
        }
        if records.is_empty() && results.iter().any(|topic| !topic.partitions.is_empty()) {
            // As in Kafka, the group exists even if all its offsets were rejected.
            self.create_simple_group(&request.group_id, now);
        }
        Outcome::write(records, token, Response::Offsets(results))
    }

    /// Checks whether the group accepts commits from this client.
    fn accept_commit(&mut self, request: &CommitOffsets, now: Now) -> Result<(), ErrorCode> {
        if let Some(group) = self.consumer.groups.get(request.group_id.as_str()) {
            return self.accept_commit_of_consumer(group, request);
        }
        if let Some(group) = self.streams.groups.get(request.group_id.as_str()) {
            return group.check_commit(request);
        }
        if self.share.contains(&request.group_id) {
            return Err(ErrorCode::GroupIdNotFound);
        }
        let mut accepted = Ok(());
        let group = self.with_group(&request.group_id, now, |transition| {
            accepted = transition.accept_commit(request)
        });
        match group {
            None if request.generation_id >= 0 && request.supports_epoch_errors => {
                Err(ErrorCode::GroupIdNotFound)
            }
            None if request.generation_id >= 0 => Err(ErrorCode::IllegalGeneration),
            _ => accepted,
        }
    }

    /// Checks a commit to a consumer group. The whole request fails if the member may no longer
    /// commit one of the partitions.
    fn accept_commit_of_consumer(
        &self,
        group: &ConsumerGroup,
        request: &CommitOffsets,
    ) -> Result<(), ErrorCode> {
        let check = group.check_commit(request)?;
        for topic in &request.topics {
            let by_name = || self.topics.by_name(&topic.name).map(|topic| topic.id);
            let topic_id = Some(topic.topic_id)
                .filter(|id| !id.is_nil())
                .or_else(by_name);
            for partition in &topic.partitions {
                check.check(topic_id.unwrap_or_default(), partition.partition)?;
            }
        }
        Ok(())
    }

    fn commit_record(
        &self,
        request: &CommitOffsets,
        group: &Arc<str>,
        topic: &CommitTopic,
        partition: &CommitPartition,
        now: Now,
    ) -> Result<Record, ErrorCode> {
        let metadata = partition.metadata.clone().unwrap_or_default();
        if metadata.encode_utf16().count() > self.config.offset_metadata_max_chars {
            return Err(ErrorCode::OffsetMetadataTooLarge);
        }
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
            expire_timestamp: match request.retention_ms {
                -1 => -1,
                retention_ms => now.wall_ms.saturating_add(retention_ms),
            },
            topic_id: topic.topic_id,
        };
        Ok(Record::OffsetCommit(key, Some(value)))
    }

    /// Returns committed offsets. An unknown group has none, which is not an error.
    pub(crate) fn fetch_offsets(&self, request: FetchOffsets) -> Response {
        if let Some(group) = self.consumer.groups.get(request.group_id.as_str())
            && let Err(error) =
                group.check_fetch(request.member_id.as_deref(), request.member_epoch)
        {
            return Response::Failed(error);
        }
        if let Some(group) = self.streams.groups.get(request.group_id.as_str())
            && let Err(error) =
                group.check_fetch(request.member_id.as_deref(), request.member_epoch)
        {
            return Response::Failed(error);
        }
        Response::FetchedOffsets(self.fetched_offsets(request))
    }

    fn fetched_offsets(&self, request: FetchOffsets) -> Vec<FetchedTopic> {
        let group = request.group_id.as_str();
        let offsets = self
            .offsets
            .of_group(group)
            .filter(|_| self.has_group(group));
        let unstable = request.require_stable.then(|| self.offsets.unstable(group));

        let is_unstable = |topic: &str, partition: i32| {
            unstable
                .as_ref()
                .is_some_and(|unstable| unstable.contains(topic, partition))
        };
        let fetch = |topic: &str, topic_id: Uuid, partition: i32| {
            let committed = offsets.and_then(|topics| topics.get(topic)?.get(&partition));
            match committed {
                _ if is_unstable(topic, partition) => {
                    no_offset(partition, ErrorCode::UnstableOffsetCommit)
                }
                Some(committed) if is_of_topic(committed, topic_id) => {
                    fetched(partition, committed)
                }
                _ => no_offset(partition, ErrorCode::None),
            }
        };
        let Some(topics) = request.topics else {
            return self.fetch_all_offsets(group, is_unstable);
        };
        let fetch_topic = |topic: FetchTopic| FetchedTopic {
            topic_id: topic.topic_id,
            partitions: topic
                .partitions
                .iter()
                .map(|p| fetch(&topic.name, topic.topic_id, *p))
                .collect(),
            name: topic.name,
        };
        topics.into_iter().map(fetch_topic).collect()
    }

    fn fetch_all_offsets(
        &self,
        group: &str,
        is_unstable: impl Fn(&str, i32) -> bool,
    ) -> Vec<FetchedTopic> {
        if !self.has_group(group) {
            return Vec::new();
        }
        let topics = self.offsets.of_group(group).into_iter().flatten();
        let fetch_topic = |(name, partitions): (&String, &store::Partitions)| FetchedTopic {
            topic_id: Uuid::nil(),
            name: name.clone(),
            partitions: partitions
                .iter()
                .map(|(&partition, committed)| {
                    if is_unstable(name, partition) {
                        no_offset(partition, ErrorCode::UnstableOffsetCommit)
                    } else {
                        fetched(partition, committed)
                    }
                })
                .collect(),
        };
        topics.map(fetch_topic).collect()
    }

    /// Deletes committed offsets, except for topics that members subscribe to. Classic groups whose
    /// protocol type is not `consumer` must be empty.
    pub(crate) fn delete_offsets(&self, request: DeleteOffsets, token: Token) -> Outcome<Self> {
        let fail = |error| Outcome::respond(token, Response::Failed(error));
        if !self.has_group(&request.group_id) {
            return fail(ErrorCode::GroupIdNotFound);
        }
        let classic = self.groups.get(request.group_id.as_str());
        if classic
            .is_some_and(|group| !group.is_in(State::Empty) && !group.uses_consumer_protocol())
        {
            return fail(ErrorCode::NonEmptyGroup);
        }
        let consumer = self.consumer.groups.get(request.group_id.as_str());
        let consumer = consumer.map(|group| group.names_subscribed_by(group.members()));
        let streams = self.streams.groups.get(request.group_id.as_str());
        let streams = streams.map(StreamsGroup::subscribed_names);
        let is_subscribed = |topic: &str| {
            classic.is_some_and(|group| group.is_subscribed_to(topic))
                || streams.as_ref().is_some_and(|names| names.contains(topic))
                || consumer.as_ref().is_some_and(|names| names.contains(topic))
        };
        let id = request.group_id.as_str();
        let mut records = Vec::new();
        let mut results = Vec::with_capacity(request.topics.len());
        for (topic, partitions) in request.topics {
            let error = if is_subscribed(&topic) {
                ErrorCode::GroupSubscribedToTopic
            } else {
                ErrorCode::None
            };
            for partition in partitions.iter().filter(|_| error == ErrorCode::None) {
                let exists = self.offsets.get(id, &topic, *partition).is_some();
                if exists || self.offsets.is_unstable(id, &topic, *partition) {
                    records.push(tombstone(id, &topic, *partition));
                }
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

    pub(crate) fn delete_offsets_of_topics(
        &self,
        topics: &[(Uuid, String)],
        token: Token,
    ) -> Outcome<Self> {
        let tombstones = |(id, name): &(Uuid, String)| self.offsets.tombstones_of_topic(*id, name);
        let mut records: Vec<Record> = topics.iter().flat_map(tombstones).collect();
        records.extend(self.without_share_states(&topics.iter().map(|(id, _)| *id).collect()));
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
        self.create_simple_group(&key.group, now);
        let committed = Committed::from_record(offset, value);
        match producer_id {
            -1 => self.offsets.commit(key, committed),
            _ => self
                .offsets
                .commit_in_transaction(producer_id, key, committed),
        }
    }
}

/// Returns the size of the records of a commit. Each record repeats the group and topic names,
/// which the request contains only once.
fn size_bytes(request: &CommitOffsets) -> usize {
    let of_topic = |topic: &CommitTopic| {
        let key_bytes = request.group_id.len() + topic.name.len();
        let metadata = topic
            .partitions
            .iter()
            .filter_map(|partition| partition.metadata.as_ref());
        key_bytes * topic.partitions.len() + metadata.map(String::len).sum::<usize>()
    };
    request.topics.iter().map(of_topic).sum()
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

/// Returns whether the offset belongs to this topic, and not to a deleted topic with the same name.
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

fn no_offset(partition: i32, error: ErrorCode) -> FetchedOffset {
    FetchedOffset {
        partition,
        offset: -1,
        leader_epoch: -1,
        metadata: String::new(),
        error,
    }
}
