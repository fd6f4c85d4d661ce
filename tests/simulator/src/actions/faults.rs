//! Faults of processes, networks and disks that destroy no acknowledged data.
//!
//! Each fault chooses its targets at random, lasts for a random time, and is then undone. An error
//! means that the fault does not apply. A volume is a simulated disk. A supervisor task restarts a
//! stopped or crashed node as soon as its hold, which is named `_down` here, is dropped.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::{join_all, select_all};
use tokio::time::sleep;
use tracing::info;

use crate::cluster::{CLIENT_ADDRESS, Cluster, any, one_in, some, wait_up_to};
use crate::guarantees::tolerances;
use crate::kernel::{self, Crash, Effect, Faults, Rule, VolumeId, Wait};
use crate::node::{BROKER_PORT, CLIENT_PORT, CONTROLLER_PORT, GRACE_PERIOD, Node, path};
use crate::observer;
use crate::report::now;

/// Longer than the timeouts of sessions, replicas and requests.
pub const DURATION_MAX_S: u64 = 70;
/// Less than half of the timeout of the history checker's transactions, which must not expire.
const CLOCK_JUMP_MAX_MS: i64 = 200_000;
/// Number of crashes after which [`crash_repeatedly`] stops.
const CRASHES_MAX: usize = 4;

/// Waits for the random duration of a fault.
pub async fn linger(cluster: &Cluster) {
    wait_up_to(cluster.plan.fault_duration_max_s).await;
}

/// Returns a way to end a node that loses no acknowledged data.
pub fn harmless_crash(cluster: &Cluster, node: &Node) -> Crash {
    let syncs_everything = cluster.plan.is_durable || !node.is_broker;
    if syncs_everything && !one_in(4) {
        Crash::PowerLoss
    } else {
        Crash::Kill
    }
}

/// Crashes some nodes at the same time, and starts each after its own delay.
pub async fn crash(cluster: &Cluster) -> Result<()> {
    join_all(cluster.victims().into_iter().map(async |node| {
        let _down = node.crash(harmless_crash(cluster, node));
        linger(cluster).await;
    }))
    .await;
    Ok(())
}

/// Crashes some nodes in the middle of their work on files. The simulated kernel chooses the system
/// call, which is the crash point.
pub async fn crash_at_file_call(cluster: &Cluster) -> Result<()> {
    let crashes = cluster
        .victims()
        .into_iter()
        .map(|node| crash_repeatedly(node, harmless_crash(cluster, node)));
    let has_crashed = join_all(crashes).await;
    ensure!(has_crashed.contains(&true), "no crash point was reached");
    Ok(())
}

/// Crashes the first node that reaches a crash point, a few times in a row. Each node restarts at
/// once, so this tests many recoveries in a short time.
pub async fn interrupt_file_changes(cluster: &Cluster) -> Result<()> {
    for _ in 0..fastrand::u8(1..=3) {
        // A node that is starting would always be the first, because all its calls are rare.
        let nodes = cluster.nodes_where(Node::is_ready);
        ensure!(!nodes.is_empty(), "no node is ready");

        for node in &nodes {
            node.set_pending_crash(Some(harmless_crash(cluster, node)));
        }
        let limit = Duration::from_secs(8);
        select_all(nodes.iter().map(|node| Box::pin(node.ends_within(limit)))).await;
        for node in &nodes {
            node.set_pending_crash(None);
        }

        wait_up_to(8).await;
    }
    Ok(())
}

/// Crashes a node at file calls, also during its next starts. Returns whether a process has ended.
pub async fn crash_repeatedly(node: &Node, crash: Crash) -> bool {
    let end = now() + Duration::from_secs(fastrand::u64(5..DURATION_MAX_S / 2));
    node.set_pending_crash(Some(crash));

    let mut crashes = 0;
    while now() < end && crashes < CRASHES_MAX {
        // After a crash, the node has no process until its supervisor has restarted it.
        if node.process().is_some() {
            let has_crashed = node.ends_within(end - now()).await;
            if has_crashed {
                crashes += 1;
            }
        }
        sleep(Duration::from_millis(100)).await;
    }

    node.set_pending_crash(None);
    crashes > 0
}

/// Stops some nodes cleanly.
pub async fn stop(cluster: &Cluster) -> Result<()> {
    join_all(cluster.victims().into_iter().map(async |node| {
        wait_up_to(5).await;
        let _down = node.stop().await;
        linger(cluster).await;
    }))
    .await;
    Ok(())
}

/// Suspends the process of a node, like SIGSTOP. Its connections stay open.
pub async fn pause(cluster: &Cluster) -> Result<()> {
    let node = cluster.victim(|_| true)?;
    let process = node.process().context("the node is down")?;

    info!("pausing {}", node.name);
    kernel::with(|kernel| kernel.pause(process));
    linger(cluster).await;
    kernel::with(|kernel| kernel.resume(process));
    Ok(())
}

