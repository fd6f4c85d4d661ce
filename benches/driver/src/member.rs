//! Task that runs one group member, with either the classic or the consumer protocol. It joins on
//! request, sends heartbeats, commits and leaves.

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

const OFFSET_COMMIT: i16 = 9;

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub enum Protocol {
    Classic,
    Consumer,
}

/// The group of a member and the topic that it reads.
#[derive(Clone)]
pub struct Place {
    pub group: GroupId,
    pub group_number: u32,
    pub seat: usize,
    pub topic: StrBytes,
    /// Number of partitions of the topic.
    pub partitions: i32,
}

pub enum Order {
    Join,
    /// Leave the group. The channel is notified when the broker has responded.
    Leave(oneshot::Sender<()>),
    /// Commit offsets. The commit was scheduled for this time.
    Commit(Instant),
}

/// Handle with which a benchmark controls a member.
pub struct Member {
    pub orders: mpsc::UnboundedSender<Order>,
    /// Makes the member send a heartbeat immediately.
    pub nudge: Rc<Notify>,
}

/// Latency of each commit since its scheduled time.
#[derive(Default)]
pub struct Commits {
    pub latencies: RefCell<Histogram>,
    pub changed: Notify,
}

pub struct MemberTask {
    pub connection: Connection,
    pub place: Place,
    pub role: Role,
    pub orders: mpsc::UnboundedReceiver<Order>,
    pub nudge: Rc<Notify>,
    pub board: Rc<Board>,
    pub commits: Rc<Commits>,
}

pub enum Role {
    Classic(ClassicMember),
    Consumer(ConsumerMember),
}

impl MemberTask {
    pub async fn run(mut self) -> Result<()> {
        let mut is_member = false;
        let mut next_beat = Instant::now();
        loop {
            tokio::select! {
                order = self.orders.recv() => match order {
                    None => return Ok(()),
                    Some(Order::Join) => {
                        let member_state = self.join().await?;
                        self.board.report(self.place.seat, Some(member_state));
                        is_member = true;
                        next_beat = Instant::now() + self.heartbeat_interval();
                    }
                    Some(Order::Leave(done)) => {
                        self.leave().await?;
                        self.board.report(self.place.seat, None);
                        is_member = false;
                        let _ = done.send(());
                    }
                    Some(Order::Commit(due)) => {
                        self.commit().await?;
                        self.commits.latencies.borrow_mut().record(due.elapsed());
                        self.commits.changed.notify_one();
                    }
                },
                () = self.nudge.notified(), if is_member => next_beat = self.beat().await?,
                () = tokio::time::sleep_until(next_beat), if is_member => next_beat = self.beat().await?,
            }
        }
    }

    async fn join(&mut self) -> Result<MemberState> {
        match &mut self.role {
            Role::Classic(member) => member.join(&mut self.connection, &self.place).await,
            Role::Consumer(member) => member.join(&mut self.connection, &self.place).await,
        }
    }

    /// Sends a heartbeat and returns when the next one is due.
    async fn beat(&mut self) -> Result<Instant> {
        let member_state = match &mut self.role {
            Role::Classic(member) => member.beat(&mut self.connection, &self.place).await?,
            Role::Consumer(member) => member.beat(&mut self.connection, &self.place).await?,
        };
        self.board.report(self.place.seat, Some(member_state));
        Ok(Instant::now() + self.heartbeat_interval())
    }

    async fn leave(&mut self) -> Result<()> {
        match &mut self.role {
            Role::Classic(member) => member.leave(&mut self.connection, &self.place).await,
            Role::Consumer(member) => member.leave(&mut self.connection, &self.place).await,
        }
    }

    async fn commit(&mut self) -> Result<()> {
        let (member_id, epoch, partition) = match &self.role {
            Role::Classic(member) => (
                &member.member_id,
                member.generation,
                member.assigned.first().copied(),
            ),
            Role::Consumer(member) => {
                let owned = member.owned.iter().flat_map(|topic| &topic.partitions);
                (&member.member_id, member.epoch, owned.copied().next())
            }
        };
        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(partition.unwrap_or(0))
            .with_committed_offset(self.commits.latencies.borrow().count() as i64)
            .with_committed_metadata(Some(StrBytes::new()));
        let topic = OffsetCommitRequestTopic::default()
            .with_name(TopicName(self.place.topic.clone()))
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(self.place.group.clone())
            .with_member_id(member_id.clone())
            .with_generation_id_or_member_epoch(epoch)
            .with_topics(vec![topic]);
        let response = self.connection.call(OFFSET_COMMIT, &request).await?;
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        match partitions.map(|partition| partition.error_code).next() {
            Some(errors::NONE) => Ok(()),
            error => bail!("OffsetCommit: error {error:?}"),
        }
    }

    fn heartbeat_interval(&self) -> Duration {
        match &self.role {
            Role::Classic(_) => classic::HEARTBEAT_INTERVAL,
            Role::Consumer(member) => member.heartbeat_interval,
        }
    }
}
