//! The state machine in `__transaction_state`, and its agreement with the data partitions.
//!
//! Together, these checks make transactions atomic. A partition accepts data only for an ongoing
//! transaction that includes it. Each marker follows a replicated prepare record with its outcome,
//! and the transaction completes only when all of its partitions have replicated their markers.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Context as _, Result};
use ottla_base::ids::TRANSACTION_STATE_TOPIC;
use ottla_coordinator::records::transaction::{State, TransactionRecord, TransactionValue};
use ottla_storage::batch::control::EndTxn;
use ottla_wire::messages::write_txn_markers::WriteTxnMarkersRequest;
use tracing::debug;

use super::coordinators::{Coordinators, Operation};
use super::history::{Entry, EntryId, History, copy_in, leader_in_epoch};
use super::partition_by_name;
use crate::guarantees::require;
use crate::guarantees::tolerances::ONLY_REPLICA_ABORTS_AFTER_POWER_LOSS;
use crate::observer::{Batch, Log, Request, World};

/// From this `transaction.version` on, the end of a transaction bumps the producer epoch.
const EPOCH_BUMP_VERSION: i16 = 2;

/// A record of a transactional id.
pub struct Transition {
    pub entry: EntryId,
    /// `None` for a tombstone.
    pub transaction: Option<Transaction>,
}

/// The value of a record.
pub struct Transaction {
    pub state: State,
    pub value: TransactionValue,
}

impl Transaction {
    fn new(value: TransactionValue) -> Result<Self> {
        use State::{CompleteAbort, CompleteCommit, Empty, Ongoing, PrepareAbort, PrepareCommit};

        let states = [
            Empty,
            Ongoing,
            PrepareCommit,
            PrepareAbort,
            CompleteCommit,
            CompleteAbort,
        ];
        let state = states
            .into_iter()
            .find(|state| *state as i8 == value.transaction_status)
            .context("a transaction has an unknown state")?;
        Ok(Self { state, value })
    }

    /// Returns the producer id and its epoch.
    pub fn producer(&self) -> (i64, i16) {
        (self.value.producer_id, self.value.producer_epoch)
    }

    fn partitions(&self) -> impl Iterator<Item = (&str, i32)> {
        let topics = self.value.transaction_partitions.iter().flatten();
        topics.flat_map(|it| it.partition_ids.iter().map(|id| (it.topic.as_str(), *id)))
    }

    pub fn includes(&self, topic: &str, index: i32) -> bool {
        self.partitions()
            .any(|partition| partition == (topic, index))
    }

    fn is_unfinished(&self) -> bool {
        self.state == State::Ongoing || self.state.is_prepared()
    }
}

impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let partitions: Vec<_> = self.partitions().collect();
        write!(
            f,
            "{:?} of {:?} in {partitions:?}",
            self.state,
            self.producer()
        )
    }
}

#[derive(Default)]
pub struct Transactions {
    /// The records of each transactional id on all branches, in the order of their appends.
    transitions: BTreeMap<String, Vec<Transition>>,
    /// The transactional id of each producer id.
    ids: BTreeMap<i64, String>,
    /// The markers of each producer id and epoch.
    markers: BTreeMap<(i64, i16), Vec<EntryId>>,
}

impl Transactions {
    pub fn transitions(&self, id: &str) -> &[Transition] {
        self.transitions.get(id).map_or(&[], Vec::as_slice)
    }

    /// Returns the last record of a transactional id in the log that ends with `tip`.
    pub fn latest(&self, history: &History, id: &str, tip: &Entry) -> Option<&Transition> {
        let mut newest_first = self.transitions(id).iter().rev();
        newest_first.find(|transition| history.is_on_path(tip, &history[transition.entry]))
    }

