//! Checks of the replication of partitions, for all topics including the internal ones.
//!
//! The model of a partition is its [`History`]: the states that the controller has committed, the
//! batches that its leaders have written, and its committed log. A batch counts as committed as
//! soon as any broker says so, by a high watermark in a response or a checkpoint, or by an
//! acknowledgement with `acks=all`. The disks must then justify that claim, and continue to do so.
//!
//! - `history` has the model, and `brokers` what each broker is known to have applied.
//! - `commits` extends the committed log, and requires it on all eligible replicas.
//! - `logs` checks appends and truncations, and `checkpoints` the files that describe the logs.
//! - `responses` and `produce` check what brokers respond, and `sessions` their fetch sessions.
//! - `controller` checks the changes of partitions in the metadata log, and `isr` the requests for
//!   them.

mod brokers;
mod checkpoints;
mod commits;
mod controller;
mod history;
mod isr;
mod logs;
mod produce;
mod responses;
mod sessions;

use std::collections::BTreeMap;

use anyhow::Result;
use kafka_protocol::messages::ApiKey;
use ottla_base::ids::TopicIdPartition;
use ottla_metadata::{Image, Replay};

use self::brokers::Brokers;
use self::checkpoints::Checkpoints;
use self::history::History;
use self::sessions::Sessions;
use crate::kernel::{Changes, VolumeId};
use crate::node::CONTROLLER_PORT;
use crate::observer::{Cause, Check, Commit, Exchange, LogChange, Request, World};

/// The partitions that exist in the committed metadata.
type Partitions = BTreeMap<TopicIdPartition, History>;

pub fn checks() -> Vec<Box<dyn Check>> {
    vec![Box::new(Replication {
        partitions: Partitions::new(),
        brokers: Brokers::default(),
        replay: Replay::new(Image::empty()),
        sessions: Sessions::default(),
        checkpoints: Checkpoints::default(),
    })]
}

struct Replication {
    partitions: Partitions,
    brokers: Brokers,
    /// Provides the image after each record, whereas the observer has one for each batch.
    replay: Replay,
    sessions: Sessions,
    checkpoints: Checkpoints,
}

impl Check for Replication {
    fn request_sent(&mut self, world: &World<'_>, request: &Request) -> Result<()> {
        if request.sender.node.is_none() {
            return Ok(());
        }

        match ApiKey::try_from(request.header.api_key) {
            Ok(ApiKey::BrokerHeartbeat) => self.brokers.heartbeat_sent(request),
            Ok(ApiKey::BrokerRegistration) => self.brokers.registration_sent(request),
            Ok(ApiKey::AlterPartition) => {
                isr::check_proposals(world, &self.partitions, &self.brokers, request)
            }
            _ => Ok(()),
        }
    }

    fn response_sent(&mut self, world: &World<'_>, exchange: &Exchange) -> Result<()> {
        let request = &exchange.request;
        let is_from_controller = request.connection.remote.port() == CONTROLLER_PORT;

        match ApiKey::try_from(request.header.api_key) {
            Ok(ApiKey::AlterPartition) => isr::check_decisions(world, &self.partitions, exchange),
            _ if is_from_controller => Ok(()),
            Ok(ApiKey::Produce) => self.check_produce(world, exchange),
            Ok(ApiKey::Fetch) => self.check_fetch(world, exchange),
            Ok(ApiKey::ListOffsets) => self.check_list_offsets(world, exchange),
            Ok(ApiKey::OffsetForLeaderEpoch) => self.check_epoch_offsets(world, exchange),
            _ => Ok(()),
        }
    }

    fn log_changed(&mut self, world: &World<'_>, change: &LogChange) -> Result<()> {
        let id = change.log.partition_id();
        let Some(history) = id.and_then(|id| self.partitions.get_mut(&id)) else {
            return Ok(());
        };

        let log = &change.log;
        if change.cause == Cause::PowerLoss {
            self.brokers.power_lost(world, log);
        }

        // Even a node that syncs each write can get a hole in the records that awaited a sync.
        let has_new_hole = change.cause == Cause::PowerLoss && !history.is_intact(log);
        if has_new_hole || world.loss(log.node).is_some() {
            history.damage.insert(log.node, None);
        }

        history.check_log_change(world, &self.brokers, change)
    }

    fn volume_changed(
        &mut self,
        world: &World<'_>,
        volume: VolumeId,
        changes: &Changes,
    ) -> Result<()> {
        for history in self.partitions.values_mut() {
            history.record_losses(world);
            if changes.is_remounted {
                history.accept_blackout(world);
            }
        }

        self.check_checkpoints(world, volume, changes)
    }

    fn metadata_committed(&mut self, world: &World<'_>, commit: &Commit) -> Result<()> {
        self.check_metadata(world, commit)
    }

    fn tick(&mut self, world: &World<'_>) -> Result<()> {
        for history in self.partitions.values_mut() {
            history.record_repairs(world);
        }
        Ok(())
    }
}
