//! Phases of the group benchmark: members join, idle, commit, leave and rejoin.
//!
//! Each member is a task that executes commands. It reports its generation or member epoch to the
//! board of its group. A group is stable when all members have the newest epoch and together own
//! every partition. A meter measures the time and the broker's CPU time of a phase.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use kafka_protocol::messages::{FindCoordinatorRequest, GroupId};
use kafka_protocol::protocol::StrBytes;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;

use crate::board::Board;
use crate::classic::ClassicMember;
use crate::connection::Connection;
use crate::consumer::ConsumerMember;
use crate::errors;
use crate::histogram::Histogram;
use crate::member::{Command, Commits, Member, MemberConfig, MemberTask, Protocol, ProtocolState};
use crate::process::Work;
use crate::target::Target;

const FIND_COORDINATOR_VERSION: i16 = 4;
/// Maximum duration of all phases together.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The time between two rounds of triggered heartbeats in a rebalance grows with the number of
/// members, and is at least this long.
const REBALANCE_INTERVAL_MIN: Duration = Duration::from_millis(20);
const REBALANCE_INTERVAL_PER_MEMBER: Duration = Duration::from_micros(250);

#[derive(Args)]
pub struct GroupOptions {
    /// Broker and topic; the topic must exist.
    #[command(flatten)]
    target: Target,
    #[arg(long, default_value = "classic")]
    protocol: Protocol,
    /// Number of partitions of the topic.
    #[arg(long)]
    partitions: i32,
    /// Prefix of the group names.
    #[arg(long, default_value = "group")]
    prefix: String,
    #[arg(long, default_value_t = 1)]
    groups: u32,
    #[arg(long, default_value_t = 3)]
    members: usize,
    /// Duration of the idle phase, in which members only send heartbeats.
    #[arg(long, default_value_t = 0.0)]
    rest_seconds: f64,
    #[arg(long, default_value_t = 0.0)]
    commit_seconds: f64,
    /// Commits per second over all members.
    #[arg(long, default_value_t = 20_000.0)]
    commit_rate: f64,
    /// Number of times that a member of the first group leaves and rejoins.
    #[arg(long, default_value_t = 0)]
    leaves: usize,
    /// Pause before a member leaves or rejoins. It should be longer than a second, because
    /// assignments of consumer groups are computed at most once per second.
    #[arg(long, default_value_t = 0)]
    pause_ms: u64,
}

impl GroupOptions {
    fn total_members(&self) -> u64 {
        u64::from(self.groups) * self.members as u64
    }
}

struct Group {
    board: Rc<Board>,
    members: Vec<Member>,
}

/// Runs the phases in order. Fails as soon as the task of any member fails.
pub async fn run(options: GroupOptions) -> Result<()> {
    let (failure_sender, mut failures) = mpsc::unbounded_channel();
    let commits = Rc::new(Commits::default());

    // Connect all members first, so that the cost of connections is not attributed to a group.
    await_coordinator(&options.target.broker.bootstrap).await?;
    let mut groups = Vec::new();
    for number in 0..options.groups {
        let group = connect_group(&options, number, &commits, &failure_sender).await?;
        groups.push(group);
    }

    let scenario = async {
        form(&options, &groups).await?;
        idle(&options).await?;
        commit(&options, &groups, &commits).await?;
        leave_and_return(&options, &groups).await
    };
    tokio::select! {
        done = tokio::time::timeout(TIMEOUT, scenario) => done.context("the broker is too slow")?,
        Some(error) = failures.recv() => Err(error),
    }
}

/// Connects the members of a group and starts their tasks. They do not join yet.
async fn connect_group(
    options: &GroupOptions,
    number: u32,
    commits: &Rc<Commits>,
    failures: &mpsc::UnboundedSender<anyhow::Error>,
) -> Result<Group> {
    let group_id = format!("{}-{number}", options.prefix);
    let partitions = usize::try_from(options.partitions)?;
    let board = Rc::new(Board::new(options.members, partitions));

    let mut members = Vec::with_capacity(options.members);
    for member_index in 0..options.members {
        let config = MemberConfig {
            group: GroupId(StrBytes::from_string(group_id.clone())),
            group_number: number,
            member_index,
            topic: StrBytes::from_string(options.target.topic.clone()),
            partitions: options.partitions,
        };
        let state = match options.protocol {
            Protocol::Classic => ProtocolState::Classic(ClassicMember::new(&config)?),
            Protocol::Consumer => ProtocolState::Consumer(ConsumerMember::new(&config)),
        };

        let connection = Connection::open(&options.target.broker.bootstrap, "bench").await?;
        let (commands, receiver) = mpsc::unbounded_channel();
        let heartbeat_now = Rc::new(Notify::new());
        let task = MemberTask {
            connection,
            config,
            state,
            commands: receiver,
            heartbeat_now: heartbeat_now.clone(),
            board: board.clone(),
            commits: commits.clone(),
        };

        let failures = failures.clone();
        tokio::task::spawn_local(async move {
            if let Err(error) = task.run().await {
                let _ = failures.send(error);
            }
        });
        members.push(Member {
            commands,
            heartbeat_now,
        });
    }

    Ok(Group { board, members })
}

