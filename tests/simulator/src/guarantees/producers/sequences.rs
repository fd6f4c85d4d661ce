//! Sequence numbers, producer epochs and duplicates in one partition.
//!
//! A replica must *remember* the batches of a producer that its local log contains, until the
//! producer id expires. It may know more. A leader that has forgotten a producer accepts any
//! sequence number (KIP-360).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::Result;
use kafka_protocol::messages::describe_producers_response::ProducerState;
use kafka_protocol::messages::{ApiKey, DescribeProducersResponse};
use ottla_base::ErrorCode;
use ottla_base::ids::{TopicIdPartition, is_internal_topic};
use ottla_storage::batch::BatchHeader;
use ottla_wire::TopicKey;
use ottla_wire::messages::ProduceRequest;

use super::history::{Entry, EntryId, History, copy_in, served_log};
use super::partition_by_name;
use crate::guarantees::require;
use crate::guarantees::tolerances::{
    DUPLICATE_AFTER_CORRECT_REFUSAL, DUPLICATE_OF_FORGOTTEN_BATCH, SNAPSHOT_HAS_ONE_BATCH,
};
use crate::kernel::{Endpoints, ProcessId};
use crate::load::{LEDGER_TOPIC, Stream};
use crate::observer::{Batch, Exchange, Log, ProducedPartition, Request, World};

/// Number of batches of each producer whose retries a leader recognizes.
const RETAINED_BATCHES: usize = 5;
/// A DescribeProducers response is compared with this number of batches at the end of the log.
const DESCRIBED_BATCHES: usize = 200;
const ACKS_ALL: i16 = -1;

/// A producer id, its epoch, and the first and the last sequence number of a batch.
type BatchKey = (i64, i16, i32, i32);

/// The topics and partitions for [`has_broken_sequence`]. It is static because the load reads it.
/// Only a thread inside the kernel takes the lock, so it never waits.
static BROKEN_SEQUENCES: Mutex<BTreeSet<(String, i32)>> = Mutex::new(BTreeSet::new());

/// Returns whether a leader that may have forgotten a producer has appended a batch that does not
/// continue its sequence. The `World` proves that the caller runs inside the kernel.
pub fn has_broken_sequence(_: &World<'_>, topic: &str, partition: i32) -> bool {
    let broken = BROKEN_SEQUENCES
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    broken.contains(&(topic.to_owned(), partition))
}

#[derive(Default)]
pub struct Sequences {
    /// The value of `producer.id.expiration.ms`, once it was needed.
    expiration_ms: Option<i64>,
    /// Producers whose last batch is not newer than this may have expired on some node.
    expired_until_ms: i64,

    /// The batches of the Produce requests without a response, by connection and request id.
    unanswered: BTreeMap<Endpoints, BTreeMap<u64, Vec<BatchKey>>>,
    /// The batches that were appended before the response to the previous request was written.
    pipelined: BTreeSet<EntryId>,
    /// The refusals of each producer epoch, or `None` if the leader could have avoided one of them.
    refusals: BTreeMap<(TopicIdPartition, i64, i16), Option<Refusals>>,
    /// The last batch of each producer before which its leader may have forgotten the producer.
    fresh_starts: BTreeMap<(TopicIdPartition, i64), EntryId>,
    /// The last batch with each record of a [`Stream`].
    records: BTreeMap<(TopicIdPartition, u64), EntryId>,
}

/// Summary of the OUT_OF_ORDER_SEQUENCE_NUMBER errors of one producer epoch.
#[derive(Clone, Copy)]
struct Refusals {
    first_at: Duration,
    lowest_sequence: i32,
}

impl Sequences {
    /// Advances the expiry of producers to the clock of a process, which may have jumped.
    pub fn record_clock(&mut self, world: &World<'_>, process: ProcessId) {
        let expiration_ms = *self.expiration_ms.get_or_insert_with(|| {
            let setting = world.plan.setting("producer.id.expiration.ms");
            setting.and_then(|ms| ms.parse().ok()).unwrap_or(i64::MAX)
        });

        // The clock is sampled only once a second.
        let now_ms = world.kernel.wall_clock_of(process).as_millis() as i64 + 1000;
        self.expired_until_ms = self.expired_until_ms.max(now_ms - expiration_ms);
    }