    /// Returns the replicated records with a producer id and one of its epochs, the newest first.
    pub fn replicated<'a>(
        &'a self,
        world: &'a World<'_>,
        history: &'a History,
        producer: (i64, i16),
        state: State,
    ) -> impl Iterator<Item = (&'a Entry, &'a Transaction)> {
        let id = self.ids.get(&producer.0);
        let transitions = id.map_or(&[][..], |id| self.transitions(id));

        transitions.iter().rev().filter_map(move |transition| {
            let entry = &history[transition.entry];
            let transaction = transition.transaction.as_ref()?;
            let matches = transaction.producer() == producer && transaction.state == state;
            (matches && entry.is_replicated(world)).then_some((entry, transaction))
        })
    }

    /// Checks a batch that a leader has appended.
    pub fn check_append(
        &mut self,
        world: &World<'_>,
        history: &History,
        coordinators: &Coordinators,
        log: &Log,
        entry: &Entry,
        batch: &Batch,
    ) -> Result<()> {
        if let Some((outcome, _)) = entry.marker {
            let markers = self.markers.entry(producer_of(entry)).or_default();
            markers.push(entry.id);
            return self.check_marker(world, history, log, entry, outcome);
        }
        if entry.header.is_transactional() {
            return self.check_data(world, history, log, entry);
        }
        if log.topic != TRANSACTION_STATE_TOPIC {
            return Ok(());
        }

        // All records are stored, even after a failed check, which a tolerance may cover.
        let mut result = Ok(());
        for record in batch.records()? {
            let key = record.key.as_deref().unwrap_or_default();
            let TransactionRecord { key, value } =
                TransactionRecord::decode(key, record.value.as_deref())?;
            let id = key.transactional_id;
            let transaction = value.map(Transaction::new).transpose()?;

            if let Some(next) = &transaction {
                debug!(
                    "{log} has appended {next} for {id} at offset {}",
                    record.offset
                );
                let owner = self.ids.entry(next.value.producer_id);
                owner.or_insert_with(|| id.clone());
            }
            let change = Change {
                world,
                history,
                log,
                id: &id,
            };
            let checked = self.check_record(&change, coordinators, entry, transaction.as_ref());
            result = result.and(checked);

            self.transitions.entry(id).or_default().push(Transition {
                entry: entry.id,
                transaction,
            });
        }
        result
    }

    fn check_record(
        &self,
        change: &Change<'_>,
        coordinators: &Coordinators,
        entry: &Entry,
        next: Option<&Transaction>,
    ) -> Result<()> {
        let Change {
            history, log, id, ..
        } = *change;
        let latest = self.latest(history, id, entry);
        let previous = latest.and_then(|latest| latest.transaction.as_ref());

        let Some(next) = next else {
            require!(
                TRANSACTION_STATES_ARE_LEGAL,
                !previous.is_some_and(Transaction::is_unfinished),
                "{log} has removed {id} during a transaction"
            );
            return Ok(());
        };

        let owner = self.ids.get(&next.value.producer_id);
        require!(
            PRODUCER_IDS_ARE_UNIQUE,
            owner.is_some_and(|owner| owner == id),
            "{log} has {next} for {id}, but that is the producer id of {owner:?}"
        );

        let (Some(latest), Some(previous)) = (latest, previous) else {
            require!(
                TRANSACTION_STATES_ARE_LEGAL,
                next.state == State::Empty,
                "{log} has started {id} with {next}"
            );
            return Ok(());
        };
        require!(
            TRANSACTION_STATES_ARE_LEGAL,
            is_legal(previous, next),
            "{log} has changed {id} from {previous} to {next}: {:?}, {:?}",
            previous.value,
            next.value
        );

        let record = &history[latest.entry];
        match (previous.state.is_prepared(), next.state.is_prepared()) {
            (false, true) => {
                let may_reconcile = || self.may_reconcile(change, record, previous);
                check_decision(change, coordinators, previous, next, may_reconcile)
            }
            (true, false) => self.check_completion(change, record, previous),
            _ => Ok(()),
        }
    }

    /// Returns whether a coordinator without other replicas, which has lost power since `record`,
    /// may take an abort marker in a partition for the work of log recovery.
    fn may_reconcile(&self, change: &Change<'_>, record: &Entry, ongoing: &Transaction) -> bool {
        let Change {
            world,
            history,
            log,
            ..
        } = *change;
        let id = ongoing.value.producer_id;
        let markers = self.markers.range((id, i16::MIN)..=(id, i16::MAX));
        let mut markers = markers.flat_map(|(_, all)| all).map(|it| &history[*it]);
        let has_later_abort = markers.any(|entry| {
            matches!(entry.marker, Some((EndTxn::Abort, _)))
                && entry.header.max_timestamp > ongoing.value.transaction_start_timestamp_ms
        });

        has_later_abort
            && world.plan.replication_factor == 1
            && history.has_lost_power_since(log.node, record.appended_at)
    }

    /// Checks that each partition has a marker for the transaction that `prepare` has decided.
    fn check_completion(
        &self,
        change: &Change<'_>,
        prepare: &Entry,
        prepared: &Transaction,
    ) -> Result<()> {
        let Change {
            world,
            history,
            log,
            id,
        } = *change;
        let markers = self.markers.get(&prepared.producer());

        for (topic, index) in prepared.partitions() {
            let partition = partition_by_name(world, topic, index);
            let Some(partition) = partition.filter(|id| world.metadata.partition(*id).is_some())
            else {
                continue;
            };

            let newest_first = markers.into_iter().flatten().rev();
            let has_marker = newest_first
                .take_while(|marker| **marker > prepare.id)
                .map(|marker| &history[*marker])
                .filter(|marker| marker.partition == partition && marker.is_replicated(world))
                .filter_map(|marker| marker.marker)
                .any(|(outcome, _)| prepared_state(outcome) == prepared.state);
            require!(
                COMPLETION_NEEDS_ALL_MARKERS,
                has_marker,
                "{log} has completed {prepared} for {id}, but {topic}-{index} has not replicated \
                 the marker"
            );
        }
        Ok(())
    }

    fn check_marker(
        &self,
        world: &World<'_>,
        history: &History,
        log: &Log,
        marker: &Entry,
        outcome: EndTxn,
    ) -> Result<()> {
        let producer = producer_of(marker);
        let prepared = self
            .replicated(world, history, producer, prepared_state(outcome))
            .find(|(_, prepared)| prepared.includes(&log.topic, log.partition));
        require!(
            MARKER_NEEDS_PREPARE,
            prepared.is_some(),
            "{log} has appended {marker} without a replicated prepare record"
        );

        // With an epoch bump, the data of the marker's own epoch belongs to the next transaction.
        let is_bumped = prepared
            .is_some_and(|(_, it)| it.value.client_transaction_version >= EPOCH_BUMP_VERSION);
        let open = marker.parent.map(|id| &history[id].open_transactions);
        if is_bumped
            && let Some(first) = open.and_then(|open| open.get(&producer.0))
            && let Some(previous) = marker.previous_of_producer
            && history.must_be_in_transaction(world, log, &history[previous])
        {
            let first = &history[*first];
            require!(
                LATE_MARKER_IS_REFUSED,
                first.header.producer_epoch < producer.1 || copy_in(log, first).is_none(),
                "{log} has ended the transaction of {first} with {marker}"
            );
        }
        Ok(())
    }

    /// Checks that the coordinator will end the transaction of a batch.
    fn check_data(
        &self,
        world: &World<'_>,
        history: &History,
        log: &Log,
        entry: &Entry,
    ) -> Result<()> {
        let producer = producer_of(entry);
        let ongoing = self
            .replicated(world, history, producer, State::Ongoing)
            .find(|(_, ongoing)| ongoing.includes(&log.topic, log.partition));
        require!(
            DATA_NEEDS_TRANSACTION,
            ongoing.is_some(),
            "{log} has appended {entry}, but no transaction of that epoch includes the partition"
        );

        // Without an epoch bump, only the order shows that the last transaction with this
        // partition has already written its marker.
        let previous = entry.previous_of_producer.map(|id| &history[id]);
        if let Some((ongoing, _)) = ongoing
            && let Some(marker) = previous
            && let Some((outcome, _)) = marker.marker
        {
            let has_ended = self
                .replicated(world, history, producer, prepared_state(outcome))
                .any(|(prepare, _)| (ongoing.id..marker.id).contains(&prepare.id));
            require!(
                DATA_NEEDS_TRANSACTION,
                !has_ended,
                "{log} has appended {entry} after {marker}, which has ended its transaction"
            );
        }
        Ok(())
    }

    /// Checks the markers that a coordinator sends to another broker.
    pub fn check_marker_request(
        &self,
        world: &World<'_>,
        history: &History,
        request: &Request,
    ) -> Result<()> {
        for marker in request.decode::<WriteTxnMarkersRequest>()?.markers {
            let state = if marker.transaction_result {
                State::PrepareCommit
            } else {
                State::PrepareAbort
            };
            let producer = (marker.producer_id, marker.producer_epoch);
            let prepare = self.replicated(world, history, producer, state).next();
            require!(
                MARKER_NEEDS_PREPARE,
                prepare.is_some(),
                "{request} has {marker:?} without a replicated prepare record"
            );

            let coordinator = prepare.and_then(|(entry, _)| {
                leader_in_epoch(world, entry.partition, marker.coordinator_epoch)
            });
            require!(
                OLD_COORDINATOR_IS_FENCED,
                coordinator == request.sender.node,
                "{request} has {marker:?}, but the coordinator of that epoch is {coordinator:?}"
            );
        }
        Ok(())
    }
}

