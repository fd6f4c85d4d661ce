//! A streams group (KIP-1071) whose members speak the protocol directly, and often misbehave.
//!
//! Members revoke tasks slowly, miss responses, stall, send stale epochs, crash, and continue after
//! they have been replaced. They process no records. The observer checks each response, and the
//! load only requires that each task has one owner in the end.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, OffsetFetchRequest, TopicName};
use ottla_base::ids::{random_id, uuid_to_string};
use ottla_client::{NewTopic, text};
use ottla_wire::messages::streams_group_heartbeat::{
    StreamsGroupHeartbeatRequest, Subtopology, TaskIds, TopicInfo, Topology,
};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep};

use super::membership::{Connections, Verdict, lifetime, misbehaves};
use super::{create, run_sessions};
use crate::checks::limits::MayTake;
use crate::checks::must;
use crate::cluster::{Cluster, any, one_in};
use crate::guarantees::membership::{Assignment, JOIN, LEAVE, LEAVE_TEMPORARILY, Task, Tasks};

pub const GROUP: &str = "app";

// The subtopologies. The first one writes the input of the second one.
pub const STATEFUL: &str = "0";
const STATELESS: &str = "1";

const INPUT_TOPIC: &str = "app-input";
const CHANGELOG_TOPIC: &str = "app-changelog";
const REPARTITION_TOPIC: &str = "app-repartition";
const PARTITIONS: i32 = 5;

const REBALANCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The process and the instance id of each concurrent member. Most members share a process, so
/// that a task often leaves one of them while its standby moves to another.
const THREADS: [(&str, Option<&str>); 6] = [
    ("a", None),
    ("a", None),
    ("a", None),
    ("b", None),
    ("b", None),
    ("c", Some("static")),
];

/// Returns all tasks of the topology.
pub fn all_tasks() -> Tasks {
    let tasks = |id: &'static str| (0..PARTITIONS).map(move |index| (id.to_owned(), index));
    tasks(STATEFUL).chain(tasks(STATELESS)).collect()
}

/// Returns the task that has a partition as its input.
pub fn task_reading(topic: &str, partition: i32) -> Option<Task> {
    let subtopology = match topic {
        INPUT_TOPIC => STATEFUL,
        REPARTITION_TOPIC => STATELESS,
        _ => return None,
    };
    Some((subtopology.to_owned(), partition))
}

/// The state that the members share.
struct Application {
    cluster: &'static Cluster,
    /// The tasks that each of the [`THREADS`] runs.
    running: RefCell<BTreeMap<usize, Tasks>>,
    is_done: Cell<bool>,
}

/// Runs the group until the load has ended and each task has exactly one owner.
pub async fn run(cluster: &'static Cluster) -> Result<()> {
    // The coordinator creates the other topics.
    let input = NewTopic {
        name: INPUT_TOPIC.to_owned(),
        partitions: Some(PARTITIONS),
        ..NewTopic::default()
    };
    create(&input).await;

    let application = &Application {
        cluster,
        running: RefCell::default(),
        is_done: Cell::new(false),
    };
    let threads = (0..THREADS.len()).map(|thread| {
        run_sessions(
            GROUP,
            || !application.is_done.get(),
            async move || application.run_member(thread).await,
        )
    });

    let check = async {
        while cluster.has_load.get() {
            sleep(Duration::from_secs(1)).await;
        }
        must("assign each task once", async || {
            application.check().context(MayTake::GROUP)
        })
        .await;
        application.is_done.set(true);
    };
    tokio::join!(join_all(threads), check);
    Ok(())
}

impl Application {
    fn check(&self) -> Result<()> {
        let running = self.running.borrow();
        let mut tasks: Vec<_> = running.values().flatten().collect();
        tasks.sort();
        ensure!(
            tasks.into_iter().eq(&all_tasks()),
            "the members run {running:?}"
        );
        Ok(())
    }

    /// Runs a new member for a random time.
    async fn run_member(&self, thread: usize) -> Result<()> {
        let cluster = self.cluster;
        let end = Instant::now() + lifetime()?;
        let mut member = Member::new(cluster, thread).await?;

        while !self.is_done.get() && (Instant::now() < end || !cluster.has_load.get()) {
            member.step().await?;
            let active = member.owned.active.clone();
            self.running.borrow_mut().insert(thread, active);
        }
        self.running.borrow_mut().remove(&thread);

        let crashes = misbehaves(cluster, 3);
        if !crashes {
            member.leave().await;
        }

        // An immediate successor takes over the same tasks, and no other member has to revoke any.
        let vacancy = member.session_timeout.mul_f64(any([0.0, 0.6, 0.6, 1.5])?);
        if misbehaves(cluster, 2) {
            spawn_local(member.continue_after_replacement());
        }
        sleep(vacancy).await;
        Ok(())
    }
}