/// Waits until the group coordinator is available. The first FindCoordinator request makes the
/// broker create `__consumer_offsets`.
pub async fn await_coordinator(bootstrap: &str) -> Result<()> {
    let mut connection = Connection::open(bootstrap, "bench").await?;
    let request = FindCoordinatorRequest::default()
        .with_coordinator_keys(vec![StrBytes::from_static_str("bench")]);

    let deadline = Instant::now() + Duration::from_secs(30);
    while Instant::now() < deadline {
        let response = connection.call(FIND_COORDINATOR_VERSION, &request).await?;
        let is_available = response
            .coordinators
            .iter()
            .all(|coordinator| coordinator.error_code == errors::NONE);
        if is_available {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    bail!("no coordinator")
}

/// Lets all members join at once, and measures until every group is stable.
async fn form(options: &GroupOptions, groups: &[Group]) -> Result<()> {
    let meter = options.target.broker.meter()?;
    for member in groups.iter().flat_map(|group| &group.members) {
        member.commands.send(Command::Join)?;
    }
    for group in groups {
        // Every epoch is later than -1, so the first stable state counts.
        group.board.wait_until_stable(options.members, -1).await;
    }
    meter.end("form", Work::of(options.total_members()))
}

/// Measures the broker while the members only send heartbeats.
async fn idle(options: &GroupOptions) -> Result<()> {
    if options.rest_seconds == 0.0 {
        return Ok(());
    }

    let meter = options.target.broker.meter()?;
    tokio::time::sleep(Duration::from_secs_f64(options.rest_seconds)).await;
    meter.end("rest", Work::of(options.total_members()))
}

/// Lets the members commit in turn at a fixed rate. Latencies are measured from the scheduled time
/// of each commit, so that they include delays caused by a slow broker.
async fn commit(options: &GroupOptions, groups: &[Group], commits: &Commits) -> Result<()> {
    let total = (options.commit_rate * options.commit_seconds) as usize;
    if total == 0 {
        return Ok(());
    }

    let meter = options.target.broker.meter()?;
    let started_at = Instant::now();
    let mut in_turn = groups.iter().flat_map(|group| &group.members).cycle();
    let mut sent = 0;
    while sent < total {
        let due_count = (started_at.elapsed().as_secs_f64() * options.commit_rate) as usize;
        let due_count = due_count.min(total);
        for number in sent..due_count {
            let due = started_at + Duration::from_secs_f64(number as f64 / options.commit_rate);
            let member = in_turn.next().context("no members")?;
            member.commands.send(Command::Commit(due))?;
        }
        sent = due_count;

        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    while commits.latencies.borrow().count() < total as u64 {
        commits.changed.notified().await;
    }
    meter.end("commit", Work::timed(commits.latencies.take()))
}

/// Measures the time from each leave or return until all other members are stable again. The
/// members send a heartbeat at once to learn of the rebalance, because the heartbeat interval of
/// clients is not a cost of the broker.
async fn leave_and_return(options: &GroupOptions, groups: &[Group]) -> Result<()> {
    if options.leaves == 0 {
        return Ok(());
    }
    let Some(group) = groups.first() else {
        return Ok(());
    };

    let mut meter = options.target.broker.meter()?;
    let mut latencies = Histogram::default();
    let pause = Duration::from_millis(options.pause_ms);
    for round in 0..options.leaves {
        let leaver = round % options.members;
        let member = group.members.get(leaver).context("no members")?;

        meter.pause(pause).await?;
        let epoch_before_leave = group.board.newest_epoch();
        let started_at = Instant::now();
        let (done, left) = oneshot::channel();
        member.commands.send(Command::Leave(done))?;
        left.await?;
        drive_rebalance(group, options.members - 1, epoch_before_leave, Some(leaver)).await;
        latencies.record(started_at.elapsed());

        meter.pause(pause).await?;
        let epoch_before_return = group.board.newest_epoch();
        member.commands.send(Command::Join)?;
        drive_rebalance(group, options.members, epoch_before_return, None).await;
    }

    let work = Work {
        // Each round has two rebalances, but only the one after the leave has a latency.
        operations: 2 * options.leaves as u64,
        latencies,
        ..Work::default()
    };
    meter.end("rebalance", work)
}

/// Triggers heartbeats until `member_count` members are stable in an epoch after `old_epoch`.
/// `absent` is the member that has left.
async fn drive_rebalance(
    group: &Group,
    member_count: usize,
    old_epoch: i32,
    absent: Option<usize>,
) {
    let interval = REBALANCE_INTERVAL_PER_MEMBER * u32::try_from(member_count).unwrap_or(0);
    let interval = interval.max(REBALANCE_INTERVAL_MIN);

    loop {
        trigger_heartbeats(group, member_count, old_epoch, absent);

        let stable = group.board.wait_until_stable(member_count, old_epoch);
        if tokio::time::timeout(interval, stable).await.is_ok() {
            return;
        }
    }
}

/// Makes the members that may be behind in a rebalance send a heartbeat.
///
/// Usually, these are the members with an old epoch. In two cases, the epochs do
/// not show which members are behind, so all are triggered: no member has learned of the
/// rebalance yet, or all have the new epoch while partitions are still unassigned.
fn trigger_heartbeats(group: &Group, member_count: usize, old_epoch: i32, absent: Option<usize>) {
    let board = &group.board;
    let none_has_new_epoch = board.newest_epoch() <= old_epoch;
    let trigger_all = none_has_new_epoch || board.members_at_newest() == member_count;

    for (member_index, member) in group.members.iter().enumerate() {
        let is_present = Some(member_index) != absent;
        if is_present && (trigger_all || !board.is_current(member_index)) {
            member.heartbeat_now.notify_one();
        }
    }
}