    pub fn record_request(&mut self, request: &Request) -> Result<()> {
        if !request.is(ApiKey::Produce) {
            return Ok(());
        }

        let produce: ProduceRequest = request.decode()?;
        let entries = produce.partitions.iter();
        let headers = entries.filter_map(|entry| idempotent_header(&entry.records));
        let keys: Vec<_> = headers.map(|header| key_of(&header)).collect();
        if produce.acks != 0 && !keys.is_empty() {
            let requests = self.unanswered.entry(request.connection).or_default();
            requests.insert(request.id, keys);
        }
        Ok(())
    }

    pub fn forget_closed_connections(&mut self, world: &World<'_>) {
        let network = &world.kernel.network;
        self.unanswered
            .retain(|client, _| network.contains(client.reversed()));
    }

    /// Checks a batch that a leader has appended.
    pub fn check_append(
        &mut self,
        world: &World<'_>,
        history: &History,
        log: &Log,
        entry: &Entry,
        batch: &Batch,
    ) -> Result<()> {
        let header = &entry.header;
        if !header.has_producer_id() {
            return Ok(());
        }
        if self.is_pipelined(header) {
            self.pipelined.insert(entry.id);
        }
        if let Some(process) = world.process(log.node) {
            self.record_clock(world, process);
        }

        if let Some(previous) = entry.previous_of_producer.map(|id| &history[id]) {
            if self.remembers(log, previous) {
                self.check_successor(world, history, log, previous, entry)?;
            } else {
                self.record_fresh_start(log, previous, entry);
            }
        }
        if header.is_transactional() {
            return Ok(());
        }
        self.check_duplicates(history, log, entry, batch)
    }

    /// Records a batch whose leader may have forgotten the `previous` one of its producer.
    fn record_fresh_start(&mut self, log: &Log, previous: &Entry, entry: &Entry) {
        let header = &entry.header;
        let producer = (entry.partition, header.producer_id);
        self.fresh_starts.insert(producer, entry.id);

        let is_successor = header.producer_epoch == previous.header.producer_epoch
            && header.base_sequence == after(previous.header.last_sequence());
        if !is_successor {
            let mut broken = BROKEN_SEQUENCES
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            broken.insert((log.topic.clone(), log.partition));
        }
    }

    /// Returns whether each request with a batch waits behind another one on its connection.
    fn is_pipelined(&self, header: &BatchHeader) -> bool {
        let key = key_of(header);
        let positions = self
            .unanswered
            .values()
            .filter_map(|requests| requests.values().position(|keys| keys.contains(&key)));
        positions.min().is_some_and(|position| position > 0)
    }

    /// Checks a batch against the previous ones of its producer.
    fn check_successor(
        &self,
        world: &World<'_>,
        history: &History,
        log: &Log,
        previous: &Entry,
        entry: &Entry,
    ) -> Result<()> {
        let header = &entry.header;
        require!(
            PRODUCER_EPOCH_NEVER_DECREASES,
            header.producer_epoch >= previous.header.producer_epoch,
            "{log} has appended {entry} after {previous}"
        );

        if let Some((_, epoch)) = entry.marker {
            let fencing_epoch = self.coordinator_epoch(history, log, previous);
            require!(
                OLD_COORDINATOR_IS_FENCED,
                Some(epoch) >= fencing_epoch,
                "{log} has appended {entry} with coordinator epoch {epoch} after {fencing_epoch:?}"
            );
        } else if !is_internal_topic(&log.topic) {
            let expected = self.next_sequence(history, log, previous, header.producer_epoch);
            require!(
                SEQUENCES_ARE_CONTIGUOUS,
                expected.is_none_or(|expected| expected == header.base_sequence),
                "{log} has appended {entry} after {previous}"
            );
            require!(
                DATA_NEEDS_TRANSACTION,
                header.is_transactional() || !history.must_be_in_transaction(world, log, previous),
                "{log} has appended {entry} outside of the producer's open transaction"
            );
        }
        Ok(())
    }

