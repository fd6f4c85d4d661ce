//! Checks of the deliveries and the acknowledgements in one partition of the load's share group.
//!
//! The locks exist only in the memory of the leader, and end when it loads the stored state again.
//! Each load in a new leader epoch leaves a record in `__share_group_state`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_base::TopicIdPartition;

use super::records::{Attempt, Confirmation, Delivery, FINAL_KINDS, Record};
use super::sessions::{Call, Conflict, Session};
use super::source;
use super::states::{ACKNOWLEDGED, AVAILABLE, Content, Key, Stored};
use crate::guarantees::coordinator_log::{CoordinatorLog, Version};
use crate::guarantees::{Row, require, table, tolerances};
use crate::load::share::{ACCEPT, GAP, GROUP, REJECT, RELEASE, RENEW, Settings, TOPIC};
use crate::observer::{Exchange, Request, World};

/// Locks count whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(5);

/// A response of a partition leader, with all that is known about its sender.
pub struct Response<'a> {
    pub world: &'a World<'a>,
    pub states: &'a CoordinatorLog<Stored>,
    pub settings: Settings,
    pub exchange: &'a Exchange,
    pub call: &'a Call,
    pub session: &'a Session,
    /// The process has had enough time to release the locks that had expired by then.
    pub timers_done_until: Duration,
}

/// An observation that is legal only if a record was delivered a certain number of times.
///
/// A response that is never sent also uses up a delivery. The verdict therefore waits for the
/// responses that are still due.
pub struct Claim {
    pub guarantee: &'static Row,
    pub description: &'static str,
    pub at: Duration,
    pub offset: i64,
    pub deliveries: i16,
}

/// One partition, as the share group of the load consumes it.
pub struct SharePartition {
    id: TopicIdPartition,
    key: Key,
    pub records: BTreeMap<i64, Record>,
    /// The end offsets that a log has reached first, with their times.
    pub appends: Vec<(i64, Duration)>,
    pub claims: Vec<Claim>,

    /// The last time at which a leader may have loaded the state.
    loaded_at: Duration,
}

impl SharePartition {
    pub fn new(id: TopicIdPartition) -> Self {
        Self {
            id,
            key: (GROUP.to_owned(), id),
            records: BTreeMap::new(),
            appends: Vec::new(),
            claims: Vec::new(),
            loaded_at: Duration::ZERO,
        }
    }

    pub fn received(&mut self, now: Duration, request: &Request, call: &Call) {
        for &(offset, kind) in &call.acknowledgements[&self.id] {
            let record = self.records.entry(offset).or_default();
            record.attempts.push(Attempt {
                request_id: request.id,
                member_id: call.member_id.clone(),
                kind,
                received_at: now,
                confirmed_at: None,
            });
        }
    }

    /// Forgets the acknowledgements of a request that certainly had no effect.
    pub fn forget(&mut self, request: &Request, call: &Call) {
        for (offset, _) in &call.acknowledgements[&self.id] {
            let attempts = &mut self.records.entry(*offset).or_default().attempts;
            attempts.retain(|attempt| attempt.request_id != request.id);
        }
    }

    /// Returns whether the leader has not loaded the state again since a delivery.
    fn is_remembered(&self, delivery: &Delivery) -> bool {
        self.loaded_at < delivery.received_at
    }

    /// Checks the acquisition of a record. Returns the conflicts with earlier deliveries.
    pub fn check_delivery(
        &mut self,
        response: &Response<'_>,
        offset: i64,
        count: i16,
    ) -> Result<Vec<(Delivery, Conflict)>> {
        let Response {
            exchange, settings, ..
        } = response;
        let now = exchange.responded_at;
        let delivery = Delivery {
            member_id: response.call.member_id.clone(),
            process: exchange.server,
            generation: response.session.generation,
            count,
            received_at: exchange.received_at,
            responded_at: now,
            locked_until: exchange.received_at + settings.lock_duration - ROUNDING,
            is_acknowledged: false,
        };

        require!(
            SHARE_DELIVERY_COUNT,
            (1..=settings.delivery_count_max).contains(&count),
            "offset {offset} has the delivery count {count}"
        );
        self.claims.push(Claim {
            guarantee: &table::SHARE_DELIVERY_COUNT,
            description: "is delivered with a count",
            at: now,
            offset,
            deliveries: count,
        });
        self.check_against_confirmation(response, offset, count)?;

        let mut conflicts = Vec::new();
        if let Some(record) = self.records.get(&offset)
            && self.is_remembered(&delivery)
            && !response.session.is_ambiguous
        {
            let earlier = record.deliveries.iter();
            for earlier in earlier.filter(|it| it.process == exchange.server) {
                if self.is_remembered(earlier)
                    && let Some(guarantee) = violated_by(record, earlier, &delivery)
                {
                    let conflict = Conflict {
                        guarantee,
                        at: now,
                        description: format!("offset {offset} has {earlier:?} and {delivery:?}"),
                    };
                    conflicts.push((earlier.clone(), conflict));
                }
            }
        }

        table::SHARE_LOCK_IS_EXCLUSIVE.count();
        let record = self.records.entry(offset).or_default();
        record.deliveries.push(delivery);
        Ok(conflicts)
    }

