//! One run: starts the cluster and its load, runs rounds of concurrent actions, and checks the
//! result.
//!
//! The load is the set of clients. An action is a fault, or an operation such as a reassignment.
//! The seed determines all random choices, including the plan: the size and the settings of the
//! cluster.
//!
//! A round is of one of four kinds:
//!
//! - Faults: any combination of faults and operations, none of which destroys acknowledged data.
//! - Failovers: a quick series of faults that are aimed at leaders and coordinators.
//! - Loss: one action destroys data of a node, and the cluster must repair it from the other
//!   replicas. Faults and operations may run meanwhile.
//! - Procedure: one longer task of an operator, such as a rolling restart, with its own checks.
//!
//! Half of the seeds end with a fault that stays, while the other nodes must make progress.
//!
//! A finding is a violation of any check. The first finding ends the run.

use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::future::join_all;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{sleep, timeout};
use tracing::info;

use crate::actions::{
    ABSENCES, Action, DIRECTED_LOSSES, ENDINGS, FAILOVERS, FAULTS, LOSSES, OPENINGS, OPERATIONS,
    PROCEDURES, background_rules, choose, run_one, undo_late_changes,
};
use crate::checks::limits::MayTake;
use crate::checks::{durability, leaks, must, recovery, replicas};
use crate::cluster::{CLIENT_ADDRESS, Cluster, any, feature_level, one_in, wait_up_to};
use crate::guarantees::tolerances::{LOSS_NEEDS_ELR, NO_BLACKOUT_WITH_TIERED_STORAGE};
use crate::kernel::{self, Process};
use crate::load::{self, Load};
use crate::plan::{Plan, Seed};
use crate::report::{self, now};
use crate::{guarantees, observer};

/// No round starts after this number of scheduling decisions, so that each seed can be repeated
/// quickly.
const STEPS_MAX: u64 = 300_000;
/// The part of `STEPS_MAX` that is kept for the ending of a seed that has one.
const ENDING_STEPS: u64 = 70_000;
/// Limit for a whole run, which only a client or a tool that hangs can reach.
const DURATION_MAX: Duration = Duration::from_secs(3 * 3600);

const SCENARIO_STACK_BYTES: usize = 16 << 20;

