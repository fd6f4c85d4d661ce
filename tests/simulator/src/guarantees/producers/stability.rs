//! The last stable offset (LSO) and the aborted transactions in the responses of a replica.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use ottla_base::ids::TopicIdPartition;
use ottla_storage::batch::control::EndTxn;

use super::history::{Entry, History, copy_in, served_log};
use super::partition_by_name;
use crate::guarantees::require;
use crate::guarantees::tolerances::SNAPSHOT_OMITS_ENDED_TRANSACTIONS;
use crate::kernel::ProcessId;
use crate::observer::{Exchange, FetchedPartition, Log, World};

/// A replica may update its LSO after its high watermark, but not this much later.
const LAG_MAX: Duration = Duration::from_secs(20);
const CONSUMER: i32 = -1;
const READ_COMMITTED: i8 = 1;
const LATEST_TIMESTAMP: i64 = -1;

#[derive(Default)]
pub struct Stability {
    /// The partitions that have ever had a transaction.
    transactional: BTreeSet<TopicIdPartition>,
    /// The replicas whose last response had an LSO that was too low.
    lags: BTreeMap<(ProcessId, TopicIdPartition), Lag>,
}

/// The first of the responses with the same LSO that is too low.
struct Lag {
    last_stable_offset: i64,
    log_end_offset: i64,
    responded_at: Duration,
}

impl Stability {
    pub fn record_append(&mut self, entry: &Entry) {
        if entry.header.is_transactional() {
            self.transactional.insert(entry.partition);
        }
    }

    pub fn check_fetch(
        &mut self,
        world: &World<'_>,
        history: &History,
        exchange: &Exchange,
    ) -> Result<()> {
        let node = exchange.request.receiver;
        for fetched in &exchange.fetched {
            let is_relevant = fetched.response.error_code == 0
                && fetched.response.last_stable_offset >= 0
                && self.transactional.contains(&fetched.id)
                && !history.is_rebuilt_since(node, fetched.id, exchange.received_at);
            if !is_relevant {
                continue;
            }
            let Some(log) = served_log(world, node, fetched.id) else {
                continue;
            };

            if let Some(committed) = history.entry_before(log, fetched.response.high_watermark) {
                check_not_too_high(history, exchange, log, committed, fetched)?;
                self.check_not_too_low(history, exchange, log, committed, fetched)?;
            }
            if fetched.is_read_committed && fetched.replica_id < 0 {
                check_visible_records(history, log, fetched)?;
            }
        }
        Ok(())
    }

    /// Checks that the LSO follows the high watermark, before which `committed` is the last batch.
    fn check_not_too_low(
        &mut self,
        history: &History,
        exchange: &Exchange,
        log: &Log,
        committed: &Entry,
        fetched: &FetchedPartition,
    ) -> Result<()> {
        let high_watermark = fetched.response.high_watermark;
        let last_stable_offset = fetched.response.last_stable_offset;
        let firsts = committed.open_transactions.values();
        let first_unstable = firsts.map(|id| history[*id].header.base_offset).min();
        let expected = first_unstable.unwrap_or(high_watermark);

        let replica = (exchange.server, fetched.id);
        let earlier = self.lags.remove(&replica);
        if last_stable_offset >= expected {
            return Ok(());
        }
        let continued = earlier.filter(|lag| lag.last_stable_offset == last_stable_offset);
        let lag = continued.unwrap_or_else(|| Lag {
            last_stable_offset,
            log_end_offset: log.end_offset(),
            responded_at: exchange.responded_at,
        });

        // The update may wait for a disk. A later append shows that the disk has responded.
        let has_appended = high_watermark > lag.log_end_offset + 1;
        require!(
            STABLE_OFFSET_ADVANCES,
            !has_appended || exchange.received_at < lag.responded_at + LAG_MAX,
            "{log} reports the LSO {last_stable_offset} instead of {expected} since {:.4?}",
            lag.responded_at
        );
        self.lags.insert(replica, lag);
        Ok(())
    }
}

/// Checks that the LSO passes no transaction that is open after `committed`, the last batch before
/// the high watermark.
fn check_not_too_high(
    history: &History,
    exchange: &Exchange,
    log: &Log,
    committed: &Entry,
    fetched: &FetchedPartition,
) -> Result<()> {
    let response = &fetched.response;
    let has_marker_in_snapshot = |first: &Entry| {
        let marker = marker_of(history, log, first);
        marker.is_some_and(|marker| history.may_be_in_snapshot(log.node, exchange.server, marker))
            || history.may_be_truncating_marker_of(log.node, first)
    };

    let mut passed = committed.open_transactions.values().map(|id| &history[*id]);
    let passed = passed.find(|first| {
        let stable = response.log_start_offset..response.last_stable_offset;
        if !stable.contains(&first.header.base_offset) || copy_in(log, first).is_none() {
            return false;
        }

        let is_tolerated = has_marker_in_snapshot(first);
        if is_tolerated {
            SNAPSHOT_OMITS_ENDED_TRANSACTIONS.count();
        }
        !is_tolerated
    });
    require!(
        STABLE_OFFSET_WAITS_FOR_MARKERS,
        passed.is_none() && response.last_stable_offset <= response.high_watermark,
        "{log} reports the LSO {} with the high watermark {}, but {} is not stable",
        response.last_stable_offset,
        response.high_watermark,
        passed.unwrap_or(committed)
    );
    Ok(())
}

