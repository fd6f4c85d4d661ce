//! Finds the last records of partitions.

use std::sync::Arc;

use ottla_base::TopicPartition;
use ottla_client::{Client, ConsumedRecord, ConsumerSettings, Position};

use super::{Bound, RecordMatcher, ScanOptions, Search, SearchEvent, SearchRequest, offsets};
use crate::OperationError;

/// Limit for the decompressed size of a batch, as in the consumer.
const BATCH_BYTES_MAX: usize = 1 << 30;

/// Returns the `last` newest records that the matcher accepts, oldest first and undecoded. Unlike a
/// [`Search`], this fails if any partition cannot be read.
pub async fn last<M: RecordMatcher>(
    client: &Arc<Client>,
    settings: &ConsumerSettings,
    partitions: &[TopicPartition],
    last: i64,
    matcher: &mut M,
) -> Result<Vec<ConsumedRecord>, M::Error> {
    // Wait until all partitions have a leader, because the search does not.
    let end = Bound::At(Position::Latest);
    offsets(client, partitions, end, settings.isolation).await?;

    let limit = usize::try_from(last).unwrap_or(usize::MAX);
    let client_settings = client.settings();
    let mut request = SearchRequest::new(partitions.to_vec(), limit);
    request.options = ScanOptions {
        isolation: settings.isolation,
        // A slow leader fails the whole call, so it gets the longer of the client's timeouts.
        leader_timeout: client_settings
            .api_timeout
            .max(client_settings.request_timeout),
        batch_bytes_max: BATCH_BYTES_MAX,
        ..ScanOptions::default()
    };

    let mut search = Search::start(client.clone(), request).await?;
    let mut records = Vec::new();
    let coverage = loop {
        match search.next(matcher).await? {
            SearchEvent::Match(found) => records.push(found.consumed),
            SearchEvent::Progress(_) => {}
            SearchEvent::Done(coverage) => break coverage,
        }
    };

    for (name, partition) in partitions.iter().zip(coverage.partitions) {
        let missing_reason = partition.missing.map(|missing| missing.reason);
        if let Some(reason) = missing_reason.or(partition.batch_error) {
            return Err(OperationError::Failed(format!("failed to read {name}: {reason}")).into());
        }
    }

    // The search returns the newest records first. The sort is stable, so reversing them keeps
    // equal timestamps in the order of their offsets.
    records.reverse();
    records.sort_by_key(|consumed| consumed.record.timestamp);
    Ok(records)
}