struct Member {
    cluster: &'static Cluster,
    connections: Connections,
    session_timeout: Duration,
    id: String,
    process_id: &'static str,
    instance_id: Option<&'static str>,

    epoch: i32,
    /// The epochs that the member has had before, the latest one last.
    earlier_epochs: Vec<i32>,
    assigned: Assignment,
    /// The assigned tasks, and those that the member has not stopped yet.
    owned: Assignment,
    /// The time at which the member stops the tasks that it has to revoke.
    revoke_at: Option<Instant>,
    /// The owned tasks that the coordinator is known to have received.
    reported: Option<Assignment>,
}

impl Member {
    async fn new(cluster: &'static Cluster, thread: usize) -> Result<Self> {
        let (process_id, instance_id) = THREADS[thread];
        let plan = &cluster.plan;
        Ok(Self {
            cluster,
            connections: Connections::open(GROUP).await?,
            session_timeout: plan.duration_setting("group.streams.session.timeout.ms", 45_000),
            id: uuid_to_string(random_id()),
            process_id,
            instance_id,
            epoch: JOIN,
            earlier_epochs: Vec::new(),
            assigned: Assignment::default(),
            owned: Assignment::default(),
            revoke_at: None,
            reported: None,
        })
    }

    /// Sends one heartbeat and some other requests, and waits until the next heartbeat is due.
    async fn step(&mut self) -> Result<()> {
        if self.revoke_at.take_if(|at| *at <= Instant::now()).is_some() {
            self.owned = self.assigned.clone();
        }
        self.heartbeat().await?;

        if self.epoch != JOIN {
            if misbehaves(self.cluster, 15) {
                self.send_stale_heartbeat().await?;
            }
            if misbehaves(self.cluster, 4) {
                self.use_offsets().await?;
            }
        }

        // A stall ends shortly before the session timeout, or after it.
        let share_of_timeout = if misbehaves(self.cluster, 30) {
            any([0.6, 0.9, 1.5])?
        } else {
            0.1 + 0.2 * fastrand::f64()
        };
        sleep(self.session_timeout.mul_f64(share_of_timeout)).await;
        Ok(())
    }

    async fn heartbeat(&mut self) -> Result<()> {
        // As in Kafka Streams, a heartbeat omits the tasks if they are unchanged.
        let is_known = self.reported.take().is_some_and(|it| it == self.owned);
        let owned = (!is_known || one_in(4)).then_some(&self.owned);
        let request = self.request(self.epoch, owned);

        let Ok(response) = self.connections.call(&request).await else {
            return Ok(());
        };
        let is_lost = misbehaves(self.cluster, 10);
        if is_lost {
            return Ok(());
        }

        match self.connections.verdict(response.error_code) {
            Verdict::Accepted => {
                self.reported = Some(self.owned.clone());
                self.set_epoch(response.member_epoch);
                let tasks = Assignment::from_lists(response.active_tasks, response.standby_tasks);
                if let Some(tasks) = tasks {
                    self.assign(tasks)?;
                }
            }
            Verdict::Fenced => {
                self.set_epoch(JOIN);
                self.assigned = Assignment::default();
                self.owned = Assignment::default();
                self.revoke_at = None;
            }
            Verdict::Retry => {}
        }
        Ok(())
    }

    fn set_epoch(&mut self, epoch: i32) {
        if ![JOIN, epoch].contains(&self.epoch) {
            self.earlier_epochs.push(self.epoch);
        }
        self.epoch = epoch;
    }

    /// Starts the new tasks at once, and schedules the end of the revoked ones.
    fn assign(&mut self, tasks: Assignment) -> Result<()> {
        self.owned.standby = &self.owned.standby - &tasks.active;
        self.owned = self.owned.union(&tasks);
        self.assigned = tasks;

        if self.owned != self.assigned && self.revoke_at.is_none() {
            let share_of_timeout = if misbehaves(self.cluster, 2) {
                any([0.3, 0.3, 0.6, 8.0])?
            } else {
                0.0
            };
            self.revoke_at = Some(Instant::now() + REBALANCE_TIMEOUT.mul_f64(share_of_timeout));
        }
        Ok(())
    }

    /// Returns one of the last epochs of the member, or one that it has not received.
    fn wrong_epoch(&self) -> Result<i32> {
        let earlier = self.earlier_epochs.iter().rev().take(3).copied();
        any(earlier.chain([self.epoch + 1]))
    }

