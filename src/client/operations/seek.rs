//! Resets the offsets of a group.
//!
//! [`SeekPlan::new`] resolves a [`Target`] to offsets without changing anything, and
//! [`SeekPlan::apply`] commits them.

use std::collections::BTreeMap;
use std::slice;

use ottla_base::TopicPartition;
use ottla_client::{
    Adjustment, Client, ClientError, CommittedOffsets, GroupKind, GroupPosition, NewOffset,
    NewOffsets, topic_names,
};
use serde::Serialize;

use crate::{OperationError, groups};

/// New position of a group.
#[derive(Clone, Debug)]
pub enum Target {
    Position {
        position: GroupPosition,
        /// Entries of the form `TOPIC[:PARTITION,...]`. An empty list selects all topics with
        /// committed offsets.
        topics: Vec<String>,
    },
    Offsets(BTreeMap<TopicPartition, i64>),
    /// The offset after the first unread record of a partition. Unlike a shift by one, this also
    /// passes the transaction markers and the aborted or deleted records before that record.
    SkipRecord(TopicPartition),
}

/// Changes that bring a group to a [`Target`].
#[derive(Debug, Serialize)]
pub struct SeekPlan {
    pub group: String,
    pub is_share: bool,
    /// Partitions whose offset changes.
    pub moves: Vec<Move>,
    /// Largest new offset of the selected partitions, including those that do not change.
    pub largest_offset: Option<i64>,
}

/// New offset of the group in a partition.
#[derive(Debug, Serialize)]
pub struct Move {
    pub topic: String,
    pub partition: i32,
    pub old_offset: Option<i64>,
    pub new_offset: i64,
    /// Number of unread records that the group skips. `None` without an old offset. This and
    /// `read_again` are upper bounds, because they include transaction markers and records that
    /// compaction has removed.
    pub skipped: Option<i64>,
    /// Number of records that the group reads again. `None` without an old offset.
    pub read_again: Option<i64>,
    /// Reason why this is not the requested offset.
    pub note: Option<String>,
}

impl SeekPlan {
    /// Finds the new offsets. The group must not have members.
    pub async fn new(client: &Client, id: &str, target: &Target) -> Result<Self, OperationError> {
        let is_share = match groups::find(client, id).await {
            Ok(group) => {
                groups::check_empty(&group)?;
                group.kind == GroupKind::Share
            }
            // The group need not exist: committing offsets creates it.
            Err(OperationError::UnknownGroup(_)) => false,
            Err(error) => return Err(error),
        };

        let committed = groups::offsets(client, id, is_share).await?;
        let offsets = match target {
            Target::Position { position, topics } => {
                new_offsets(client, id, *position, topics, &committed).await?
            }
            Target::Offsets(requested) => client.within_log(requested).await?,
            Target::SkipRecord(partition) => after_first_unread(client, id, partition).await?,
        };
        let old_offsets = old_offsets(client, &offsets, &committed).await?;

        let mut moves = Vec::new();
        for (partition, new) in &offsets {
            let old_offset = committed.get(partition).map(|committed| committed.offset);
            if old_offset == Some(new.offset) {
                continue;
            }

            let distance = match target {
                // The other offsets that the group passes have no readable records.
                Target::SkipRecord(_) => Some(1),
                _ => old_offsets
                    .get(partition)
                    .map(|old| new.offset - old.offset),
            };
            moves.push(Move {
                topic: partition.topic.to_string(),
                partition: partition.partition,
                old_offset,
                new_offset: new.offset,
                skipped: distance.map(|distance| distance.max(0)),
                read_again: distance.map(|distance| (-distance).max(0)),
                note: new.adjustment.as_ref().map(note),
            });
        }

        Ok(Self {
            group: id.to_owned(),
            is_share,
            moves,
            largest_offset: offsets.values().map(|new| new.offset).max(),
        })
    }

    /// Commits the new offsets. For a share group, sets its start offsets.
    pub async fn apply(&self, client: &Client) -> Result<(), ClientError> {
        let mut offsets = BTreeMap::new();
        for change in &self.moves {
            let partition = TopicPartition::new(change.topic.as_str(), change.partition);
            offsets.insert(partition, change.new_offset);
        }

        if self.is_share {
            client.alter_share_offsets(&self.group, &offsets).await
        } else {
            client.commit_offsets(&self.group, &offsets).await
        }
    }
}

