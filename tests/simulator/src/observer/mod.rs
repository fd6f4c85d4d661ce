//! Sees all messages and all disks, and passes each event to the checks of the
//! [`guarantees`](crate::guarantees).
//!
//! The observer is the [`Tap`] of the kernel. It runs inside the system call that causes an event,
//! so a check sees the disks exactly as they are when a node writes a response. It takes no
//! simulated time and uses no random numbers, so a new check leaves the course of all seeds as it
//! is. It never looks into the memory of a node. The [`injector`] gets the same events, but is a
//! source of faults and no part of the checks.
//!
//! - `wire` assembles the requests and responses of each connection, and `fetches` and `produces`
//!   join their partitions.
//! - `logs` follows the batches of each replica on each volume.
//! - `metadata` derives the committed metadata from the disks of the voters.
//!
//! A node sends no messages to itself, so the observer misses the requests of a broker to its own
//! coordinators and to the controller in its own process. It sees only their effects on the logs.

mod fetches;
mod logs;
mod metadata;
mod produces;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::Result;

pub use self::fetches::FetchedPartition;
pub use self::logs::{Batch, Cause, Log, LogChange, LogId, Logs, Segment, parse_batches};
pub use self::metadata::{Commit, Metadata, QuorumState, Voter, elects_outsider, proposed_voters};
pub use self::produces::ProducedPartition;
pub use self::wire::{Exchange, Request};
use self::wire::{Message, Wire};
use crate::cluster::Cluster;
use crate::kernel::{self, Changes, Endpoints, Kernel, ProcessId, SCENARIO, Tap, VolumeId};
use crate::plan::Plan;
use crate::{injector, report};

const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// Only a thread inside the kernel takes this lock, so it never waits.
static OBSERVER: Mutex<Option<Observer>> = Mutex::new(None);

/// The continuous checks of one area. An error is a finding.
///
/// The methods run inside the kernel. They must not call [`kernel::with`] or a function of
/// [`report`], and must not iterate over a `HashMap`. They may log.
#[expect(unused_variables, reason = "the names document the events")]
pub trait Check: Send {
    /// A client or a node has written the last byte of a request.
    fn request_sent(&mut self, world: &World<'_>, request: &Request) -> Result<()> {
        Ok(())
    }

    /// A node has read the last byte of a request. It may process the request much later.
    fn request_received(&mut self, world: &World<'_>, request: &Request) -> Result<()> {
        Ok(())
    }

    /// A node has written the last byte of a response. The response shows the state of that node at
    /// any time since [`Exchange::received_at`].
    fn response_sent(&mut self, world: &World<'_>, exchange: &Exchange) -> Result<()> {
        Ok(())
    }

    /// The sender of a request has read the last byte of the response.
    fn response_received(&mut self, world: &World<'_>, exchange: &Exchange) -> Result<()> {
        Ok(())
    }

    /// A log has gained or lost batches, or has appeared or disappeared.
    fn log_changed(&mut self, world: &World<'_>, change: &LogChange) -> Result<()> {
        Ok(())
    }

    /// Files of a volume were changed or synced. This event follows [`Self::log_changed`].
    fn volume_changed(
        &mut self,
        world: &World<'_>,
        volume: VolumeId,
        changes: &Changes,
    ) -> Result<()> {
        Ok(())
    }

    /// A batch of the metadata log is committed. No node knows this yet.
    fn metadata_committed(&mut self, world: &World<'_>, commit: &Commit) -> Result<()> {
        Ok(())
    }

    /// A simulated second has passed.
    fn tick(&mut self, world: &World<'_>) -> Result<()> {
        Ok(())
    }
}

/// The state of the whole cluster at the moment of an event.
#[derive(Clone, Copy)]
pub struct World<'a> {
    /// Time since the start of the simulation.
    pub now: Duration,
    pub kernel: &'a Kernel,
    pub plan: &'a Plan,
    pub logs: &'a Logs,
    pub metadata: &'a Metadata,
    losses: &'a Losses,
}

/// The way in which a node has lost data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    /// Its machine has lost power. Synced data has survived.
    UnsyncedData,
    /// Its files were damaged, removed or replaced. They may contain anything.
    Files,
}

/// The nodes whose data an action has destroyed, until the cluster has repaired them.
#[derive(Default)]
struct Losses {
    is_in_progress: bool,
    by_node: BTreeMap<i32, Loss>,
    /// The replicas that have lost more than their end, by node, topic and partition.
    with_holes: BTreeSet<(i32, String, i32)>,
    /// The nodes on which an action has changed a file in the directory of the metadata log.
    with_damaged_metadata: BTreeSet<i32>,
}

