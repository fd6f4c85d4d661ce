//! Resets the offsets of a group.

use std::collections::BTreeMap;

use ottla_base::TopicPartition;
use ottla_client::{
    Adjustment, Client, ClientError, CommittedOffsets, GroupKind, GroupPosition, NewOffset, NewOffsets,
    topic_names,
};
use serde::Serialize;

use crate::{OperationError, groups};

/// New position of a group.
#[derive(Clone, Debug)]
pub enum Target {
    Position {
        position: GroupPosition,
        /// Entries of the form `TOPIC[:PARTITION,...]`. An empty list selects all topics with committed offsets.
        topics: Vec<String>,
    },
    Offsets(BTreeMap<TopicPartition, i64>),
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
    /// Reason why this is not the requested offset.
    pub note: Option<String>,
}

impl SeekPlan {
    /// Finds the new offsets. The group must not have members.
    pub async fn new(client: &Client, id: &str, target: &Target) -> Result<Self, OperationError> {
        let is_share = match groups::find(client, id).await {
            Ok(group) => groups::check_empty(&group).map(|()| group.kind == GroupKind::Share)?,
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
        };
        let moves = offsets.iter().map(|offset| Move::new(offset, &committed));
        Ok(Self {
            group: id.to_owned(),
            is_share,
            moves: moves
                .filter(|change| change.old_offset != Some(change.new_offset))
                .collect(),
            largest_offset: offsets.values().map(|new| new.offset).max(),
        })
    }

    pub async fn apply(&self, client: &Client) -> Result<(), ClientError> {
        let mut offsets = BTreeMap::new();
        for change in &self.moves {
            offsets.insert(
                TopicPartition::new(change.topic.as_str(), change.partition),
                change.new_offset,
            );
        }
        if self.is_share {
            client.alter_share_offsets(&self.group, &offsets).await
        } else {
            client.commit_offsets(&self.group, &offsets).await
        }
    }
}

async fn new_offsets(
    client: &Client,
    group: &str,
    position: GroupPosition,
    topics: &[String],
    committed: &CommittedOffsets,
) -> Result<NewOffsets, OperationError> {
    let mut partitions = Vec::new();
    for topic in topics {
        let (name, indexes) = match topic.split_once(':') {
            Some((name, indexes)) => (name, Some(indexes)),
            None => (topic.as_str(), None),
        };
        let described = client.topic(name).await;
        let described =
            described.map_err(|error| OperationError::Failed(format!("topic {name}: {error}")))?;
        let Some(indexes) = indexes else {
            partitions.extend(described.topic_partitions());
            continue;
        };
        for index in indexes.split(',') {
            let found = index.parse().ok().and_then(|index| described.partition(index));
            let missing = || OperationError::Invalid(format!("topic {name} has no partition {index}"));
            partitions.push(TopicPartition::new(name, found.ok_or_else(missing)?.index));
        }
    }
    match position {
        _ if !topics.is_empty() => {}
        GroupPosition::ShiftBy(_) => partitions.extend(committed.keys().cloned()),
        _ => {
            // Partitions without a committed offset, such as new ones, are moved as well.
            let names = topic_names(committed.keys());
            for (_, topic) in client.retry(|| client.topics(&names)).await? {
                partitions.extend(topic?.topic_partitions());
            }
        }
    }
    if partitions.is_empty() {
        return Err(OperationError::NoCommittedOffsets(group.to_owned()));
    }
    let offsets = client.group_position(position, &partitions, committed).await?;
    match partitions
        .iter()
        .find(|partition| !offsets.contains_key(partition))
    {
        Some(partition) => Err(OperationError::Invalid(format!(
            "group {group} has no committed offset in {partition}, from which it could be moved"
        ))),
        None => Ok(offsets),
    }
}

impl Move {
    fn new((partition, new): (&TopicPartition, &NewOffset), committed: &CommittedOffsets) -> Self {
        Self {
            topic: partition.topic.to_string(),
            partition: partition.partition,
            old_offset: committed.get(partition).map(|committed| committed.offset),
            new_offset: new.offset,
            note: new.adjustment.as_ref().map(note),
        }
    }
}

fn note(adjustment: &Adjustment) -> String {
    match adjustment {
        Adjustment::BeforeStart(requested) => format!("{requested} is before the start of the log"),
        Adjustment::AfterEnd(requested) => format!("{requested} is after the end of the log"),
        Adjustment::NoLaterRecord => "no later record".to_owned(),
    }
}