    /// Checks that a delivery does not undo a confirmed acknowledgement.
    fn check_against_confirmation(
        &self,
        response: &Response<'_>,
        offset: i64,
        count: i16,
    ) -> Result<()> {
        let exchange = response.exchange;
        let confirmation = self.records.get(&offset).and_then(|it| it.confirmation);
        let Some(confirmation) = confirmation.filter(|it| it.at < exchange.received_at) else {
            return Ok(());
        };
        let is_legal = !confirmation.is_final && confirmation.delivery_count < count;

        // A node whose log has a batch of the confirming epoch knows that its own is over.
        let node = exchange.request.receiver;
        let logs = response.world.logs.on_node(node, self.id);
        let mut last_batches = logs.filter_map(|log| log.batches().next_back());
        let is_former_leader = node != confirmation.node
            && last_batches.all(|last| last.header.leader_epoch < confirmation.leader_epoch);
        if !is_legal && is_former_leader && !self.has_loaded_after(response, confirmation) {
            tolerances::SHARE_FORMER_LEADER_DELIVERS.count();
            return Ok(());
        }

        require!(
            SHARE_ACKNOWLEDGEMENT_LASTS,
            is_legal,
            "offset {offset} is delivered with the count {count} after {confirmation:?}"
        );
        Ok(())
    }

    /// Returns whether the responding node had loaded the state as a successor of the confirming
    /// leader when the request arrived. An election is not enough, because the node may lag.
    fn has_loaded_after(&self, response: &Response<'_>, confirmation: Confirmation) -> bool {
        let exchange = response.exchange;
        let mut own_epochs = self.epochs_of_responder(response);
        own_epochs.retain(|epoch| *epoch > confirmation.leader_epoch);

        let versions = response.states.appended_since(&self.key, Duration::ZERO);
        let mut earlier = versions.filter(|it| it.appended_at < exchange.received_at);
        earlier.any(|it| own_epochs.contains(&it.state.leader_epoch))
    }

    /// Checks an acknowledgement that the leader has confirmed.
    pub fn check_confirmed(
        &mut self,
        response: &Response<'_>,
        offset: i64,
        kind: i8,
    ) -> Result<()> {
        let is_held = self.certain_lock(response, offset).is_some_and(|delivery| {
            let mut later = response
                .states
                .appended_since(&self.key, delivery.received_at);
            !later.any(|it| {
                let epoch = it.state.leader_epoch;
                epoch != it.before().leader_epoch
                    && self.epochs_of_responder(response).contains(&epoch)
            })
        });

        let exchange = response.exchange;
        let request_id = exchange.request.id;
        let record = self.records.entry(offset).or_default();
        let mut attempts = record.attempts.iter_mut();
        if let Some(attempt) = attempts.find(|attempt| attempt.request_id == request_id) {
            attempt.confirmed_at = Some(exchange.responded_at);
        }

        let Err((guarantee, description)) = apply(response, &self.key, record, offset, kind) else {
            return Ok(());
        };
        if response.session.is_ambiguous {
            return Ok(());
        }
        ensure!(
            !is_held,
            "{}: offset {offset} {description}",
            guarantee.name
        );

        // The leader confirms any acknowledgement below its start offset. That may be ahead of the
        // stored one, but only by finished records.
        tolerances::SHARE_FINISHED_RECORD_IS_ACKNOWLEDGED.count();
        let stored = response.states.latest(&self.key);
        let start = stored.map_or(0, |it| it.state.content.start_offset.max(0));
        let world = response.world;
        for earlier in start..offset {
            let description = "precedes an ignored acknowledgement";
            self.claim_finished(world, earlier, Some(request_id), guarantee, description);
        }
        self.claim_finished(world, offset, Some(request_id), guarantee, description);
        Ok(())
    }