    /// Sends a heartbeat like one that was delayed, and ignores the response.
    async fn send_stale_heartbeat(&mut self) -> Result<()> {
        let everything = Assignment {
            active: all_tasks(),
            standby: Tasks::new(),
        };
        let owned = any([None, Some(&self.owned), Some(&everything)])?;
        let request = self.request(self.wrong_epoch()?, owned);

        self.reported = None;
        let _ = self.connections.call(&request).await;
        Ok(())
    }

    /// Commits or fetches offsets, often with a wrong epoch or for the task of another member.
    async fn use_offsets(&mut self) -> Result<()> {
        let epoch = any([self.epoch, self.wrong_epoch()?])?;
        if one_in(4) {
            let group = OffsetFetchRequestGroup::default()
                .with_group_id(GroupId(text(GROUP)))
                .with_member_id(Some(text(&*self.id)))
                .with_member_epoch(epoch)
                .with_topics(None);
            let request = OffsetFetchRequest::default().with_groups(vec![group]);
            let _ = self.connections.call(&request).await;
            return Ok(());
        }

        let candidates = self.owned.active.iter().cloned().chain([any(all_tasks())?]);
        let (subtopology, index) = any(candidates)?;
        let topic = if subtopology == STATEFUL {
            INPUT_TOPIC
        } else {
            REPARTITION_TOPIC
        };

        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(index)
            .with_committed_offset(fastrand::i64(0..));
        let topic = OffsetCommitRequestTopic::default()
            .with_name(TopicName(text(topic)))
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_member_id(text(&*self.id))
            .with_generation_id_or_member_epoch(epoch)
            .with_topics(vec![topic]);
        let _ = self.connections.call(&request).await;
        Ok(())
    }

    /// Leaves the group. A static member usually keeps its tasks for its successor.
    async fn leave(&mut self) {
        let is_temporary = self.instance_id.is_some() && !one_in(4);
        let epoch = if is_temporary {
            LEAVE_TEMPORARILY
        } else {
            LEAVE
        };
        let _ = self.connections.call(&self.request(epoch, None)).await;
    }

    /// Sends a few more requests with the last epoch, while the successor of the member runs.
    async fn continue_after_replacement(mut self) -> Result<()> {
        sleep(self.session_timeout.mul_f64(any([0.0, 0.3, 1.2])?)).await;

        while self.epoch != JOIN && self.cluster.has_load.get() && !one_in(3) {
            let request = self.request(self.epoch, Some(&self.owned));
            let _ = self.connections.call(&request).await;
            self.use_offsets().await?;
            sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }

    fn request(&self, epoch: i32, owned: Option<&Assignment>) -> StreamsGroupHeartbeatRequest {
        let mut request = StreamsGroupHeartbeatRequest {
            group_id: GROUP.to_owned(),
            member_id: self.id.clone(),
            member_epoch: epoch,
            instance_id: self.instance_id.map(str::to_owned),
            active_tasks: owned.map(|owned| task_ids(&owned.active)),
            standby_tasks: owned.map(|owned| task_ids(&owned.standby)),
            warmup_tasks: owned.map(|_| Vec::new()),
            ..StreamsGroupHeartbeatRequest::default()
        };

        if epoch == JOIN {
            request.rebalance_timeout_ms = REBALANCE_TIMEOUT.as_millis() as i32;
            request.process_id = Some(self.process_id.to_owned());
            request.topology = Some(topology());
        }
        request
    }
}

fn task_ids(tasks: &Tasks) -> Vec<TaskIds> {
    let ids = |subtopology: &str| {
        let own = tasks.iter().filter(|(id, _)| id == subtopology);
        TaskIds {
            subtopology_id: subtopology.to_owned(),
            partitions: own.map(|(_, partition)| *partition).collect(),
        }
    };
    vec![ids(STATEFUL), ids(STATELESS)]
}

fn topology() -> Topology {
    // The coordinator derives the number of partitions.
    let internal = |name: &str| TopicInfo {
        name: name.to_owned(),
        ..TopicInfo::default()
    };

    let stateful = Subtopology {
        subtopology_id: STATEFUL.to_owned(),
        source_topics: vec![INPUT_TOPIC.to_owned()],
        state_changelog_topics: vec![internal(CHANGELOG_TOPIC)],
        repartition_sink_topics: vec![REPARTITION_TOPIC.to_owned()],
        ..Subtopology::default()
    };
    let stateless = Subtopology {
        subtopology_id: STATELESS.to_owned(),
        repartition_source_topics: vec![internal(REPARTITION_TOPIC)],
        ..Subtopology::default()
    };
    Topology {
        epoch: 0,
        subtopologies: vec![stateful, stateless],
    }
}
