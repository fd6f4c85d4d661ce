//! `ottla consume --last`: finds the last records of partitions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ottla_base::TopicPartition;
use ottla_client::{Client, ConsumedRecord, Consumer, ConsumerSettings, Position};

use super::{From, offsets};
use crate::CommandError;
use crate::record_printer::RecordPrinter;

/// Returns the `last` records with the latest timestamps among the last records of each partition, oldest first. They
/// match the filters of the printer. They are not decoded, because decoded records can be much larger.
///
/// Transaction markers, aborted records, compaction and filters leave fewer records than offsets. So each partition is
/// read backwards in growing ranges, until it has yielded enough records or its start is reached.
pub async fn find(
    client: &Arc<Client>,
    settings: &ConsumerSettings,
    partitions: &[TopicPartition],
    last: i64,
    printer: &mut RecordPrinter,
) -> Result<Vec<ConsumedRecord>, CommandError> {
    let count = usize::try_from(last).unwrap_or(usize::MAX);
    let earliest = offsets(client, partitions, From::At(Position::Earliest), settings).await?;
    let mut ends = offsets(client, partitions, From::At(Position::Latest), settings).await?;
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
        while let Some(record) = consumer.next().await? {
            let decoded = printer.decoder.decode(record.clone()).await?;
            if printer.matches(&decoded) {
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