/// The circumstances of a new record of a transactional id.
struct Change<'a> {
    world: &'a World<'a>,
    history: &'a History,
    log: &'a Log,
    id: &'a str,
}

/// Returns whether a record may follow another one. No run exhausts the epochs of a producer id.
fn is_legal(previous: &Transaction, next: &Transaction) -> bool {
    use State::{CompleteAbort, CompleteCommit, Empty, Ongoing, PrepareAbort, PrepareCommit};

    let (old, new) = (&previous.value, &next.value);
    let bump = new.producer_epoch - old.producer_epoch;
    let must_bump = new.client_transaction_version >= EPOCH_BUMP_VERSION;
    let keeps_partitions = previous
        .partitions()
        .all(|(topic, index)| next.includes(topic, index));
    let keeps_start = new.transaction_start_timestamp_ms == old.transaction_start_timestamp_ms;
    let starts_now = new.transaction_start_timestamp_ms == new.transaction_last_update_timestamp_ms;

    let is_legal_step = match (previous.state, next.state) {
        (Ongoing, Ongoing) => bump == 0 && keeps_partitions && keeps_start,
        (Ongoing, PrepareCommit | PrepareAbort) => {
            (bump == 1 || (bump == 0 && !must_bump)) && keeps_partitions
        }
        (PrepareCommit, CompleteCommit) | (PrepareAbort, CompleteAbort) => bump == 0,
        (Ongoing | PrepareCommit | PrepareAbort, _) => false,

        (_, Empty) => bump == 0 || bump == 1,
        (_, Ongoing) => bump == 0 && starts_now,
        // With an epoch bump, a producer may abort without knowing whether it has a transaction.
        (_, PrepareAbort) => bump == 1,
        // A coordinator repeats the state to confirm that it is not deposed.
        (before, after) => before == after && bump == 0,
    };
    let keeps_timeout = new.transaction_timeout_ms == old.transaction_timeout_ms;
    is_legal_step && new.producer_id == old.producer_id && (keeps_timeout || next.state == Empty)
}