/// Kills a node, and starts it with another address.
pub async fn relocate(cluster: &Cluster) -> Result<()> {
    let _down = cluster.victim(|_| true)?.relocate();
    wait_up_to(20).await;
    Ok(())
}

/// Sets the wall clock of a node forward or back, and corrects it later.
pub async fn clock_jump(cluster: &Cluster) -> Result<()> {
    let node = cluster.victim(|_| true)?;
    let process = node.process().context("the node is down")?;
    // The shift divides the jump by up to 32, so that small jumps are common too.
    let offset_ms = fastrand::i64(-CLOCK_JUMP_MAX_MS..CLOCK_JUMP_MAX_MS) >> fastrand::u8(..6);

    info!(offset_ms, "setting the clock of {}", node.name);
    kernel::with(|kernel| kernel.processes[process].clock_offset_ms = offset_ms);
    linger(cluster).await;

    // Timestamps from a clock that was ahead delay the timeouts that count from them.
    kernel::with(|kernel| {
        kernel.processes[process].clock_offset_ms = 0;
        kernel.record_fault(Duration::from_millis(offset_ms.max(0).unsigned_abs()));
    });
    Ok(())
}

/// Lets each call of a node that needs a new file descriptor fail with EMFILE.
pub async fn no_descriptors(cluster: &Cluster) -> Result<()> {
    let node = cluster.victim(Node::is_ready)?;
    let process = node.process().context("the node is down")?;

    info!("{} has no free file descriptors", node.name);
    kernel::with(|kernel| kernel.processes[process].is_out_of_descriptors = true);
    linger(cluster).await;
    kernel::with(|kernel| kernel.processes[process].is_out_of_descriptors = false);
    Ok(())
}

/// Returns the addresses of all nodes and of the clients.
pub fn machines(cluster: &Cluster) -> Vec<Ipv4Addr> {
    cluster
        .nodes()
        .iter()
        .map(|node| node.address.get())
        .chain([CLIENT_ADDRESS])
        .collect()
}

/// Applies an effect between two groups of machines: in one or both directions, and to one or all
/// listeners.
async fn disturb_links(cluster: &Cluster, effect: Effect) -> Result<()> {
    let from = some(machines(cluster));
    let others = machines(cluster)
        .into_iter()
        .filter(|machine| !from.contains(machine));
    let to = if one_in(3) {
        some(others)
    } else {
        others.collect()
    };
    ensure!(!to.is_empty(), "all machines are on one side");

    let port = one_in(3).then_some(any([CLIENT_PORT, CONTROLLER_PORT, BROKER_PORT])?);
    let forward = Rule {
        from: from.clone(),
        to: to.clone(),
        port,
        effect,
    };
    let reverse = Rule {
        from: to,
        to: from,
        port,
        effect,
    };
    let mut rules = vec![forward, reverse];
    // Some faults affect only one direction.
    if one_in(3) {
        rules = some(rules);
    }

    with_rules(rules, linger(cluster)).await;
    Ok(())
}

/// Applies rules to the network until `meanwhile` has completed.
pub async fn with_rules(rules: Vec<Rule>, meanwhile: impl Future<Output = ()>) {
    let _rules = LinkRules::add(rules);
    meanwhile.await;
}

/// Applies rules to the network while it exists.
#[must_use]
pub struct LinkRules(Vec<Rule>);

impl LinkRules {
    pub fn add(rules: Vec<Rule>) -> Self {
        info!("{rules:?}");
        kernel::with(|kernel| kernel.network.rules.extend(rules.clone()));
        Self(rules)
    }
}

impl Drop for LinkRules {
    fn drop(&mut self) {
        kernel::with(|kernel| {
            // Another fault may have added an equal rule, which stays.
            let rules = &mut kernel.network.rules;
            for own in &self.0 {
                if let Some(index) = rules.iter().position(|rule| rule == own) {
                    rules.remove(index);
                }
            }
        });
    }
}

/// Drops some or all packets between two groups of machines.
pub async fn partition(cluster: &Cluster) -> Result<()> {
    let percent = any([5, 30, 100, 100, 100])?;
    disturb_links(cluster, Effect::Drop { percent }).await
}

pub async fn slow_network(cluster: &Cluster) -> Result<()> {
    let delay_max = Duration::from_millis(any([100, 1000, 10_000])?);
    disturb_links(cluster, Effect::Delay(delay_max)).await
}

pub async fn reject_connections(cluster: &Cluster) -> Result<()> {
    disturb_links(cluster, Effect::Reject).await
}

pub async fn reset_connections(_: &Cluster) -> Result<()> {
    for _ in 0..fastrand::u8(1..20) {
        let connections = kernel::with(|kernel| kernel.network.open_connections());
        for connection in some(connections) {
            kernel::with(|kernel| kernel.reset(connection));
        }
        wait_up_to(3).await;
    }
    Ok(())
}