impl World<'_> {
    /// Returns the data that a node has lost, unless the cluster has completed the repair. A power
    /// loss of a node that syncs each write does not count.
    pub fn loss(&self, node: i32) -> Option<Loss> {
        self.losses.by_node.get(&node).copied()
    }

    /// Returns whether a loss may have changed a log in another way than a truncation does.
    pub fn is_damaged(&self, log: &Log) -> bool {
        self.loss(log.node).is_some_and(|loss| {
            let replica = (log.node, log.topic.clone(), log.partition);
            loss == Loss::Files || self.losses.with_holes.contains(&replica)
        })
    }

    /// Returns whether a loss may have changed the metadata log of a node, or a file next to it.
    pub fn has_damaged_metadata(&self, node: i32) -> bool {
        self.losses.with_damaged_metadata.contains(&node)
    }

    /// Returns the nodes for which [`Self::loss`] returns a loss.
    pub fn nodes_with_losses(&self) -> impl Iterator<Item = i32> {
        self.losses.by_node.keys().copied()
    }

    /// Returns the running process of a node, which may be paused.
    pub fn process(&self, node: i32) -> Option<ProcessId> {
        self.kernel
            .processes
            .iter()
            .rposition(|process| !process.has_ended && node_at(process.address) == Some(node))
    }
}

/// Returns the id of the node that has an address, or `None` for the clients.
pub fn node_at(address: std::net::Ipv4Addr) -> Option<i32> {
    match address.octets() {
        [10, 0, _, id] => Some(id.into()),
        _ => None,
    }
}

struct Observer {
    plan: Plan,
    wire: Wire,
    logs: Logs,
    metadata: Metadata,
    losses: Losses,
    checks: Vec<Box<dyn Check>>,
}

/// Starts to observe a cluster whose nodes have not run yet. The returned future drives
/// [`Check::tick`].
pub fn start(cluster: &Cluster, checks: Vec<Box<dyn Check>>) -> impl Future<Output = ()> + use<> {
    let voters = cluster.nodes_where(|node| node.is_controller);
    let mut observer = Observer {
        plan: cluster.plan.clone(),
        wire: Wire::default(),
        logs: Logs::default(),
        metadata: Metadata::new(voters.iter().map(|node| node.id)),
        losses: Losses::default(),
        checks,
    };
    observer.checks.push(Box::new(injector::Listener));

    kernel::with(|kernel| {
        *OBSERVER.lock().unwrap_or_else(PoisonError::into_inner) = Some(observer);
        kernel.tap = Tap {
            sent: |kernel, end, bytes| run(kernel, |it, kernel| it.sent(kernel, end, bytes)),
            received: |kernel, end, len| run(kernel, |it, kernel| it.received(kernel, end, len)),
            files_changed: |kernel| run(kernel, Observer::refresh),
        };
    });

    async {
        loop {
            tokio::time::sleep(TICK_INTERVAL).await;
            kernel::with(|kernel| run(kernel, Observer::tick));
        }
    }
}

/// Announces actions that destroy data. From now on, [`World::loss`] reports their victims.
pub fn begin_loss() {
    kernel::with(|kernel| {
        run(kernel, |observer, _| {
            observer.losses.is_in_progress = true;
            Ok(())
        })
    });
}

/// Announces that the cluster has repaired all losses.
pub fn end_loss() {
    kernel::with(|kernel| {
        run(kernel, |observer, _| {
            observer.losses = Losses::default();
            Ok(())
        })
    });
}

