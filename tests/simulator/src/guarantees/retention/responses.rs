//! Compares the responses to Produce, Fetch and ListOffsets requests with the histories.
//!
//! Each acknowledged record is verified when it is acknowledged, and again by each fetch that
//! passes its offset. It does not matter which client has sent the request, or which tier has the
//! record.

use std::collections::BTreeSet;

use anyhow::Result;
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use ottla_base::ErrorCode;
use ottla_storage::batch::control::EndTxn;
use ottla_wire::TopicKey;

use super::history::{History, Witness};
use super::limits::Clocks;
use super::log_start::leads_throughout;
use super::{Retention, is_excused_by_loss};
use crate::guarantees::require;
use crate::load::LEDGER_TOPIC;
use crate::observer::{Batch, Exchange, FetchedPartition, World};

/// The replica id in the requests of consumers. Repairs and tools have lower ones.
const CONSUMER_ID: i32 = -1;
const NO_EPOCH: i32 = -1;
const NO_OFFSET: i64 = -1;
const ACKS_ALL: i16 = -1;
const EARLIEST_TIMESTAMP: i64 = -2;

impl Retention {
    pub(super) fn check_produce(&mut self, world: &World<'_>, exchange: &Exchange) -> Result<()> {
        for sent in &exchange.produced {
            let result = &sent.response;
            if result.error_code != 0 || result.base_offset < 0 {
                continue;
            }

            // Several topics may have had the name.
            let is_addressed = |history: &&mut History| {
                let is_topic = match &sent.topic {
                    TopicKey::Name(name) => history.topic == name.as_str(),
                    TopicKey::Id(id) => history.id.topic_id == *id,
                };
                is_topic && history.id.partition == result.index
            };
            let offset = result.base_offset;
            let mut is_stored = false;
            for history in self.histories.values_mut().filter(is_addressed) {
                let is_committed = sent.acks == ACKS_ALL && history.is_binding;
                let witness = Witness::on_node(world, exchange.request.receiver, history.id);
                if is_committed && let Some(witness) = witness {
                    history.commit_until(witness, |history| history.end() > offset)?;
                }

                let committed = history.entry_at(offset).filter(|_| is_committed);
                let is_right = |stored: &Batch| {
                    stored.header.base_offset == offset
                        && has_same_records(&history.topic, &sent.batch, stored)
                };
                is_stored |= match committed {
                    Some(entry) => is_right(&entry.batch),
                    None => history.appended_at(offset).any(is_right),
                };
            }
            require!(
                ACKNOWLEDGED_BATCHES_ARE_STORED,
                is_stored,
                "the response to {} has the offset {offset} for partition {} of {:?}, but the log \
                 has other records there",
                exchange.request,
                result.index,
                sent.topic
            );
        }
        Ok(())
    }

    pub(super) fn check_fetch(
        &mut self,
        world: &World<'_>,
        exchange: &Exchange,
        fetched: &FetchedPartition,
    ) -> Result<()> {
        let node = exchange.request.receiver;
        let history = self.histories.get_mut(&fetched.id);
        let Some(history) = history.filter(|history| history.is_binding) else {
            return Ok(());
        };
        let response = &fetched.response;
        let offset = fetched.requested.fetch_offset;

        if fetched.replica_id >= 0 {
            let follower = (fetched.id, fetched.replica_id);
            let process = exchange.request.sender.process;
            self.starts
                .show(world, follower, process, fetched.requested.log_start_offset);
            self.starts.inform(follower, response.log_start_offset);
            check_follower_position(world, history, fetched)?;
        }
        let witness = Witness::on_node(world, node, fetched.id);
        if let Some((witness, start)) = witness.zip(fetched.log_start_shown_to_repair()) {
            // The repair may drop the records before this offset.
            return self.starts.justify(history, witness, &self.clocks, start);
        }
        let Some(witness) = witness.filter(|_| fetched.replica_id >= CONSUMER_ID) else {
            return Ok(());
        };

        // A leader has all committed offsets, so it refuses one only below its log start offset.
        let was_committed = history
            .entry_at(offset)
            .is_some_and(|entry| entry.committed_at < exchange.received_at);
        let is_deleted = response.error_code == ErrorCode::OffsetOutOfRange.code()
            && fetched.requested.last_fetched_epoch == NO_EPOCH
            && was_committed
            && leads_throughout(world, fetched.id, exchange);
        if is_deleted {
            return self
                .starts
                .justify(history, witness, &self.clocks, offset + 1);
        }
        if response.error_code != 0 {
            return Ok(());
        }

        history.commit_until(witness, |it| it.end() >= response.high_watermark)?;
        let start = response.log_start_offset;
        if start >= 0 {
            let has_records = !fetched.batches.is_empty();
            let offered = if has_records {
                start.min(offset)
            } else {
                start
            };
            self.starts.justify(history, witness, &self.clocks, start)?;
            self.starts
                .check_offered(world, history, exchange, offered)?;
            self.starts
                .show(world, (fetched.id, node), exchange.server, start);
        }

        check_records(history, &self.clocks, exchange, fetched)?;
        check_aborted(history, exchange, fetched)
    }