/// Resolves a [`Target::Position`] to an offset for each selected partition.
async fn new_offsets(
    client: &Client,
    group: &str,
    position: GroupPosition,
    topics: &[String],
    committed: &CommittedOffsets,
) -> Result<NewOffsets, OperationError> {
    let mut partitions = Vec::new();
    if topics.is_empty() {
        partitions = default_partitions(client, position, committed).await?;
    }
    for entry in topics {
        partitions.extend(selected_partitions(client, entry).await?);
    }
    if partitions.is_empty() {
        return Err(OperationError::NoCommittedOffsets(group.to_owned()));
    }

    let offsets = client
        .group_position(position, &partitions, committed)
        .await?;
    let unresolved = partitions
        .iter()
        .find(|partition| !offsets.contains_key(partition));
    if let Some(partition) = unresolved {
        return Err(OperationError::Invalid(format!(
            "group {group} has no committed offset in {partition}, from which it could be moved"
        )));
    }
    Ok(offsets)
}

/// Returns the partitions that an entry of the form `TOPIC[:PARTITION,...]` selects.
async fn selected_partitions(
    client: &Client,
    entry: &str,
) -> Result<Vec<TopicPartition>, OperationError> {
    let (name, indexes) = match entry.split_once(':') {
        Some((name, indexes)) => (name, Some(indexes)),
        None => (entry, None),
    };
    let topic = client
        .topic(name)
        .await
        .map_err(|error| OperationError::Failed(format!("topic {name}: {error}")))?;
    let Some(indexes) = indexes else {
        return Ok(topic.topic_partitions().collect());
    };

    let mut partitions = Vec::new();
    for index in indexes.split(',') {
        let Some(partition) = index.parse().ok().and_then(|index| topic.partition(index)) else {
            let problem = format!("topic {name} has no partition {index}");
            return Err(OperationError::Invalid(problem));
        };
        partitions.push(TopicPartition::new(name, partition.index));
    }
    Ok(partitions)
}

/// Returns the partitions to move if the user has named no topics.
async fn default_partitions(
    client: &Client,
    position: GroupPosition,
    committed: &CommittedOffsets,
) -> Result<Vec<TopicPartition>, OperationError> {
    // A shift needs a committed offset to start from.
    if matches!(position, GroupPosition::ShiftBy(_)) {
        return Ok(committed.keys().cloned().collect());
    }

    // Partitions without a committed offset, such as new ones, are moved as well.
    let names = topic_names(committed.keys());
    let mut partitions = Vec::new();
    for (_, topic) in client.retry(|| client.topics(&names)).await? {
        partitions.extend(topic?.topic_partitions());
    }
    Ok(partitions)
}

/// Resolves a [`Target::SkipRecord`]. Reads the log to find the first unread record.
async fn after_first_unread(
    client: &Client,
    group: &str,
    partition: &TopicPartition,
) -> Result<NewOffsets, OperationError> {
    let mut view = groups::describe(client, group).await?;
    view.retain_partitions(|other| other.offset.is_some() && other.name() == *partition);
    // The configs are only needed for the expiry of the record.
    let reader = groups::RecordReader {
        may_describe_configs: &|_| false,
        ..groups::RecordReader::UNRESTRICTED
    };
    reader
        .add_time_lag(client, slice::from_mut(&mut view))
        .await;

    let Some(progress) = view.partitions.pop() else {
        let problem = format!("group {group} has no committed offset in {partition}");
        return Err(OperationError::Invalid(problem));
    };

    let error = progress.lag_error.or(progress.time_lag_error);
    match (progress.first_unread, error) {
        (Some(offset), _) => {
            let new = NewOffset {
                offset: offset + 1,
                adjustment: None,
            };
            Ok(NewOffsets::from([(partition.clone(), new)]))
        }
        (None, Some(reason)) => Err(OperationError::Failed(format!(
            "failed to find the first unread record of group {group} in {partition}: {reason}"
        ))),
        (None, None) => Err(OperationError::Invalid(format!(
            "group {group} has no unread record in {partition}"
        ))),
    }
}

/// Returns the committed offsets of the selected partitions, limited to the log so that deleted
/// records are not counted.
async fn old_offsets(
    client: &Client,
    selected: &NewOffsets,
    committed: &CommittedOffsets,
) -> Result<NewOffsets, ClientError> {
    let mut offsets = BTreeMap::new();
    for (partition, old) in committed {
        if selected.contains_key(partition) {
            offsets.insert(partition.clone(), old.offset);
        }
    }
    client.within_log(&offsets).await
}

fn note(adjustment: &Adjustment) -> String {
    match adjustment {
        Adjustment::BeforeStart(requested) => format!("{requested} is before the start of the log"),
        Adjustment::AfterEnd(requested) => format!("{requested} is after the end of the log"),
        Adjustment::NoLaterRecord => "no later record".to_owned(),
    }
}