/// Lets the scenario read the state of the cluster. `read` runs inside the kernel.
pub fn inspect<T>(read: impl FnOnce(&World<'_>) -> T) -> T {
    kernel::with(|kernel| {
        let mut observer = OBSERVER.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(observer) = observer.as_mut() else {
            unreachable!("the observer starts with the cluster");
        };
        let (world, _checks) = observer.world_and_checks(kernel);
        read(&world)
    })
}

/// Handles an event inside the kernel.
fn run(kernel: &mut Kernel, handle: impl FnOnce(&mut Observer, &mut Kernel) -> Result<()>) {
    let mut observer = OBSERVER.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(observer) = observer.as_mut() {
        report::observe(kernel, |kernel| {
            handle(observer, kernel)?;
            injector::apply(kernel);
            Ok(())
        });
    }
}

impl Observer {
    fn world_and_checks<'a>(
        &'a mut self,
        kernel: &'a Kernel,
    ) -> (World<'a>, &'a mut [Box<dyn Check>]) {
        let world = World {
            now: kernel.now,
            kernel,
            plan: &self.plan,
            logs: &self.logs,
            metadata: &self.metadata,
            losses: &self.losses,
        };
        (world, &mut self.checks)
    }

    /// Passes an event to all checks.
    fn dispatch(
        &mut self,
        kernel: &Kernel,
        event: impl Fn(&mut dyn Check, &World<'_>) -> Result<()>,
    ) -> Result<()> {
        let (world, checks) = self.world_and_checks(kernel);
        checks
            .iter_mut()
            .try_for_each(|check| event(check.as_mut(), &world))
    }

    fn sent(&mut self, kernel: &mut Kernel, end: Endpoints, bytes: &[u8]) -> Result<()> {
        self.refresh(kernel)?;

        for message in self.wire.sent(kernel, &self.metadata, end, bytes)? {
            self.dispatch(kernel, |check, world| match &message {
                Message::Request(request) => check.request_sent(world, request),
                Message::Response(exchange) => check.response_sent(world, exchange),
            })?;
        }
        Ok(())
    }

    fn received(&mut self, kernel: &mut Kernel, end: Endpoints, len: usize) -> Result<()> {
        self.refresh(kernel)?;

        for message in self.wire.received(kernel, end, len) {
            self.dispatch(kernel, |check, world| match &message {
                Message::Request(request) => check.request_received(world, request),
                Message::Response(exchange) => check.response_received(world, exchange),
            })?;
        }
        Ok(())
    }

    fn tick(&mut self, kernel: &mut Kernel) -> Result<()> {
        self.refresh(kernel)?;
        self.wire.forget_closed_connections(kernel);
        self.dispatch(kernel, |check, world| check.tick(world))
    }

    /// Processes the changes of all volumes since the last call.
    fn refresh(&mut self, kernel: &mut Kernel) -> Result<()> {
        for volume in 0..kernel.volumes.len() {
            let changes = &mut kernel.volumes[volume].changes;
            if changes.is_remounted || !changes.inodes.is_empty() {
                let changes = std::mem::take(changes);
                self.refresh_volume(kernel, volume, &changes)?;
            }
        }
        Ok(())
    }

    fn refresh_volume(&mut self, kernel: &Kernel, id: VolumeId, changes: &Changes) -> Result<()> {
        let cause = self.logs.cause_of(kernel, id, changes);
        let owner = logs::owner(&kernel.volumes[id]);
        if let Some(node) = owner {
            self.record_loss(node, cause);
        }

        let refreshed = self.logs.refresh(kernel, id, changes, cause);
        let affects_metadata = refreshed.metadata_log.is_some()
            || refreshed.changes.iter().any(|it| it.log.is_metadata());
        if cause == Cause::Scenario && self.losses.is_in_progress && affects_metadata {
            self.losses.with_damaged_metadata.extend(owner);
        }

        for change in &refreshed.changes {
            let log = &change.log;
            if cause == Cause::PowerLoss && self.losses.is_in_progress && !change.is_truncation() {
                let replica = (log.node, log.topic.clone(), log.partition);
                self.losses.with_holes.insert(replica);
            }

            self.dispatch(kernel, |check, world| check.log_changed(world, change))?;
        }

        if let Some(log) = refreshed.metadata_log {
            self.metadata.acknowledge(kernel, &self.logs, log);
            while let Some(commit) = self.metadata.commit_next(kernel, &self.logs)? {
                self.dispatch(kernel, |check, world| {
                    check.metadata_committed(world, &commit)
                })?;
            }
        }

        self.dispatch(kernel, |check, world| {
            check.volume_changed(world, id, changes)
        })
    }

    fn record_loss(&mut self, node: i32, cause: Cause) {
        let loss = match cause {
            Cause::Node => return,
            Cause::PowerLoss if self.plan.is_durable => return,
            Cause::PowerLoss => Loss::UnsyncedData,
            Cause::Scenario => Loss::Files,
        };

        if self.losses.is_in_progress {
            let worst = self.losses.by_node.entry(node).or_insert(loss);
            *worst = loss.max(*worst);
        }
    }
}

/// Returns whether the scenario has made the current system call.
fn is_scenario(kernel: &Kernel) -> bool {
    kernel.caller_id() == SCENARIO
}
