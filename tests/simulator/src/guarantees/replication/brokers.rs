//! What each broker is known to have applied, and how its processes have ended.
//!
//! A broker may act on any metadata between the offset in its last heartbeat and the committed end.
//! A check accepts a response if one of these images justifies it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use kafka_protocol::messages::BrokerRegistrationRequest;
use ottla_base::Uuid;
use ottla_metadata::Image;
use ottla_metadata::image::ConfigResource;
use ottla_wire::messages::broker_heartbeat::BrokerHeartbeatRequest;

use super::history::Timeline;
use crate::guarantees::require;
use crate::kernel::ProcessId;
use crate::observer::{Commit, Log, Request, World};

pub const MIN_ISR: &str = "min.insync.replicas";
const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";

#[derive(Default)]
pub struct Brokers {
    /// The metadata offset in the heartbeats of each process.
    applied_offsets: BTreeMap<ProcessId, Timeline>,
    /// The image after each change of the dynamic settings.
    settings: Vec<Arc<Image>>,

    /// The previous broker epoch in the registration request of each incarnation.
    previous_epochs: BTreeMap<Uuid, i64>,
    /// The broker epochs that have ended with a power loss instead of a clean shutdown.
    interrupted_epochs: BTreeSet<i64>,
}

/// The values of `min.insync.replicas` that a broker can have used.
#[derive(Clone, Copy, Debug)]
pub struct MinIsr {
    pub lowest: usize,
    pub highest: usize,
}

impl Brokers {
    pub fn heartbeat_sent(&mut self, request: &Request) -> Result<()> {
        let heartbeat: BrokerHeartbeatRequest = request.decode()?;
        let offsets = self.applied_offsets.entry(request.sender.process);
        offsets
            .or_default()
            .raise(request.sent_at, heartbeat.current_metadata_offset);
        Ok(())
    }

    pub fn registration_sent(&mut self, request: &Request) -> Result<()> {
        let registration: BrokerRegistrationRequest = request.decode()?;
        let previous_epoch = registration.previous_broker_epoch;
        self.previous_epochs
            .insert(registration.incarnation_id, previous_epoch);

        require!(
            UNCLEAN_SHUTDOWN_ENDS_ELIGIBILITY,
            !self.interrupted_epochs.contains(&previous_epoch),
            "{request} claims that broker epoch {previous_epoch} has ended cleanly, but the \
             machine has lost power"
        );
        Ok(())
    }

    pub fn settings_changed(&mut self, image: Arc<Image>) {
        self.settings.push(image);
    }

    /// Records the power loss that has changed a log.
    pub fn power_lost(&mut self, world: &World<'_>, log: &Log) {
        let volume = &world.kernel.volumes[log.id.0];
        let was_stopped = volume.root().entries.contains_key(CLEAN_SHUTDOWN);
        if !was_stopped && let Some(broker) = world.metadata.image().brokers.get(&log.node) {
            self.interrupted_epochs.insert(broker.epoch);
        }
    }

    /// Returns whether a broker is unfenced, and has registered after its last power loss.
    pub fn has_returned(&self, world: &World<'_>, node: i32) -> bool {
        let broker = world.metadata.image().brokers.get(&node);
        broker.is_some_and(|it| !it.fenced && !self.interrupted_epochs.contains(&it.epoch))
    }

    /// Returns the offset up to which a process had applied the metadata before `time`, or -1.
    pub fn applied_offset(&self, process: ProcessId, time: Duration) -> i64 {
        let offsets = self.applied_offsets.get(&process);
        offsets.map_or(-1, |offsets| offsets.before(time))
    }

    /// Returns whether `commit` ends a registration of `node` whose process may have lost records.
    /// Returns `None` if the request of its successor went to the controller in the same process.
    pub fn has_ended_uncleanly(&self, commit: &Commit, node: i32) -> Option<bool> {
        let Some(before) = commit.before.brokers.get(&node) else {
            return Some(false);
        };
        let Some(after) = commit.after.brokers.get(&node) else {
            return Some(true);
        };
        if after.incarnation_id == before.incarnation_id {
            return Some(false);
        }

        let previous_epoch = self.previous_epochs.get(&after.incarnation_id)?;
        Some(*previous_epoch != before.epoch)
    }

    /// Returns the minimum ISRs of a topic on `node` in the images from `metadata_offset` on.
    pub fn min_isr_since(
        &self,
        world: &World<'_>,
        topic: &str,
        node: i32,
        metadata_offset: i64,
    ) -> MinIsr {
        let applied = self
            .settings
            .partition_point(|image| image.offset <= metadata_offset);

        let initial = (applied == 0).then_some(world.plan.min_isr);
        let images = self.settings[applied.saturating_sub(1)..].iter();
        let values = images.map(|image| min_isr(world, image, topic, node));

        let none = MinIsr {
            lowest: usize::MAX,
            highest: 0,
        };
        values.chain(initial).fold(none, |range, value| MinIsr {
            lowest: range.lowest.min(value),
            highest: range.highest.max(value),
        })
    }
}

/// Returns the dynamic value of a setting that has the same name for topics and brokers.
pub fn setting<'a>(image: &'a Image, topic: &str, node: i32, key: &str) -> Option<&'a str> {
    let value = |resource| image.configs.value(&resource, key);
    value(ConfigResource::topic(topic))
        .or_else(|| value(ConfigResource::broker(node)))
        .or_else(|| value(ConfigResource::cluster_default()))
}

pub fn min_isr(world: &World<'_>, image: &Image, topic: &str, node: i32) -> usize {
    let value = setting(image, topic, node, MIN_ISR).and_then(|value| value.parse().ok());
    value.unwrap_or(world.plan.min_isr)
}
