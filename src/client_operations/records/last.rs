//! Finds the last records of partitions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ottla_base::TopicPartition;
use ottla_client::{Client, ConsumedRecord, Consumer, ConsumerSettings, Position};

use super::{Bound, RecordMatcher, offsets};
use crate::OperationError;

/// Returns the `last` newest records that the matcher accepts, oldest first. Timestamps decide among the last records of
/// all partitions. The records are returned undecoded, because decoded records can be much larger.
///
/// Transaction markers, aborted records, compaction and filters leave fewer records than offsets. Each partition is
/// therefore read backwards in growing ranges, until it has yielded enough records or its start is reached.
pub async fn last<M: RecordMatcher>(
    client: &Arc<Client>,
    settings: &ConsumerSettings,
    partitions: &[TopicPartition],
    last: i64,
    matcher: &mut M,
) -> Result<Vec<ConsumedRecord>, M::Error> {
    let count = usize::try_from(last).unwrap_or(usize::MAX);
    let earliest = offsets(
        client,
        partitions,
        Bound::At(Position::Earliest),
        settings.isolation,
    )
    .await?;
    let mut ends = offsets(
        client,
        partitions,
        Bound::At(Position::Latest),
        settings.isolation,
    )
    .await?;
    let mut found: BTreeMap<TopicPartition, VecDeque<ConsumedRecord>> = BTreeMap::new();
    let first = |partition: &TopicPartition| earliest.get(partition).copied().unwrap_or(0);
    let mut length = last;
    loop {
        ends.retain(|partition, end| {
            *end > first(partition) && found.get(partition).map_or(0, VecDeque::len) < count
        });
        if ends.is_empty() {
            break;
        }
        let mut consumer = Consumer::new(client.clone(), settings.clone());
        for (partition, end) in &mut ends {
            let start = end.saturating_sub(length).max(first(partition));
            consumer.assign(partition.clone(), Position::Offset(start), Some(*end));
            *end = start;
        }
        let later = std::mem::take(&mut found);
        let mut keep = |record: ConsumedRecord| {
            let records = found.entry(record.partition.clone()).or_default();
            records.push_back(record);
            if records.len() > count {
                records.pop_front();
            }
        };
        while let Some(record) = consumer.next().await.map_err(OperationError::from)? {
            if matcher.accepts(&record).await? {
                keep(record);
            }
        }
        later.into_values().flatten().for_each(keep);
        length = length.saturating_mul(8);
    }
    let mut records: Vec<ConsumedRecord> = found.into_values().flatten().collect();
    records.sort_by_key(|consumed| consumed.record.timestamp);
    Ok(records.split_off(records.len().saturating_sub(count)))
}