    /// Returns the delivery by which the member has held a record until the response, unless the
    /// leader has loaded the state again.
    fn certain_lock(&self, response: &Response<'_>, offset: i64) -> Option<&Delivery> {
        let exchange = response.exchange;
        let record = self.records.get(&offset)?;
        let delivery = &record.deliveries[record.lock_of(&response.call.member_id, exchange)?];
        record.last_renewal(delivery, exchange.request.id)?;

        let has_same_session = delivery.generation == response.session.generation;
        (has_same_session && exchange.responded_at < delivery.locked_until).then_some(delivery)
    }

    /// Returns the leader epochs in which the responding node has led the partition.
    fn epochs_of_responder(&self, response: &Response<'_>) -> BTreeSet<i32> {
        let images = response.world.metadata.images().iter();
        images
            .filter_map(|(_, image)| image.partition(TOPIC, self.id.partition))
            .filter(|state| state.leader == response.exchange.request.receiver)
            .map(|state| state.leader_epoch)
            .collect()
    }

    /// Claims that a record has used up its deliveries, unless it is aborted, or a request other
    /// than `ignored_id` may have finished it.
    fn claim_finished(
        &mut self,
        world: &World<'_>,
        offset: i64,
        ignored_id: Option<u64>,
        guarantee: &'static Row,
        description: &'static str,
    ) {
        let mut attempts = self.records.entry(offset).or_default().attempts.iter();
        let is_acknowledged =
            attempts.any(|it| Some(it.request_id) != ignored_id && FINAL_KINDS.contains(&it.kind));
        if !is_acknowledged && !source::may_be_aborted(world, self.id, offset) {
            self.claims.push(Claim {
                guarantee,
                description,
                at: world.now,
                offset,
                deliveries: Settings::of(world.plan).delivery_count_max,
            });
        }
    }

    /// Checks acknowledgements that the leader has refused because of the state of the records.
    pub fn check_refused(&self, response: &Response<'_>) -> Result<()> {
        let Response {
            exchange,
            call,
            session,
            ..
        } = response;

        // A leader holds no locks while it loads the state for a new leader epoch.
        let stored_epoch = response
            .states
            .latest(&self.key)
            .map(|it| it.state.leader_epoch);
        let has_loaded = response
            .world
            .metadata
            .partition(self.id)
            .is_some_and(|state| {
                state.leader == exchange.request.receiver
                    && Some(state.leader_epoch) == stored_epoch
            });

        let is_held = |offset: &i64| {
            let lock = self.certain_lock(response, *offset);
            lock.is_some_and(|delivery| self.is_remembered(delivery))
        };
        let mut offsets = call.acknowledgements[&self.id].iter();
        let holds_all = offsets.all(|(offset, _)| is_held(offset));
        require!(
            SHARE_HOLDER_CAN_ACKNOWLEDGE,
            !holds_all || !has_loaded || session.is_ambiguous,
            "the acknowledgements are refused, although the member holds all records"
        );
        Ok(())
    }

    /// Checks that the requests of the members explain a record of the share coordinator.
    pub fn check_stored(&mut self, world: &World<'_>, version: &Version<Stored>) -> Result<()> {
        let before = &version.before().content;
        let after = &version.state.content;

        if version.before().leader_epoch != version.state.leader_epoch {
            self.loaded_at = world.now;
        }

        // No administrator resets the offsets of this group.
        let has_progress = before.start_offset > 0 || !before.records.is_empty();
        require!(
            SHARE_STATE_NEVER_REGRESSES,
            !version.state.is_initial || !has_progress,
            "{before:?} is initialized again"
        );

        for offset in before.start_offset.max(0)..after.start_offset {
            let guarantee = &table::SHARE_SKIPS_NO_RECORD;
            guarantee.count();
            self.claim_finished(
                world,
                offset,
                None,
                guarantee,
                "is passed by the start offset",
            );
        }

        let delivery_count_max = Settings::of(world.plan).delivery_count_max;
        self.check_stored_records(world.now, before, after, delivery_count_max)
    }

