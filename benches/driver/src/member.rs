//! Task that runs one group member, with either the classic or the consumer protocol. It joins on
//! request, sends heartbeats, commits and leaves.
//!
//! After each change, the member reports its epoch and its number of partitions to the board. The
//! benchmark reads the board to find out when the group is stable.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::ValueEnum;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;

use crate::board::{Board, MemberState};
use crate::classic::{self, ClassicMember};
use crate::connection::Connection;
use crate::consumer::ConsumerMember;
use crate::errors;
use crate::histogram::Histogram;

const OFFSET_COMMIT_VERSION: i16 = 9;

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub enum Protocol {
    Classic,
    Consumer,
}

/// The group of a member and the topic that it reads.
#[derive(Clone)]
pub struct MemberConfig {
    pub group: GroupId,
    pub group_number: u32,
    /// Position of the member in its group.
    pub member_index: usize,
    pub topic: StrBytes,
    /// Number of partitions of the topic.
    pub partitions: i32,
}

/// An instruction from the benchmark to a member.
pub enum Command {
    Join,
    /// Leave the group. The channel is notified when the broker has responded.
    Leave(oneshot::Sender<()>),
    /// Commit offsets. The commit was scheduled for this time.
    Commit(Instant),
}

/// Handle with which a benchmark controls a member.
pub struct Member {
    pub commands: mpsc::UnboundedSender<Command>,
    /// Makes the member send a heartbeat immediately.
    pub heartbeat_now: Rc<Notify>,
}

/// Latency of each commit since its scheduled time.
#[derive(Default)]
pub struct Commits {
    pub latencies: RefCell<Histogram>,
    pub changed: Notify,
}

/// State of the task that a [`Member`] controls.
pub struct MemberTask {
    pub connection: Connection,
    pub config: MemberConfig,
    pub state: ProtocolState,
    pub commands: mpsc::UnboundedReceiver<Command>,
    pub heartbeat_now: Rc<Notify>,
    pub board: Rc<Board>,
    pub commits: Rc<Commits>,
}

/// The state of a member that depends on the group protocol.
pub enum ProtocolState {
    Classic(ClassicMember),
    Consumer(ConsumerMember),
}

impl ProtocolState {
    /// Returns the member id, and the generation or member epoch.
    fn id_and_epoch(&self) -> (&StrBytes, i32) {
        match self {
            Self::Classic(member) => (&member.member_id, member.generation),
            Self::Consumer(member) => (&member.member_id, member.epoch),
        }
    }

    fn first_partition(&self) -> Option<i32> {
        match self {
            Self::Classic(member) => member.assigned.first().copied(),
            Self::Consumer(member) => member
                .owned
                .iter()
                .find_map(|topic| topic.partitions.first().copied()),
        }
    }
}

impl MemberTask {
    /// Executes commands, and sends heartbeats while in the group. Returns when the [`Member`] is
    /// dropped.
    pub async fn run(mut self) -> Result<()> {
        let mut is_member = false;
        let mut next_heartbeat = Instant::now();

        loop {
            tokio::select! {
                command = self.commands.recv() => match command {
                    None => return Ok(()),
                    Some(Command::Join) => {
                        let member_state = self.join().await?;
                        self.board.report(self.config.member_index, Some(member_state));
                        is_member = true;
                        next_heartbeat = Instant::now() + self.heartbeat_interval();
                    }
                    Some(Command::Leave(done)) => {
                        self.leave().await?;
                        self.board.report(self.config.member_index, None);
                        is_member = false;
                        let _ = done.send(());
                    }
                    Some(Command::Commit(due)) => {
                        self.commit().await?;
                        self.commits.latencies.borrow_mut().record(due.elapsed());
                        self.commits.changed.notify_one();
                    }
                },
                () = self.heartbeat_now.notified(), if is_member => {
                    next_heartbeat = self.heartbeat().await?;
                }
                () = tokio::time::sleep_until(next_heartbeat), if is_member => {
                    next_heartbeat = self.heartbeat().await?;
                }
            }
        }
    }

    async fn join(&mut self) -> Result<MemberState> {
        match &mut self.state {
            ProtocolState::Classic(member) => member.join(&mut self.connection, &self.config).await,
            ProtocolState::Consumer(member) => {
                member.join(&mut self.connection, &self.config).await
            }
        }
    }

    /// Sends a heartbeat and returns when the next one is due.
    async fn heartbeat(&mut self) -> Result<Instant> {
        let member_state = match &mut self.state {
            ProtocolState::Classic(member) => {
                member.heartbeat(&mut self.connection, &self.config).await?
            }
            ProtocolState::Consumer(member) => {
                member.heartbeat(&mut self.connection, &self.config).await?
            }
        };
        self.board
            .report(self.config.member_index, Some(member_state));
        Ok(Instant::now() + self.heartbeat_interval())
    }

    async fn leave(&mut self) -> Result<()> {
        match &mut self.state {
            ProtocolState::Classic(member) => {
                member.leave(&mut self.connection, &self.config).await
            }
            ProtocolState::Consumer(member) => {
                member.leave(&mut self.connection, &self.config).await
            }
        }
    }

    /// Commits an offset for the member's first partition, or for partition 0 if it has none.
    async fn commit(&mut self) -> Result<()> {
        let (member_id, epoch) = self.state.id_and_epoch();
        let partition_index = self.state.first_partition().unwrap_or(0);
        // Any offset will do. The number of commits so far gives one that increases.
        let offset = self.commits.latencies.borrow().count() as i64;

        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(partition_index)
            .with_committed_offset(offset)
            .with_committed_metadata(Some(StrBytes::new()));
        let topic = OffsetCommitRequestTopic::default()
            .with_name(TopicName(self.config.topic.clone()))
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(self.config.group.clone())
            .with_member_id(member_id.clone())
            .with_generation_id_or_member_epoch(epoch)
            .with_topics(vec![topic]);

        let response = self
            .connection
            .call(OFFSET_COMMIT_VERSION, &request)
            .await?;
        let partition = response
            .topics
            .iter()
            .find_map(|topic| topic.partitions.first());
        match partition.map(|partition| partition.error_code) {
            Some(errors::NONE) => Ok(()),
            error => bail!("OffsetCommit: error {error:?}"),
        }
    }

    fn heartbeat_interval(&self) -> Duration {
        match &self.state {
            ProtocolState::Classic(_) => classic::HEARTBEAT_INTERVAL,
            ProtocolState::Consumer(member) => member.heartbeat_interval,
        }
    }
}
