//! Checks of the records of share groups (KIP-932).
//!
//! - `states` checks the share coordinator, for all groups.
//! - `sessions` decodes the requests of the load's group, and checks their session epochs.
//! - `partition` checks the locks and the acknowledgements of the `records` of that group.
//! - `source` compares the acquired records with the logs of their partition.
//!
//! [`membership`](super::membership) checks the heartbeats.

mod partition;
mod records;
mod sessions;
mod source;
mod states;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kafka_protocol::messages::ApiKey;
use ottla_base::{ErrorCode, TopicIdPartition};
use tracing::debug;

use self::partition::{Response, SharePartition};
use self::sessions::{Call, Reply, Session};
use self::states::Stored;
use super::coordinator_log::CoordinatorLog;
use super::require;
use crate::kernel::ProcessId;
use crate::load::share::{GROUP, Settings, TOPIC};
use crate::observer::{Check, Exchange, LogChange, Request, World};

/// Time after which a fetch without a response counts as a possible delivery.
const VERDICT_DELAY: Duration = Duration::from_secs(5);
/// Time for which a fetch can wait in a paused process or behind a write, and then acquire records.
const FETCH_MAX: Duration = Duration::from_secs(120);
/// A process that has responded in this many different seconds has run its timers in between.
const ACTIVE_SECONDS_MIN: usize = 3;

pub fn checks() -> Vec<Box<dyn Check>> {
    vec![Box::new(ShareGroups::default())]
}

#[derive(Default)]
struct ShareGroups {
    states: CoordinatorLog<Stored>,
    partitions: BTreeMap<TopicIdPartition, SharePartition>,
    sessions: BTreeMap<(ProcessId, String), Session>,
    /// The fetches that may have acquired records without a response, by request id. Each has its
    /// process, and the time from its arrival until it can no longer have run.
    unanswered_fetches: BTreeMap<u64, (ProcessId, Range<Duration>)>,
    /// Times at which each process has responded to the group, at least a second apart.
    activity: BTreeMap<ProcessId, Vec<Duration>>,
}

impl Check for ShareGroups {
    fn request_received(&mut self, world: &World<'_>, request: &Request) -> Result<()> {
        let Some(call) = Call::decode(request)? else {
            return Ok(());
        };

        let key = (world.kernel.caller_id(), call.member_id.clone());
        self.sessions.entry(key).or_default().received(&call);
        if request.is(ApiKey::ShareFetch) {
            let fetch = (world.kernel.caller_id(), world.now..world.now + FETCH_MAX);
            self.unanswered_fetches.insert(request.id, fetch);
        }
        for id in call.acknowledgements.keys() {
            partition(&mut self.partitions, *id).received(world.now, request, &call);
        }
        Ok(())
    }

    fn response_sent(&mut self, world: &World<'_>, exchange: &Exchange) -> Result<()> {
        let Some(call) = Call::decode(&exchange.request)? else {
            return states::check_response(world, &self.states, exchange);
        };

        self.check_reply(world, exchange, &call)
            .with_context(|| format!("{}, {call:?}", exchange.request))?;

        let times = self.activity.entry(exchange.server).or_default();
        if times
            .last()
            .is_none_or(|last| (world.now - *last).as_secs() > 0)
        {
            times.push(world.now);
        }
        Ok(())
    }

    fn log_changed(&mut self, world: &World<'_>, change: &LogChange) -> Result<()> {
        let log = &change.log;
        if log.topic == TOPIC
            && let Some(id) = log.partition_id()
        {
            let appends = &mut partition(&mut self.partitions, id).appends;
            if appends
                .last()
                .is_none_or(|(end, _)| *end < log.end_offset())
            {
                appends.push((log.end_offset(), world.now));
            }
        }

        for (key, version) in self.states.follow(world, change)? {
            debug!("{key:?} at {:?}: {:?}", version.position, version.state);

            let mut result = states::check_write(world, &key, &version);
            if key.0 == GROUP && version.state.exists() {
                let partition = partition(&mut self.partitions, key.1);
                result = result.and(partition.check_stored(world, &version));
            }
            self.states
                .judge_write(world, log, result)
                .with_context(|| format!("{log} changes {key:?}"))?;
        }
        Ok(())
    }