    fn check_stored_records(
        &mut self,
        now: Duration,
        before: &Content,
        after: &Content,
        delivery_count_max: i16,
    ) -> Result<()> {
        for (&offset, progress) in &after.records {
            if before.records.get(&offset) == Some(progress) {
                continue;
            }

            let record = self.records.entry(offset).or_default();
            let is_exhausted = progress.delivery_count >= delivery_count_max;
            let is_explained = match progress.state {
                AVAILABLE => !is_exhausted,
                ACKNOWLEDGED => record.has_attempt(&[ACCEPT]),
                _ => is_exhausted || record.has_attempt(&[REJECT, GAP]),
            };
            require!(
                SHARE_STATE_FOLLOWS_ACKNOWLEDGEMENTS,
                is_explained,
                "offset {offset} is stored as {progress:?} after {record:?}"
            );

            self.claims.push(Claim {
                guarantee: &table::SHARE_DELIVERY_COUNT,
                description: "is stored with a count",
                at: now,
                offset,
                deliveries: progress.delivery_count,
            });
        }
        Ok(())
    }
}

/// Returns the guarantee that two deliveries from the same loaded state violate.
fn violated_by(record: &Record, earlier: &Delivery, later: &Delivery) -> Option<&'static Row> {
    // The responses may have been sent in another order than that of their acquisitions.
    let are_both_locked = later.responded_at < earlier.locked_until.min(later.locked_until);
    let is_released = record.attempts_after(earlier).any(|it| it.kind == RELEASE);
    if are_both_locked && !is_released {
        return Some(&table::SHARE_LOCK_IS_EXCLUSIVE);
    }

    let is_counted = earlier.count < later.count || later.received_at <= earlier.responded_at;
    (!is_counted).then_some(&table::SHARE_DELIVERY_COUNT)
}

/// Applies a confirmed acknowledgement to the lock of its member. Fails if the acknowledgement
/// cannot have had an effect, and then returns the guarantee that it seems to violate.
fn apply(
    response: &Response<'_>,
    key: &Key,
    record: &mut Record,
    offset: i64,
    kind: i8,
) -> Result<(), (&'static Row, &'static str)> {
    let Response {
        world,
        states,
        exchange,
        settings,
        ..
    } = response;
    let verify = |guarantee: &'static Row, holds: bool, description| {
        guarantee.count();
        holds.then_some(()).ok_or((guarantee, description))
    };

    let index = record.lock_of(&response.call.member_id, exchange);
    let description = "is acknowledged by a member that does not hold it";
    verify(
        &table::SHARE_ONLY_HOLDER_ACKNOWLEDGES,
        index.is_some(),
        description,
    )?;
    let index = index.unwrap_or_default();

    let renewed_at = record.last_renewal(&record.deliveries[index], exchange.request.id);
    let expiry = renewed_at.map(|at| at + settings.lock_duration);
    let is_in_time = expiry.is_none_or(|expiry| expiry > response.timers_done_until);
    let description = "is acknowledged long after its lock has expired";
    verify(&table::SHARE_LOCK_EXPIRES, is_in_time, description)?;

    let delivery = &mut record.deliveries[index];
    if kind == RENEW {
        // The leader also confirms a late renewal of a record that it has archived meanwhile.
        if exchange.responded_at < delivery.locked_until {
            delivery.locked_until = exchange.received_at + settings.lock_duration - ROUNDING;
        }
        return Ok(());
    }
    delivery.is_acknowledged = true;

    let is_final = kind != RELEASE || delivery.count >= settings.delivery_count_max;
    let contains = |content: &Content| {
        let progress = content.records.get(&offset);
        let is_counted = progress.is_some_and(|it| it.delivery_count >= delivery.count);
        let is_finished = progress.is_some_and(|it| it.state != AVAILABLE);
        offset < content.start_offset || if is_final { is_finished } else { is_counted }
    };
    let versions = states.appended_since(key, exchange.received_at);
    let first = versions
        .filter(|it| contains(&it.state.content) && states.is_replicated(world, it))
        .last();
    let description = "is acknowledged before the acknowledgement is replicated";
    verify(
        &table::SHARE_ACKNOWLEDGEMENT_IS_STORED,
        first.is_some(),
        description,
    )?;

    if let Some(version) = first {
        record.confirmation = Some(Confirmation {
            at: exchange.responded_at,
            node: exchange.request.receiver,
            leader_epoch: version.state.leader_epoch,
            delivery_count: delivery.count,
            is_final,
        });
    }
    Ok(())
}