/// Runs a seed, at most until the simulated time `until`.
///
/// Returns the first finding as an error. Findings in other tasks end the process.
pub fn run(seed: u64, until: Option<Duration>) -> Result<()> {
    let plan = Plan::new(Seed(seed));
    let process = Process::new("scenario", CLIENT_ADDRESS, Vec::new());
    kernel::boot(seed, plan.hardware, process);

    let alarm: (Duration, fn() -> !) = match until {
        Some(time) => (time, || report::finish(None)),
        None => (DURATION_MAX, || {
            report::fail("the time limit has ended the run")
        }),
    };
    kernel::with(|kernel| kernel.alarm = Some(alarm));

    // The order of a `HashMap` depends on random keys that each thread obtains once. This thread
    // has obtained its keys before `boot`, from the real kernel. The scenario therefore runs on a
    // new thread, whose keys come from the seed.
    let scenario = std::thread::Builder::new()
        .stack_size(SCENARIO_STACK_BYTES)
        .spawn(move || {
            fastrand::seed(seed);
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let runtime = Box::leak(Box::new(runtime));
            let tasks = Box::leak(Box::new(LocalSet::new()));
            tasks.block_on(runtime, simulate(plan))
        })?;
    scenario
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

async fn simulate(plan: Plan) -> Result<()> {
    info!("{plan:?}");
    let settings = plan
        .settings()
        .into_iter()
        .map(|(key, value)| format!("{key}={value}"));
    info!("{}", ottla_client::join(settings, " "));

    let cluster = Cluster::start(plan)?;
    spawn_local(observer::start(cluster, guarantees::checks()));
    report::count("nodes", cluster.nodes().len());
    spawn_local(leaks::watch_for_busy_loops(cluster));
    spawn_local(durability::watch(cluster));

    // Some clusters have faults during their first start.
    if one_in(5) {
        run_all(cluster, choose(cluster, FAULTS, 1..=2)).await;
    }
    recovery::create_probe_topic(cluster).await;

    let load = Load::start(cluster).await?;
    if cluster.plan.has_absence() {
        any(ABSENCES)?.run(cluster).await;
    } else if cluster.plan.min_isr > 1 && cluster.plan.seed.enables("opening") {
        any(OPENINGS)?.run(cluster).await;
    }

    let end = now() + cluster.plan.duration;
    let has_ending = cluster.plan.seed.choose("ending", &[true, false]);
    let steps_max = STEPS_MAX - if has_ending { ENDING_STEPS } else { 0 };
    while now() < end && kernel::with(|kernel| kernel.steps) < steps_max {
        round(cluster).await?;
        load::ensure_stream(cluster).await;
        wait_up_to(5).await;
    }
    // Later rounds could replace the repaired replica before the final checks compare it.
    if cluster.plan.has_directed_loss() {
        run_loss(cluster, any(DIRECTED_LOSSES)?.run(cluster), Vec::new()).await?;
    }
    if has_ending {
        await_retransmissions().await;
        await_planned_state(cluster).await;
        any(ENDINGS)?.run(cluster).await;
    }

    info!("the faults have ended");
    recovery::await_recovery(cluster).await;
    load.finish(cluster).await?;
    replicas::check_all().await?;
    must("end all transactions and throttles", async || {
        leaks::check_transactions_and_throttles(cluster)
            .await
            .context(MayTake::CLEANUP)
    })
    .await;

    // A blackout cuts the power of all nodes. It may lose acknowledged records, so it follows the
    // checks of the clients.
    let may_lose_tiered_records = cluster.plan.is_tiered && !cluster.plan.is_durable;
    if one_in(3) && !NO_BLACKOUT_WITH_TIERED_STORAGE.excuses(may_lose_tiered_records) {
        recovery::check_blackout(cluster).await?;
    }

    // This waits for the delays of file deletions, during which little else is tested.
    if one_in(3) {
        leaks::check_topic_deletion(cluster).await?;
    }

    Ok(())
}

/// The kinds of rounds, named after the lists of [`actions`](crate::actions).
#[derive(Clone, Copy)]
enum Round {
    Faults,
    Failovers,
    Loss,
    Procedure,
}

/// Runs one round of a random kind. Each seed prefers one kind.
async fn round(cluster: &'static Cluster) -> Result<()> {
    use Round::{Failovers, Faults, Loss, Procedure};

    let mut actions = choose(cluster, FAULTS, 0..=4);
    actions.extend(choose(cluster, OPERATIONS, 0..=6));

    let preferred = cluster.plan.seed.choose(
        "round",
        &[Faults, Failovers, Failovers, Failovers, Loss, Procedure],
    );
    let kind = if fastrand::bool() {
        preferred
    } else {
        any([
            Faults, Faults, Failovers, Failovers, Failovers, Loss, Procedure,
        ])?
    };

    match kind {
        // Without a second replica, nothing could repair a loss, so the round has only faults.
        Loss if cluster.plan.replication_factor > 1 => {
            run_loss(cluster, run_one(cluster, LOSSES), actions).await?;
        }
        Faults | Loss => {
            let _rules = background_rules(cluster.plan.seed)?;
            run_all(cluster, actions).await;
        }
        Failovers => run_failovers(cluster).await?,
        Procedure => {
            await_retransmissions().await;
            await_planned_state(cluster).await;
            run_one(cluster, PROCEDURES).await;
        }
    }
    Ok(())
}

/// Waits until the packets that earlier faults have dropped are sent again. One of them may have an
/// abandoned request, such as the removal of a voter, that a procedure does not expect.
async fn await_retransmissions() {
    let settled_at = kernel::with(|kernel| kernel.network.settled_at);
    sleep(settled_at.saturating_sub(now())).await;
}

/// Waits until the cluster is healthy, and has the settings of its plan.
async fn await_planned_state(cluster: &'static Cluster) {
    undo_late_changes(cluster).await;
    recovery::await_recovery(cluster).await;
}

/// Runs one failover after the other, concurrently with a few other actions.
async fn run_failovers(cluster: &'static Cluster) -> Result<()> {
    let mut others = choose(cluster, FAULTS, 0..=1);
    others.extend(choose(cluster, OPERATIONS, 1..=6));

    let failovers = async {
        for action in choose(cluster, FAILOVERS, 4..=8) {
            action.run(cluster).await;
            wait_up_to(6).await;
        }
    };

    let _rules = background_rules(cluster.plan.seed)?;
    tokio::join!(failovers, run_all(cluster, others));
    Ok(())
}

/// Runs a `loss` in a healthy cluster, and waits for the repair. The other `actions` may run
/// meanwhile.
async fn run_loss(
    cluster: &'static Cluster,
    loss: impl Future,
    mut actions: Vec<&Action>,
) -> Result<()> {
    await_planned_state(cluster).await;

    // Other faults can shrink the ISR to the replica that then loses its data. Acknowledged records
    // survive this only if a second replica had to store them (`min_isr`), and if the controller
    // remembers that replica as eligible (ELR, KIP-966). Without both, the loss runs alone.
    let runs_alone = one_in(4)
        || LOSS_NEEDS_ELR.excuses(cluster.plan.min_isr < 2 || cluster.may_lose_elr.get())
        || LOSS_NEEDS_ELR.excuses(feature_level("eligible.leader.replicas.version").await? == 0);
    if runs_alone {
        actions.clear();
    }

    cluster.has_loss.set(true);
    observer::begin_loss();
    cluster.is_disturbed.set(!actions.is_empty());
    let loss = async {
        wait_for_start(10).await;
        loss.await;
    };
    tokio::join!(loss, run_all(cluster, actions));

    recovery::await_repair(cluster).await;
    cluster.has_loss.set(false);
    observer::end_loss();
    Ok(())
}

/// Runs actions concurrently, each after a random delay.
pub async fn run_all(cluster: &'static Cluster, actions: Vec<&Action>) {
    let spread_s = [1, 10, 20][fastrand::usize(..3)];
    join_all(actions.into_iter().map(async |action| {
        wait_for_start(spread_s).await;
        action.run(cluster).await;
    }))
    .await;
}

/// Delays the start of an action by up to `spread_s` seconds, and sometimes until a node executes a
/// rarely used log statement.
async fn wait_for_start(spread_s: u64) {
    wait_up_to(spread_s).await;

    // Nodes are idle at most random times, so some actions wait until one is in the middle of a
    // change.
    if fastrand::bool() {
        let _ = timeout(Duration::from_secs(5), report::RARE_EVENT.notified()).await;
    }
}
