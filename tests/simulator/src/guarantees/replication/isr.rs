//! AlterPartition: the changes that leaders propose, and those that the controller accepts.

use std::sync::OnceLock;
use std::time::Duration;

use anyhow::Result;
use kafka_protocol::messages::alter_partition_request::PartitionData as Proposal;
use kafka_protocol::messages::alter_partition_response::PartitionData as Decision;
use kafka_protocol::messages::{AlterPartitionRequest, AlterPartitionResponse};
use ottla_base::ids::TopicIdPartition;
use ottla_wire::messages::FetchPartition;

use super::Partitions;
use super::brokers::Brokers;
use super::history::{History, State};
use crate::guarantees::require;
use crate::guarantees::tolerances::DAMAGED_REPLICA_IS_NOT_CHECKED;
use crate::observer::{Exchange, Request, World};

/// The progress of a follower in one leader epoch. Its times are never later than the leader's.
pub struct Progress {
    epoch: i32,
    /// The arrival of the previous fetch, and the end of the leader's log at its response.
    previous_fetch: Option<(Duration, i64)>,
    caught_up_at: Duration,
    /// The last time at which the follower had not caught up for [`steady_lag_max`].
    lagged_at: Option<Duration>,
}

/// Returns the lag up to which a follower must stay in the ISR. The other half of the setting
/// covers the fetches in which a leader skips an idle partition.
fn steady_lag_max(world: &World<'_>) -> Duration {
    // A process runs one plan, and looking up a setting is too slow for each fetch.
    static LAG_MAX: OnceLock<Duration> = OnceLock::new();
    *LAG_MAX.get_or_init(|| world.plan.replica_lag_max() / 2)
}

impl History {
    /// Records a fetch of a follower that the leader has accepted.
    pub fn follower_fetched(
        &mut self,
        world: &World<'_>,
        exchange: &Exchange,
        follower: i32,
        fetch: &FetchPartition,
    ) {
        let epoch = fetch.current_leader_epoch;
        let log = self.served_log(world, exchange.request.receiver);
        let Some((log, start)) = log.zip(self.epoch_start(epoch)) else {
            return;
        };
        let initial = Progress {
            epoch,
            previous_fetch: None,
            caught_up_at: start.committed_at,
            lagged_at: None,
        };
        self.record_known_epoch(exchange.request.sender.process, epoch, world.now);

        let known = self.followers.remove(&follower);
        let mut progress = known.filter(|it| it.epoch == epoch).unwrap_or(initial);
        if world.now > progress.caught_up_at + steady_lag_max(world) {
            progress.lagged_at = Some(world.now);
        }

        // A follower has caught up with the time of a fetch once it has the leader's log of then.
        let this_fetch = (exchange.received_at, log.end_offset());
        for (time, leader_end) in progress.previous_fetch.into_iter().chain([this_fetch]) {
            if fetch.fetch_offset >= leader_end {
                progress.caught_up_at = progress.caught_up_at.max(time);
            }
        }
        progress.previous_fetch = Some(this_fetch);
        self.followers.insert(follower, progress);
    }

    fn state_with(&self, leader_epoch: i32, partition_epoch: i32) -> Option<&State> {
        self.states.iter().rev().find(|state| {
            let partition = &state.partition;
            partition.leader_epoch == leader_epoch && partition.partition_epoch == partition_epoch
        })
    }

    /// Checks that a follower has the records of the earlier epochs. They may be committed even if
    /// they are above the high watermark of the new leader.
    fn check_joining(
        &self,
        world: &World<'_>,
        brokers: &Brokers,
        follower: i32,
        broker_epoch: i64,
    ) -> Result<()> {
        let state = self.latest();
        let Some((leader_log, log)) = self
            .served_log(world, state.leader)
            .zip(self.served_log(world, follower))
        else {
            return Ok(());
        };

        let mut headers = leader_log.batches().map(|batch| &batch.header);
        let inherited = headers.rfind(|header| header.leader_epoch < state.leader_epoch);
        let epoch_start = inherited.map_or(0, |header| header.next_offset());

        // The leader may rely on a fetch from before the loss. The controller then rejects the old
        // broker epoch (KIP-903).
        let registered = world.metadata.image().brokers.get(&follower);
        let is_outdated = registered.is_none_or(|broker| broker.epoch != broker_epoch);
        let follows_loss = (is_outdated && world.loss(follower).is_some())
            || self.may_lack_records(world, brokers, follower)
            || self.may_lack_records(world, brokers, state.leader);
        require!(
            JOINING_FOLLOWER_HAS_CAUGHT_UP,
            log.end_offset() >= epoch_start || DAMAGED_REPLICA_IS_NOT_CHECKED.excuses(follows_loss),
            "{log} is proposed for the ISR at offset {}, but the epoch starts at {epoch_start}",
            log.end_offset()
        );
        Ok(())
    }