    /// Checks that a log has no record of a stream twice, even from different producer ids.
    fn check_duplicates(
        &mut self,
        history: &History,
        log: &Log,
        entry: &Entry,
        batch: &Batch,
    ) -> Result<()> {
        for record in batch.records()? {
            let Some(number) = Stream::number_in(record.key.as_ref(), record.value.as_ref()) else {
                continue;
            };
            let earlier = self.records.insert((entry.partition, number), entry.id);
            let original = earlier
                .map(|id| &history[id])
                .filter(|original| history.is_on_path(entry, original));

            let duplicated = original.filter(|original| !self.tolerates_duplicate(original, entry));
            require!(
                NO_DUPLICATES,
                duplicated.is_none(),
                "{log} has record {number} in {entry}, and before in {}",
                duplicated.unwrap_or(entry)
            );
        }
        Ok(())
    }

    fn tolerates_duplicate(&self, original: &Entry, duplicate: &Entry) -> bool {
        let producer = (original.partition, original.header.producer_id);

        // A request with the old sequence numbers can still wait on a connection that the producer
        // has closed, so the leader may append the renumbered batch first.
        let is_renumbered = self.may_be_renumbered(original, duplicate)
            || self.may_be_renumbered(duplicate, original);

        if self.fresh_starts.get(&producer) > Some(&original.id) {
            DUPLICATE_OF_FORGOTTEN_BATCH.count();
        } else if is_renumbered {
            DUPLICATE_AFTER_CORRECT_REFUSAL.count();
        } else {
            return false;
        }
        true
    }

    /// Returns whether a correct refusal may have caused a producer to send `old` again as `new`.
    /// It assigns new sequence numbers to the refused batch and all later ones.
    fn may_be_renumbered(&self, old: &Entry, new: &Entry) -> bool {
        let (id, epoch, sequence, _) = key_of(&old.header);
        let refusals = self
            .refusals
            .get(&(old.partition, id, epoch))
            .copied()
            .flatten();

        refusals.is_some_and(|it| it.lowest_sequence <= sequence && it.first_at <= new.appended_at)
            && (new.header.producer_id, new.header.producer_epoch) != (id, epoch)
    }