/// Gives a volume these faults for a while. A later fault of the same volume replaces them.
async fn disturb_volume(cluster: &Cluster, volume: VolumeId, faults: Faults) -> Result<()> {
    set_faults(volume, faults);
    linger(cluster).await;
    set_faults(volume, Faults::default());
    Ok(())
}

/// Replaces the faults of a volume, and wakes the calls that hang on it.
pub fn set_faults(volume: VolumeId, faults: Faults) {
    info!("{}: {faults:?}", path(volume));
    kernel::with(|kernel| {
        kernel.volumes[volume].faults = faults;
        kernel.wake(Wait::Volume(volume), usize::MAX);
    });
}

fn any_volume(cluster: &Cluster) -> Result<VolumeId> {
    let node = cluster.victim(|_| true)?;
    any(&node.volumes).copied()
}

/// Fills a volume, completely or except for a few blocks.
///
/// A log directory that is full when its node starts can stay offline, so the operator then
/// restarts the node.
pub async fn full_disk(cluster: &Cluster) -> Result<()> {
    let node = cluster.victim(|_| true)?;
    let volume = *any(&node.volumes)?;
    // A process that has completed its start before the fault needs no restart.
    let started_process = if node.is_ready() {
        node.process()
    } else {
        None
    };

    let used_bytes = kernel::with(|kernel| kernel.volumes[volume].used_bytes);
    let limit_bytes = Some(any([0, used_bytes, used_bytes + 20_000])?);
    let faults = Faults {
        limit_bytes,
        ..Faults::default()
    };
    disturb_volume(cluster, volume, faults).await?;

    if node.process() == started_process {
        return Ok(());
    }

    // The node may have started on the full disk, and may still be loading its logs.
    let end = now() + GRACE_PERIOD;
    while node.process().is_some() && !node.is_ready() && now() < end {
        sleep(Duration::from_millis(500)).await;
    }
    if node.offline_dirs().contains(&path(volume)) {
        tolerances::RESTART_AFTER_START_ON_FULL_DISK.count();
        // Dropping the hold lets the supervisor start the node again.
        drop(node.stop().await);
    }
    Ok(())
}

/// Lets some or all calls on a volume fail with EIO.
///
/// The supervisor restarts the node afterwards only if it has exited, or has a directory offline.
pub async fn failing_disk(cluster: &Cluster) -> Result<()> {
    let node = cluster.victim(|_| true)?;
    let volume = *any(&node.volumes)?;

    // While another broker has lost data, a log directory may have the only complete copy.
    let has_lost_data = observer::inspect(|world| world.loss(node.id).is_some());
    let has_replicas = node.is_broker && node.log_dirs.contains(&volume);
    let is_needed = cluster.has_loss.get() && has_replicas && !has_lost_data;
    ensure!(
        !tolerances::SECOND_REPLICA_FAILS_DURING_LOSS.excuses(is_needed),
        "another broker may have lost data"
    );

    let faults = Faults {
        error_percent: any([1, 10, 100])?,
        ..Faults::default()
    };
    disturb_volume(cluster, volume, faults).await
}

pub async fn hanging_disk(cluster: &Cluster) -> Result<()> {
    let faults = Faults {
        hangs: true,
        ..Faults::default()
    };
    disturb_volume(cluster, any_volume(cluster)?, faults).await
}

pub async fn slow_disk(cluster: &Cluster) -> Result<()> {
    let delay_max = Duration::from_millis(any([20, 200, 2000])?);
    let faults = Faults {
        delay_max,
        ..Faults::default()
    };
    disturb_volume(cluster, any_volume(cluster)?, faults).await
}

/// Repeatedly empties the page cache of all machines, so that reads need the disk.
pub async fn cold_cache(_: &Cluster) -> Result<()> {
    for _ in 0..fastrand::u8(1..20) {
        kernel::with(|kernel| {
            for volume in &mut kernel.volumes {
                volume.drop_caches();
            }
        });
        wait_up_to(3).await;
    }
    Ok(())
}

/// Lets the object store hang, fail or respond slowly.
pub async fn store_outage(cluster: &Cluster) -> Result<()> {
    ensure!(cluster.plan.is_tiered, "there is no store");

    // Faults do not affect cached reads.
    kernel::with(|kernel| kernel.volumes[cluster.store].drop_caches());

    let faults = any([
        Faults {
            hangs: true,
            ..Faults::default()
        },
        Faults {
            error_percent: any([10, 100])?,
            ..Faults::default()
        },
        Faults {
            delay_max: Duration::from_secs(3),
            ..Faults::default()
        },
    ])?;
    disturb_volume(cluster, cluster.store, faults).await
}