    /// Returns whether a follower has kept up with its leader ever since `state` was committed.
    fn has_kept_up(&self, world: &World<'_>, follower: i32, state: &State) -> bool {
        let lag_max = steady_lag_max(world);
        // A follower can join with one fetch, and only the next one shows that it has caught up.
        if world.now < state.committed_at + lag_max {
            return false;
        }

        self.followers.get(&follower).is_some_and(|progress| {
            progress.epoch == state.partition.leader_epoch
                && world.now <= progress.caught_up_at + lag_max
                && progress.lagged_at.is_none_or(|at| at < state.committed_at)
        })
    }
}

/// Returns the proposals of a request for the partitions that still exist.
fn proposals<'a>(
    partitions: &'a Partitions,
    request: &'a AlterPartitionRequest,
) -> impl Iterator<Item = (&'a History, &'a Proposal)> {
    request.topics.iter().flat_map(move |topic| {
        topic.partitions.iter().filter_map(move |proposal| {
            let id = TopicIdPartition {
                topic_id: topic.topic_id,
                partition: proposal.partition_index,
            };
            Some((partitions.get(&id)?, proposal))
        })
    })
}

/// Returns the proposed members with their broker epochs, which are -1 before version 3.
fn members(proposal: &Proposal) -> Vec<(i32, i64)> {
    let without_epochs = proposal.new_isr.iter().map(|id| (id.0, -1));
    let with_epochs = proposal.new_isr_with_epochs.iter();
    with_epochs
        .map(|member| (member.broker_id.0, member.broker_epoch))
        .chain(without_epochs)
        .collect()
}

/// Checks that a leader proposes to remove only followers that have lagged, and to add only those
/// that have caught up.
pub fn check_proposals(
    world: &World<'_>,
    partitions: &Partitions,
    brokers: &Brokers,
    sent: &Request,
) -> Result<()> {
    let request: AlterPartitionRequest = sent.decode()?;

    for (history, proposal) in proposals(partitions, &request) {
        let Some(base) = history.state_with(proposal.leader_epoch, proposal.partition_epoch) else {
            continue;
        };
        let members = members(proposal);

        for follower in &base.partition.isr {
            let stays = members.iter().any(|(id, _)| id == follower);
            require!(
                CAUGHT_UP_FOLLOWERS_STAY,
                stays || !history.has_kept_up(world, *follower, base),
                "{sent} removes node {follower} from the ISR of {history}, although it has kept up"
            );
        }

        let is_current = base.partition.partition_epoch == history.latest().partition_epoch;
        for (follower, broker_epoch) in members {
            if is_current && !base.partition.isr.contains(&follower) {
                history.check_joining(world, brokers, follower, broker_epoch)?;
            }
        }
    }
    Ok(())
}

/// Checks the proposals that a controller has accepted.
pub fn check_decisions(
    world: &World<'_>,
    partitions: &Partitions,
    exchange: &Exchange,
) -> Result<()> {
    let request: AlterPartitionRequest = exchange.request.decode()?;
    let response: AlterPartitionResponse = exchange.decode()?;

    for (history, proposal) in proposals(partitions, &request) {
        let topics = response.topics.iter();
        let decision = topics
            .filter(|topic| topic.topic_id == history.id.topic_id)
            .flat_map(|topic| &topic.partitions)
            .find(|decision| decision.partition_index == history.id.partition);

        if let Some(decision) = decision.filter(|decision| decision.error_code == 0) {
            require!(
                ISR_CHANGES_ARE_FENCED,
                is_justified(world, history, exchange, &request, (proposal, decision)),
                "{} of broker {} with epoch {} has succeeded for {history}: {proposal:?} has led \
                 to {decision:?}",
                exchange.request,
                request.broker_id.0,
                request.broker_epoch
            );
        }
    }
    Ok(())
}

/// Returns whether a proposal had the current epochs, and whether its result is committed.
fn is_justified(
    world: &World<'_>,
    history: &History,
    exchange: &Exchange,
    request: &AlterPartitionRequest,
    (proposal, decision): (&Proposal, &Decision),
) -> bool {
    let base = history.state_with(proposal.leader_epoch, proposal.partition_epoch);
    let result = history.state_with(decision.leader_epoch, decision.partition_epoch);
    let Some((base, result)) = base.zip(result) else {
        return false;
    };

    // A deposed controller can confirm an old state, but cannot change it.
    let decided_since = match decision.partition_epoch - proposal.partition_epoch {
        0 => base.committed_at,
        1 if result.committed_at >= exchange.received_at => exchange.received_at,
        _ => return false,
    };
    let was_active = |(id, epoch): (i32, i64)| {
        world.metadata.images_since(decided_since).any(|image| {
            let broker = image.active_broker(id);
            broker.is_some_and(|broker| epoch == -1 || epoch == broker.epoch)
        })
    };

    let leader = request.broker_id.0;
    let isr = decision.isr.iter().map(|id| &id.0);
    base.partition.leader == leader
        && isr.eq(&result.partition.isr)
        && was_active((leader, request.broker_epoch))
        && members(proposal).into_iter().all(was_active)
}
