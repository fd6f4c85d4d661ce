//! Checks of the quorum and of the metadata that it replicates.
//!
//! The checks of the Raft protocol share two models. `history` has the log of each leader, and
//! `replicas` has what each node has stored over time. They compare messages and disks with these:
//!
//! - `elections`: votes, and the state that must be durable before a message.
//! - `pre_votes`: followers protect a leader that they can reach.
//! - `log`: appends, truncations, and the responses to Fetch requests.
//! - `leadership`: the high watermark, changes of the voters, and the end of a leadership.
//! - `snapshots`: their content, and the deletion of the log that they replace.
//!
//! The other checks need only the committed metadata:
//!
//! - `records`: invariants of the committed records.
//! - `changes`: responses of the controller.
//! - `sessions`: the fencing of brokers.
//! - `views`: responses that describe the cluster.

mod changes;
mod elections;
mod history;
mod leadership;
mod log;
mod pre_votes;
mod records;
mod replicas;
mod sessions;
mod snapshots;
mod timeline;
mod views;

use std::time::Duration;

use anyhow::Result;
use kafka_protocol::messages::ApiKey;
use ottla_wire::messages::{FetchPartition, FetchRequest};

use self::elections::Elections;
use self::history::History;
use self::leadership::Leaderships;
use self::replicas::Replicas;
use self::snapshots::Snapshots;
use crate::kernel::{Changes, VolumeId};
use crate::node::CONTROLLER_PORT;
use crate::observer::{Check, Commit, Exchange, LogChange, Request, World};
use crate::plan::Plan;

const DEFAULT_FETCH_TIMEOUT_MS: u64 = 2000;

pub fn checks() -> Vec<Box<dyn Check>> {
    vec![
        Box::<Raft>::default(),
        Box::<pre_votes::PreVotes>::default(),
        Box::<records::Records>::default(),
        Box::<changes::Acknowledgements>::default(),
        Box::<sessions::Sessions>::default(),
        Box::<views::Views>::default(),
    ]
}

/// Keeps the models up to date, and passes them to the checks of the Raft protocol.
#[derive(Default)]
struct Raft {
    history: History,
    replicas: Replicas,
    elections: Elections,
    leaderships: Leaderships,
    snapshots: Snapshots,
}

impl Check for Raft {
    fn request_sent(&mut self, world: &World<'_>, request: &Request) -> Result<()> {
        let Some(node) = request.sender.node.filter(|_| is_for_controller(request)) else {
            return Ok(());
        };
        let Some(replica) = self.replicas.get_mut(node) else {
            return Ok(());
        };

        if let Some(fetch) = metadata_fetch(request)? {
            log::fetch_sent(world, &self.history, replica, request, &fetch)?;
        } else if request.is(ApiKey::Vote) {
            elections::vote_requested(world, replica, request)?;
        } else if request.is(ApiKey::BeginQuorumEpoch) {
            let epoch = self.elections.leader_announced(node, request)?;
            self.leaderships.acted(world, &self.history, epoch)?;
        }
        Ok(())
    }

    fn request_received(&mut self, _: &World<'_>, request: &Request) -> Result<()> {
        if !is_for_controller(request) {
            return Ok(());
        }

        self.elections.request_received(request)?;
        self.leaderships.request_received(&self.history, request)
    }

    fn response_sent(&mut self, world: &World<'_>, exchange: &Exchange) -> Result<()> {
        let request = &exchange.request;
        if !is_for_controller(request) {
            return Ok(());
        }
        let Some(replica) = self.replicas.get_mut(request.receiver) else {
            return Ok(());
        };

        self.elections.response_sent(world, replica, exchange)?;
        self.leaderships.record_contact(&self.history, request);

        for fetched in &exchange.fetched {
            if fetched.response.error_code == 0 {
                log::fetch_served(world, &self.history, replica, exchange, fetched)?;
                self.leaderships
                    .fetch_served(world, &self.history, request, fetched)?;
            }
        }
        Ok(())
    }

    fn response_received(&mut self, _: &World<'_>, exchange: &Exchange) -> Result<()> {
        self.elections.response_received(exchange)
    }

    fn log_changed(&mut self, world: &World<'_>, change: &LogChange) -> Result<()> {
        if !change.log.is_metadata() {
            return Ok(());
        }

        self.history.set_initial_voters(world);
        let replica = self.replicas.log_changed(world, &change.log);
        log::check_removals(world, &self.history, replica, change)?;
        if !change.is_append() {
            return Ok(());
        }

        for batch in &change.added {
            if self.history.is_new(batch) {
                log::check_new_batch(world, &self.history, replica, &change.log, batch)?;
                self.leaderships.check_voter_change(&self.history, batch)?;
                self.history.append(world, &change.log, batch)?;
                self.leaderships.appended(&self.history, batch);
            } else {
                log::check_copy(world, &self.history, &change.log, batch)?;
            }
        }
        Ok(())
    }

    fn volume_changed(
        &mut self,
        world: &World<'_>,
        volume: VolumeId,
        changes: &Changes,
    ) -> Result<()> {
        let Some((replica, log)) = self.replicas.on_volume(world, volume) else {
            return Ok(());
        };
        log::check_applied_offset(world, log, changes)?;

        // Both `quorum-state` and the snapshots get their names by a rename.
        let (_, directory) = log.id;
        if !changes.is_remounted && !changes.inodes.contains(&directory) {
            return Ok(());
        }

        if let Some(previous) = replica.refresh_state(world, log) {
            self.elections
                .state_changed(&self.history, replica, &previous)?;
        }
        self.snapshots
            .directory_changed(world, &self.history, log, changes)
    }

    fn metadata_committed(&mut self, _: &World<'_>, commit: &Commit) -> Result<()> {
        log::check_later_leaders(&self.history, &commit.batch)
    }
}

/// A Fetch request for the metadata log.
struct MetadataFetch {
    /// Negative if the sender only reads, and acknowledges nothing.
    replica_id: i32,
    partition: FetchPartition,
}

fn metadata_fetch(request: &Request) -> Result<Option<MetadataFetch>> {
    if !request.is(ApiKey::Fetch) || !is_for_controller(request) {
        return Ok(None);
    }

    let mut fetch: FetchRequest = request.decode()?;
    Ok(fetch.partitions.pop().map(|partition| MetadataFetch {
        replica_id: fetch.replica_id,
        partition,
    }))
}

fn is_for_controller(request: &Request) -> bool {
    request.connection.remote.port() == CONTROLLER_PORT
}

/// Returns the time after which a follower gives up a silent leader.
fn fetch_timeout(plan: &Plan) -> Duration {
    let setting = plan.setting("controller.quorum.fetch.timeout.ms");
    let timeout_ms = setting.and_then(|value| value.parse().ok());
    Duration::from_millis(timeout_ms.unwrap_or(DEFAULT_FETCH_TIMEOUT_MS))
}