    pub(super) fn check_list_offsets(
        &mut self,
        world: &World<'_>,
        exchange: &Exchange,
    ) -> Result<()> {
        let request: ListOffsetsRequest = exchange.request.decode()?;
        let response: ListOffsetsResponse = exchange.decode()?;

        for (topic, results) in request.topics.iter().zip(&response.topics) {
            let topic_id = world
                .metadata
                .topic_id(&TopicKey::Name(topic.name.0.clone()));
            for (wanted, result) in topic.partitions.iter().zip(&results.partitions) {
                let index = wanted.partition_index;
                let is_answer = results.name == topic.name && result.partition_index == index;
                let history = self.histories.values_mut().find(|history| {
                    Some(history.id.topic_id) == topic_id && history.id.partition == index
                });
                let Some(history) = history.filter(|it| it.is_binding && is_answer) else {
                    continue;
                };
                let witness = Witness::on_node(world, exchange.request.receiver, history.id);
                let Some(witness) = witness.filter(|_| result.error_code == 0) else {
                    continue;
                };

                if wanted.timestamp == EARLIEST_TIMESTAMP {
                    self.starts
                        .justify(history, witness, &self.clocks, result.offset)?;
                    self.starts
                        .check_offered(world, history, exchange, result.offset)?;
                }

                // An open transaction may hide all matching records.
                let is_conclusive = result.offset != NO_OFFSET || request.isolation_level == 0;
                let is_search = wanted.timestamp >= 0 && is_conclusive;
                if is_search && leads_throughout(world, history.id, exchange) {
                    let found = (result.offset, result.timestamp);
                    let skipped =
                        check_search(history, &self.clocks, exchange, wanted.timestamp, found)?;

                    // The search may skip only the records before the log start offset.
                    if let Some(skipped) = skipped {
                        let justified =
                            self.starts
                                .justify(history, witness, &self.clocks, skipped + 1);
                        require!(
                            SEARCH_FINDS_FIRST_RECORD,
                            justified.is_ok(),
                            "the response to {} has the offset {} for the timestamp {} in \
                             {history}, but offset {skipped} matches",
                            exchange.request,
                            result.offset,
                            wanted.timestamp
                        );
                    }
                }
            }
        }
        Ok(())
    }
}

/// Returns whether a stored batch has the records that a producer has sent. The broker may change
/// the compression and the timestamps.
fn has_same_records(topic: &str, sent: &Batch, stored: &Batch) -> bool {
    let sequences = |batch: &Batch| {
        let header = &batch.header;
        let producer = (header.producer_id, header.producer_epoch);
        (producer, header.base_sequence, header.record_count)
    };
    if sequences(sent) != sequences(stored) {
        return false;
    }

    // The broker recognizes a retry by its sequence numbers, and ignores its content. Only the
    // producers of the ledger send different records with the same numbers.
    if sent.header.has_producer_id() && topic == LEDGER_TOPIC {
        return true;
    }

    let content = |batch: &Batch| {
        let records = batch.records().ok()?.into_iter();
        Some(Vec::from_iter(
            records.map(|it| (it.key, it.value, it.headers)),
        ))
    };
    sent.header.crc == stored.header.crc || content(sent) == content(stored)
}

/// Checks that a follower does not continue the log of an earlier topic with the same name.
fn check_follower_position(
    world: &World<'_>,
    history: &History,
    fetched: &FetchedPartition,
) -> Result<()> {
    let node = fetched.replica_id;
    let offset = fetched.requested.fetch_offset;
    require!(
        NEW_TOPICS_START_EMPTY,
        offset <= history.appended_end || is_excused_by_loss(world, node),
        "node {node} fetches {history} at offset {offset}, but no replica has passed offset {}",
        history.appended_end
    );
    Ok(())
}