    /// Checks the result of each batch with a producer id in a Produce response.
    pub fn check_produce(
        &mut self,
        world: &World<'_>,
        history: &History,
        exchange: &Exchange,
    ) -> Result<()> {
        let requests = self.unanswered.get_mut(&exchange.request.connection);
        if let Some(requests) = requests {
            requests.remove(&exchange.request.id);
        }

        for sent in &exchange.produced {
            let header = sent.batch.header;
            let result = &sent.response;
            self.record_refusal(world, sent);
            let Some(partition) = sent.id.filter(|_| header.has_producer_id()) else {
                continue;
            };

            match ErrorCode::from_code(result.error_code) {
                Some(ErrorCode::None) => {
                    let last_offset = result.base_offset + i64::from(header.last_offset_delta);
                    let mut stored = history
                        .ending_at(partition, last_offset)
                        .filter(|entry| key_of(&entry.header) == key_of(&header));
                    require!(
                        ACKNOWLEDGED_OFFSET_HAS_BATCH,
                        stored.any(|entry| sent.acks != ACKS_ALL || entry.is_replicated(world)),
                        "the response to {} acknowledges {:?} at offset {} of {}, where no ISR has \
                         stored it",
                        exchange.request,
                        key_of(&header),
                        result.base_offset,
                        world.metadata.describe(partition)
                    );
                }
                Some(
                    error @ (ErrorCode::OutOfOrderSequenceNumber
                    | ErrorCode::UnknownProducerId
                    | ErrorCode::InvalidProducerEpoch
                    | ErrorCode::InvalidTxnState
                    | ErrorCode::TransactionAbortable),
                ) => self.check_refusal(world, history, exchange, partition, &header, error)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Records a result if it is OUT_OF_ORDER_SEQUENCE_NUMBER. A name that several topics have had
    /// stands for the current one.
    fn record_refusal(&mut self, world: &World<'_>, sent: &ProducedPartition) {
        let result = &sent.response;
        if ErrorCode::from_code(result.error_code) != Some(ErrorCode::OutOfOrderSequenceNumber) {
            return;
        }

        let topic_id = match &sent.topic {
            TopicKey::Id(id) => Some(*id),
            TopicKey::Name(name) => {
                let current = world.metadata.image().topics.by_name(name.as_str());
                sent.id.map(|id| id.topic_id).or(current.map(|it| it.id))
            }
        };
        let Some(topic_id) = topic_id else {
            return;
        };
        let partition = TopicIdPartition {
            topic_id,
            partition: result.index,
        };

        let header = &sent.batch.header;
        let producer = (partition, header.producer_id, header.producer_epoch);
        let first = Refusals {
            first_at: world.now,
            lowest_sequence: header.base_sequence,
        };
        if let Some(refusals) = self.refusals.entry(producer).or_insert(Some(first)) {
            refusals.lowest_sequence = refusals.lowest_sequence.min(header.base_sequence);
        }
    }

    /// Checks that the producer state justifies an error.
    fn check_refusal(
        &mut self,
        world: &World<'_>,
        history: &History,
        exchange: &Exchange,
        partition: TopicIdPartition,
        header: &BatchHeader,
        error: ErrorCode,
    ) -> Result<()> {
        let node = exchange.request.receiver;
        let producer = (partition, header.producer_id, header.producer_epoch);
        let is_out_of_order = error == ErrorCode::OutOfOrderSequenceNumber;

        let Some(log) = served_log(world, node, partition) else {
            return Ok(());
        };
        let Some(last) = settled_last_batch(history, exchange, log, header.producer_id) else {
            return Ok(());
        };

        // The verification of a transaction has its own reasons to refuse a batch.
        let needs_no_verification = if header.is_transactional() {
            history.must_be_in_transaction(world, log, last)
                && last.header.producer_epoch == header.producer_epoch
                && !is_out_of_order
        } else {
            !last.open_transactions.contains_key(&header.producer_id)
        };
        let expected = self.next_sequence(history, log, last, header.producer_epoch);
        require!(
            NEXT_BATCH_IS_ACCEPTED,
            !needs_no_verification || expected != Some(header.base_sequence),
            "{log} has refused {:?} with {error:?} after {last}",
            key_of(header)
        );
        if !is_out_of_order {
            return Ok(());
        }

        let retained: Vec<_> = self
            .remembered(history, log, last)
            .take_while(|entry| entry.header.producer_epoch == header.producer_epoch)
            .filter(|entry| entry.marker.is_none())
            .take(RETAINED_BATCHES)
            .collect();
        let is_original = |entry: &&Entry| key_of(&entry.header) == key_of(header);
        let Some(age) = retained.iter().position(is_original) else {
            return Ok(());
        };

        let successor = retained[..age].last();
        let evicting = successor.filter(|it| history.may_be_in_snapshot(node, exchange.server, it));
        require!(
            RETRY_IS_RECOGNIZED,
            evicting.is_some(),
            "{log} has refused a retry of {} with {error:?}",
            retained[age]
        );

        // A broker limits this case by responding before it appends the next batch (decision 3).
        // If it has not done so, the duplicates that the producer now writes are a finding.
        if evicting.is_some_and(|entry| self.pipelined.contains(&entry.id)) {
            self.refusals.insert(producer, None);
        } else {
            SNAPSHOT_HAS_ONE_BATCH.count();
        }
        Ok(())
    }

    /// Compares a DescribeProducers response with the history.
    pub fn check_state(
        &self,
        world: &World<'_>,
        history: &History,
        exchange: &Exchange,
    ) -> Result<()> {
        let node = exchange.request.receiver;
        let response: DescribeProducersResponse = exchange.decode()?;

        for topic in &response.topics {
            for result in topic.partitions.iter().filter(|it| it.error_code == 0) {
                let partition = partition_by_name(world, &topic.name, result.partition_index);
                if let Some(log) = partition.and_then(|id| served_log(world, node, id)) {
                    let described = &result.active_producers;
                    self.check_producers(world, history, exchange, log, described)?;
                }
            }
        }
        Ok(())
    }

    fn check_producers(
        &self,
        world: &World<'_>,
        history: &History,
        exchange: &Exchange,
        log: &Log,
        described: &[ProducerState],
    ) -> Result<()> {
        let Some(tip) = history.tip(log) else {
            return Ok(());
        };
        let recent = history.path(tip).take(DESCRIBED_BATCHES);
        let ids: BTreeSet<_> = recent
            .filter(|entry| entry.header.has_producer_id())
            .map(|entry| entry.header.producer_id)
            .collect();

        // The records of this topic leave the local log only for remote storage, from which a
        // follower gets a producer snapshot (KIP-405). A lost snapshot cannot be rebuilt, though.
        let has_all_producers = log.topic == LEDGER_TOPIC && !history.has_had_loss();

        for id in ids {
            let Some(last) = settled_last_batch(history, exchange, log, id) else {
                continue;
            };
            let first = tip.open_transactions.get(&id).map(|first| &history[*first]);

            // A producer with an open transaction does not expire.
            let is_open = history.must_be_in_transaction(world, log, last);
            let must_know = first.is_none_or(|first| copy_in(log, first).is_some())
                && (is_open || self.remembers(log, last));
            let is_active = is_open || last.header.max_timestamp > self.expired_until_ms;
            if !(must_know || (has_all_producers && is_active)) {
                continue;
            }

            let epoch = last.header.producer_epoch;
            let next_sequence = self.next_sequence(history, log, last, epoch);
            let coordinator_epoch = self.coordinator_epoch(history, log, last);
            let starts = history.transaction_starts(world, log, last);
            let found = described.iter().find(|state| state.producer_id.0 == id);
            let matches = found.is_some_and(|found| {
                found.producer_epoch == i32::from(epoch)
                    && starts.contains(&found.current_txn_start_offset)
                    && coordinator_epoch.is_none_or(|epoch| epoch == found.coordinator_epoch)
                    && (is_internal_topic(&log.topic)
                        || next_sequence.is_none_or(|next| next == after(found.last_sequence)))
            });
            require!(
                PRODUCER_STATE_MATCHES_LOG,
                matches,
                "{log} reports {found:?} after {last}, with the coordinator epoch \
                 {coordinator_epoch:?} and a transaction start in {starts:?}"
            );
        }
        Ok(())
    }

    fn remembers(&self, log: &Log, entry: &Entry) -> bool {
        // A compaction can reduce a marker to an empty batch.
        let is_stored = copy_in(log, entry)
            .is_some_and(|batch| entry.marker.is_none() || batch.header.record_count > 0);
        is_stored && entry.header.max_timestamp > self.expired_until_ms
    }

    /// Returns the batches of a producer that a log must remember, from `last` backwards.
    fn remembered<'a>(
        &'a self,
        history: &'a History,
        log: &'a Log,
        last: &'a Entry,
    ) -> impl Iterator<Item = &'a Entry> {
        let path = history.producer_path(last);
        path.take_while(move |entry| self.remembers(log, entry))
    }

    /// Returns the only sequence number with which a batch of this epoch may follow `last`.
    fn next_sequence(&self, history: &History, log: &Log, last: &Entry, epoch: i16) -> Option<i32> {
        let mut remembered = self.remembered(history, log, last);
        let decisive =
            remembered.find(|it| it.marker.is_none() || it.header.producer_epoch != epoch);
        let header = decisive?.header;

        if header.producer_epoch == epoch {
            Some(after(header.last_sequence()))
        } else {
            (header.producer_epoch < epoch).then_some(0)
        }
    }

    /// Returns the coordinator epoch of the producer's last marker.
    fn coordinator_epoch(&self, history: &History, log: &Log, last: &Entry) -> Option<i32> {
        let (_, epoch) = self
            .remembered(history, log, last)
            .take_while(|entry| entry.header.is_transactional())
            .find_map(|entry| entry.marker)?;
        Some(epoch)
    }
}

/// Returns the last batch of a producer, if it has been the last one during the whole exchange.
fn settled_last_batch<'a>(
    history: &'a History,
    exchange: &Exchange,
    log: &Log,
    producer_id: i64,
) -> Option<&'a Entry> {
    let last = history.last_of_producer(history.tip(log)?, producer_id)?;
    history.is_settled(exchange, last).then_some(last)
}

fn idempotent_header(batch: &[u8]) -> Option<BatchHeader> {
    let header = BatchHeader::parse(batch).ok()?;
    header.has_producer_id().then_some(header)
}

fn key_of(header: &BatchHeader) -> BatchKey {
    (
        header.producer_id,
        header.producer_epoch,
        header.base_sequence,
        header.last_sequence(),
    )
}

/// Returns the next sequence number, which wraps from `i32::MAX` to 0.
fn after(sequence: i32) -> i32 {
    sequence.checked_add(1).unwrap_or(0)
}