/// Returns the marker in a log that ends the transaction of a batch.
fn marker_of<'a>(history: &'a History, log: &Log, batch: &Entry) -> Option<&'a Entry> {
    let last = history.last_of_producer(history.tip(log)?, batch.header.producer_id)?;
    history
        .producer_path(last)
        .take_while(|entry| entry.id > batch.id)
        .filter(|entry| entry.marker.is_some())
        .last()
}

/// Filters a `read_committed` response as a consumer does. Exactly the committed batches must
/// remain.
fn check_visible_records(history: &History, log: &Log, fetched: &FetchedPartition) -> Result<()> {
    let (Some(first), Some(tip)) = (fetched.batches.first(), history.tip(log)) else {
        return Ok(());
    };
    let outcomes = outcomes_from(history, tip, first.header.base_offset);

    let response = &fetched.response;
    let mut listed: Vec<_> = response.aborted_transactions.iter().flatten().collect();
    let mut aborting = BTreeSet::new();
    for batch in &fetched.batches {
        let header = &batch.header;
        require!(
            STABLE_OFFSET_WAITS_FOR_MARKERS,
            header.base_offset < response.last_stable_offset,
            "{log} returns {batch} with read_committed and the LSO {}",
            response.last_stable_offset
        );

        let begun = listed.extract_if(.., |listed| listed.first_offset <= header.last_offset());
        aborting.extend(begun.map(|listed| listed.producer_id.0));
        if let Some((EndTxn::Abort, _)) = batch.marker() {
            aborting.remove(&header.producer_id);
        }

        if let Some(outcome) = outcomes.get(&header.base_offset)
            && header.record_count > 0
        {
            require!(
                ABORTED_TRANSACTIONS_ARE_LISTED,
                aborting.contains(&header.producer_id) == (*outcome == EndTxn::Abort),
                "{log} returns {batch} of producer {}, whose outcome is {outcome:?}, with {:?}",
                header.producer_id,
                response.aborted_transactions
            );
        }
    }
    Ok(())
}

/// Returns the outcome of each transactional batch from `offset` on, by its base offset.
fn outcomes_from(history: &History, tip: &Entry, offset: i64) -> BTreeMap<i64, EndTxn> {
    let mut next_markers = BTreeMap::new();
    let mut outcomes = BTreeMap::new();

    let entries = history.path(tip);
    for entry in entries.take_while(|entry| entry.header.base_offset >= offset) {
        let header = &entry.header;
        if let Some((outcome, _)) = entry.marker {
            next_markers.insert(header.producer_id, outcome);
        } else if let Some(outcome) = next_markers.get(&header.producer_id)
            && header.is_transactional()
        {
            outcomes.insert(header.base_offset, *outcome);
        }
    }
    outcomes
}

/// Checks that no lookup with `read_committed` passes the start of an open transaction.
pub fn check_list_offsets(world: &World<'_>, history: &History, exchange: &Exchange) -> Result<()> {
    let request: ListOffsetsRequest = exchange.request.decode()?;
    if request.replica_id.0 != CONSUMER || request.isolation_level != READ_COMMITTED {
        return Ok(());
    }

    let node = exchange.request.receiver;
    let response: ListOffsetsResponse = exchange.decode()?;
    for topic in &response.topics {
        let requested = request.topics.iter().filter(|it| it.name == topic.name);
        for lookup in requested.flat_map(|topic| &topic.partitions) {
            let index = lookup.partition_index;
            let result = topic
                .partitions
                .iter()
                .find(|it| it.partition_index == index);
            let partition = partition_by_name(world, &topic.name, index);

            // The other negative timestamps ask for offsets that the LSO does not limit.
            if let Some(result) = result
                && result.error_code == 0
                && lookup.timestamp >= LATEST_TIMESTAMP
                && let Some(log) = partition.and_then(|id| served_log(world, node, id))
                && let Some(tip) = history.tip(log)
            {
                // The LSO passes the start of an open transaction if the log start offset does.
                let stable = history.log_start_max(world, log)..result.offset;
                let mut open = tip.open_transactions.values().map(|id| &history[*id]);
                let passed = open.find(|first| {
                    stable.contains(&first.header.base_offset)
                        && history.is_settled(exchange, first)
                        && copy_in(log, first).is_some()
                });
                require!(
                    STABLE_OFFSET_WAITS_FOR_MARKERS,
                    passed.is_none(),
                    "{log} lists offset {} with read_committed, but {} is not stable",
                    result.offset,
                    passed.unwrap_or(tip)
                );
            }
        }
    }
    Ok(())
}