    /// Judges the claims that are old enough.
    fn tick(&mut self, world: &World<'_>) -> Result<()> {
        for (process, time) in self.unanswered_fetches.values_mut() {
            if world.kernel.processes[*process].has_ended {
                time.end = time.end.min(world.now);
            }
        }

        for (id, partition) in &mut self.partitions {
            let claims = &mut partition.claims;
            for claim in claims.extract_if(.., |claim| claim.at + VERDICT_DELAY <= world.now) {
                let appends = &partition.appends;
                let append = appends.get(appends.partition_point(|(end, _)| *end <= claim.offset));
                let appended_at = append.map_or(claim.at, |(_, at)| *at);

                let fetches = self.unanswered_fetches.values();
                let unseen = fetches
                    .filter(|(_, time)| time.start <= claim.at && appended_at <= time.end)
                    .count();
                let record = partition.records.get(&claim.offset);
                let seen = record.map_or(0, |record| record.deliveries.len());
                ensure!(
                    seen + unseen >= usize::from(claim.deliveries.unsigned_abs()),
                    "{}: offset {} of {} {} at {:.4?}, which needs {} deliveries, but \
                     has {record:?}",
                    claim.guarantee.name,
                    claim.offset,
                    world.metadata.describe(*id),
                    claim.description,
                    claim.at,
                    claim.deliveries
                );
            }
        }
        Ok(())
    }
}

impl ShareGroups {
    fn check_reply(&mut self, world: &World<'_>, exchange: &Exchange, call: &Call) -> Result<()> {
        let reply = Reply::decode(exchange)?;
        let key = (exchange.server, call.member_id.clone());
        let session = self.sessions.entry(key).or_default();
        session.check_reply(exchange, call, &reply)?;
        debug!(
            "{}: {call:?} has {:?} {:?}",
            exchange.request, reply.error, reply.acknowledged
        );

        // A concurrent request of the session can turn a response with records into an error.
        if reply.error == Some(ErrorCode::None) || !session.is_ambiguous {
            self.unanswered_fetches.remove(&exchange.request.id);
        }

        let times = self.activity.get(&exchange.server).into_iter().flatten();
        let mut earlier = times.rev().filter(|at| **at < exchange.received_at);
        let response = Response {
            world,
            states: &self.states,
            settings: Settings::of(world.plan),
            exchange,
            call,
            session,
            timers_done_until: earlier
                .nth(ACTIVE_SECONDS_MIN - 1)
                .copied()
                .unwrap_or_default(),
        };
        for id in call.acknowledgements.keys() {
            let partition = partition(&mut self.partitions, *id);
            check_acknowledgements(&response, &reply, *id, partition)?;
        }

        let mut conflicts = Vec::new();
        let mut acquired = 0;
        for (id, data) in &reply.fetched {
            source::check_acquired(world, exchange.request.receiver, *id, data)?;

            let partition = partition(&mut self.partitions, *id);
            for range in &data.acquired_records {
                debug!("partition {} has {range:?}", id.partition);
                for offset in range.first_offset..=range.last_offset {
                    let count = range.delivery_count;
                    conflicts.extend(partition.check_delivery(&response, offset, count)?);
                    acquired += 1;
                }
            }
        }
        require!(
            SHARE_RECORD_LIMIT,
            call.records_max.is_none_or(|max| acquired <= max),
            "{acquired} records are acquired"
        );

        for (delivery, conflict) in conflicts {
            let holder = self
                .sessions
                .get_mut(&(delivery.process, delivery.member_id));
            if let Some(holder) = holder.filter(|it| it.generation == delivery.generation) {
                holder.conflict.get_or_insert(conflict);
            }
        }
        Ok(())
    }
}

fn check_acknowledgements(
    response: &Response<'_>,
    reply: &Reply,
    id: TopicIdPartition,
    partition: &mut SharePartition,
) -> Result<()> {
    let request = &response.exchange.request;
    let result = reply.acknowledged.get(&id).copied().flatten();

    match (reply.error, result) {
        (Some(ErrorCode::None), Some(ErrorCode::None)) => {
            for &(offset, kind) in &response.call.acknowledgements[&id] {
                partition.check_confirmed(response, offset, kind)?;
            }
        }
        (
            Some(ErrorCode::None),
            Some(ErrorCode::InvalidRecordState | ErrorCode::InvalidRequest),
        ) => {
            partition.check_refused(response)?;
            partition.forget(request, response.call);
        }
        (Some(ErrorCode::ShareSessionNotFound | ErrorCode::InvalidShareSessionEpoch), None) => {
            partition.forget(request, response.call);
        }
        // The write may have failed, or may only have timed out.
        _ => {}
    }
    Ok(())
}

fn partition(
    partitions: &mut BTreeMap<TopicIdPartition, SharePartition>,
    id: TopicIdPartition,
) -> &mut SharePartition {
    let entry = partitions.entry(id);
    entry.or_insert_with(|| SharePartition::new(id))
}