/// Checks that a fetch returns the committed records from its offset on, without a gap.
fn check_records(
    history: &History,
    clocks: &Clocks,
    exchange: &Exchange,
    fetched: &FetchedPartition,
) -> Result<()> {
    let request = &exchange.request;
    let committed_end = history.end().min(fetched.response.high_watermark);
    let batches = &fetched.batches;
    let count = batches.partition_point(|batch| batch.header.next_offset() <= committed_end);
    let batches = &batches[..count];

    let mut end = fetched.requested.fetch_offset;
    for batch in batches {
        let entry = history.entry_at(batch.header.base_offset);
        let is_original = entry.map(|entry| entry.contains(batch)).transpose()?;
        require!(
            FETCH_RETURNS_COMMITTED_RECORDS,
            is_original == Some(true) && batch.header.next_offset() > end,
            "the response to {request} for {history} has {:?} after offset {end}, but the \
             committed batch is {:?}",
            batch.header,
            entry.map(|entry| entry.batch.header)
        );
        end = batch.header.next_offset();
    }

    let start = fetched.requested.fetch_offset.max(history.deleted_end);
    for (entry, record) in history.missing_records(start..end, batches)? {
        require!(
            FETCH_RETURNS_COMMITTED_RECORDS,
            history.may_be_compacted(entry, record, clocks),
            "the response to {request} skips offset {} of {history}",
            record.offset
        );
    }
    Ok(())
}

/// Checks that a consumer with `read_committed` discards exactly the aborted records.
fn check_aborted(history: &History, exchange: &Exchange, fetched: &FetchedPartition) -> Result<()> {
    if !fetched.is_read_committed || fetched.replica_id != CONSUMER_ID {
        return Ok(());
    }

    let mut listed = Vec::from_iter(fetched.response.aborted_transactions.iter().flatten());
    let mut aborting = BTreeSet::new();
    for batch in &fetched.batches {
        let header = &batch.header;
        let started = listed.extract_if(.., |it| it.first_offset <= header.last_offset());
        aborting.extend(started.map(|transaction| transaction.producer_id.0));
        if matches!(batch.marker(), Some((EndTxn::Abort, _))) {
            aborting.remove(&header.producer_id);
        }

        let entry = history.entry_at(header.base_offset);
        let has_data = !header.is_control() && header.record_count > 0;
        if has_data && let Some(outcome) = entry.and_then(|entry| history.outcome(entry)) {
            require!(
                FETCH_LISTS_ABORTED_TRANSACTIONS,
                aborting.contains(&header.producer_id) == (outcome == EndTxn::Abort),
                "the response to {} lists {:?} for {history}, but the transaction of {batch} has \
                 ended with {outcome:?}",
                exchange.request,
                fetched.response.aborted_transactions
            );
        }
    }
    Ok(())
}

/// Checks the offset and the timestamp that a search has `found`. Returns the last matching record
/// that it has skipped, if there is one.
fn check_search(
    history: &History,
    clocks: &Clocks,
    exchange: &Exchange,
    wanted_ms: i64,
    found: (i64, i64),
) -> Result<Option<i64>> {
    let (offset, timestamp_ms) = found;
    if let Some(entry) = history.entry_at(offset) {
        let mut records = entry.records.iter();
        require!(
            SEARCH_FINDS_FIRST_RECORD,
            timestamp_ms >= wanted_ms && records.any(|it| (it.offset, it.timestamp) == found),
            "the response to {} has {found:?} for the timestamp {wanted_ms} in {history}",
            exchange.request
        );
    }

    let end = if offset == NO_OFFSET {
        i64::MAX
    } else {
        offset
    };
    let searched = history.deleted_end..end;
    let entries = history.entries(searched.clone()).iter().rev();
    let mut candidates = entries.filter(|entry| {
        let header = &entry.batch.header;
        let was_visible = entry.committed_at < exchange.received_at;
        was_visible && !header.is_control() && header.max_timestamp >= wanted_ms
    });
    let skipped = candidates.find_map(|entry| {
        entry.records.iter().rfind(|record| {
            searched.contains(&record.offset)
                && record.timestamp >= wanted_ms
                && !history.may_be_compacted(entry, record, clocks)
        })
    });
    Ok(skipped.map(|record| record.offset))
}
