//! Computes new group offsets for `ottla group seek` and `kafka-consumer-groups --reset-offsets`.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::TopicPartition;

use super::CommittedOffsets;
use crate::partitions::topic_names;
use crate::{ApiError, Client, ClientError, Isolation, OffsetSpec};

/// Position to which a group is moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupPosition {
    Earliest,
    Latest,
    /// The committed offset. Partitions without one start at the end of the log.
    Current,
    Offset(i64),
    /// Number of records after the committed offset, or before it if negative.
    ShiftBy(i64),
    /// The first record that is not older than this time, in milliseconds since the epoch.
    Time(i64),
}

/// Offset to which a group is moved in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewOffset {
    pub offset: i64,
    pub adjustment: Option<Adjustment>,
}

/// Reason why the new offset differs from the requested one. The fields hold the requested offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Adjustment {
    BeforeStart(i64),
    AfterEnd(i64),
    /// All records are older than the requested time.
    NoLaterRecord,
}

pub type NewOffsets = BTreeMap<TopicPartition, NewOffset>;

impl Client {
    /// Resolves a position to an offset in each partition. With [`GroupPosition::ShiftBy`], the
    /// result does not contain partitions without a committed offset.
    pub async fn group_position(
        &self,
        position: GroupPosition,
        partitions: &[TopicPartition],
        committed: &CommittedOffsets,
    ) -> Result<NewOffsets, ClientError> {
        let committed_offset = |partition: &TopicPartition| Some(committed.get(partition)?.offset);
        match position {
            GroupPosition::Earliest => {
                let starts = self.log_offsets(partitions, OffsetSpec::Earliest).await?;
                self.fill_with_end_offsets(partitions, starts, None).await
            }
            GroupPosition::Latest => {
                let ends = self.log_offsets(partitions, OffsetSpec::Latest).await?;
                Ok(new_offsets(ends, None))
            }
            GroupPosition::Current => {
                let current = offsets_by_partition(partitions, committed_offset);
                self.fill_with_end_offsets(partitions, current, None).await
            }
            GroupPosition::Time(time_ms) => {
                let at_time = self
                    .log_offsets(partitions, OffsetSpec::at_time(time_ms))
                    .await?;
                self.fill_with_end_offsets(partitions, at_time, Some(Adjustment::NoLaterRecord))
                    .await
            }
            GroupPosition::Offset(offset) => {
                let requested = offsets_by_partition(partitions, |_| Some(offset));
                self.within_log(&requested).await
            }
            GroupPosition::ShiftBy(count) => {
                let requested = offsets_by_partition(partitions, |partition| {
                    committed_offset(partition).map(|offset| offset.saturating_add(count))
                });
                self.within_log(&requested).await
            }
        }
    }

    /// Moves each partition to its offset in `resolved`, or to the end of the log if it has none.
    /// Only the latter are marked with `adjustment`.
    async fn fill_with_end_offsets(
        &self,
        partitions: &[TopicPartition],
        resolved: BTreeMap<TopicPartition, i64>,
        adjustment: Option<Adjustment>,
    ) -> Result<NewOffsets, ClientError> {
        let unresolved: Vec<TopicPartition> = partitions
            .iter()
            .filter(|partition| !resolved.contains_key(partition))
            .cloned()
            .collect();
        let ends = self.log_offsets(&unresolved, OffsetSpec::Latest).await?;

        let mut offsets = new_offsets(resolved, None);
        offsets.extend(new_offsets(ends, adjustment));
        Ok(offsets)
    }

    /// Clamps each offset to the range between the start and the end offset of its partition.
    pub async fn within_log(
        &self,
        requested: &BTreeMap<TopicPartition, i64>,
    ) -> Result<NewOffsets, ClientError> {
        let partitions: Vec<TopicPartition> = requested.keys().cloned().collect();
        let starts = self.log_offsets(&partitions, OffsetSpec::Earliest).await?;
        let ends = self.log_offsets(&partitions, OffsetSpec::Latest).await?;

        let offsets = requested.iter().filter_map(|(partition, &requested)| {
            let start = *starts.get(partition)?;
            let end = *ends.get(partition)?;
            let (offset, adjustment) = if requested > end {
                (end, Some(Adjustment::AfterEnd(requested)))
            } else if requested < start {
                (start, Some(Adjustment::BeforeStart(requested)))
            } else {
                (requested, None)
            };
            Some((partition.clone(), NewOffset { offset, adjustment }))
        });
        Ok(offsets.collect())
    }

    /// Returns the end offsets of the partitions. Partitions without a leader are omitted.
    pub async fn end_offsets(
        &self,
        partitions: &BTreeSet<TopicPartition>,
    ) -> Result<BTreeMap<TopicPartition, i64>, ClientError> {
        if partitions.is_empty() {
            return Ok(BTreeMap::new());
        }

        let names = topic_names(partitions);
        let topics = self.retry(|| self.topics(&names)).await?;
        let topics: BTreeMap<_, _> = topics.into_iter().collect();

        let has_leader = |partition: &&TopicPartition| match topics.get(&*partition.topic) {
            Some(Ok(topic)) => topic.leader(partition.partition).is_ok(),
            _ => false,
        };
        let partitions: Vec<TopicPartition> =
            partitions.iter().filter(has_leader).cloned().collect();
        self.log_offsets(&partitions, OffsetSpec::Latest).await
    }

    /// Looks up one offset for each partition. Partitions in which no record matches `spec` are
    /// omitted.
    async fn log_offsets(
        &self,
        partitions: &[TopicPartition],
        spec: OffsetSpec,
    ) -> Result<BTreeMap<TopicPartition, i64>, ClientError> {
        let specs = partitions
            .iter()
            .map(|partition| (partition.clone(), spec))
            .collect();
        let results = self
            .lookup_offsets(&specs, Isolation::ReadUncommitted)
            .await;

        let mut offsets = BTreeMap::new();
        for (partition, result) in results {
            let found = result.map_err(|error| ApiError {
                message: format!("{partition}: {}", error.message),
                code: error.code,
            })?;
            if let Some(offset) = found.offset {
                offsets.insert(partition, offset);
            }
        }
        Ok(offsets)
    }
}

/// Marks each of the offsets with the same `adjustment`.
fn new_offsets(
    offsets: BTreeMap<TopicPartition, i64>,
    adjustment: Option<Adjustment>,
) -> NewOffsets {
    offsets
        .into_iter()
        .map(|(partition, offset)| (partition, NewOffset { offset, adjustment }))
        .collect()
}

/// Maps each partition to its offset. Omits the partitions for which `offset` returns `None`.
fn offsets_by_partition(
    partitions: &[TopicPartition],
    offset: impl Fn(&TopicPartition) -> Option<i64>,
) -> BTreeMap<TopicPartition, i64> {
    partitions
        .iter()
        .filter_map(|partition| Some((partition.clone(), offset(partition)?)))
        .collect()
}