/// Checks that the producer has asked for an outcome, or that the coordinator has a reason to
/// abort the transaction, and fences the producer.
fn check_decision(
    change: &Change<'_>,
    coordinators: &Coordinators,
    previous: &Transaction,
    next: &Transaction,
    may_reconcile: impl Fn() -> bool,
) -> Result<()> {
    let Change { world, log, id, .. } = *change;
    let process = world.process(log.node);
    let commits = next.state == State::PrepareCommit;
    let calls = || coordinators.unfinished_calls(id, process);

    let is_requested = calls().any(|call| {
        call.operation == Operation::End { commits } && call.producer == previous.producer()
    });
    let is_replaced = calls().any(|call| matches!(call.operation, Operation::Init { .. }));
    let age_ms = next.value.transaction_last_update_timestamp_ms
        - previous.value.transaction_start_timestamp_ms;
    let has_timed_out = age_ms >= previous.value.transaction_timeout_ms.into();

    let fences =
        !commits && previous.state == State::Ongoing && next.producer() > previous.producer();
    let has_cause = is_requested || (fences && (is_replaced || has_timed_out));

    if !has_cause && fences && may_reconcile() {
        ONLY_REPLICA_ABORTS_AFTER_POWER_LOSS.count();
        return Ok(());
    }

    require!(
        OUTCOME_NEEDS_CAUSE,
        has_cause,
        "{log} has changed {id} from {previous} to {next} after {age_ms} of {} ms",
        previous.value.transaction_timeout_ms
    );
    Ok(())
}

fn prepared_state(outcome: EndTxn) -> State {
    match outcome {
        EndTxn::Commit => State::PrepareCommit,
        EndTxn::Abort => State::PrepareAbort,
    }
}

fn producer_of(entry: &Entry) -> (i64, i16) {
    (entry.header.producer_id, entry.header.producer_epoch)
}
