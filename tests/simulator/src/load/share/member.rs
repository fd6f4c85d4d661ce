//! A member of the share group, which often misbehaves.
//!
//! It accepts, releases, rejects and renews records, keeps some beyond their locks, and
//! acknowledges the records of other members. It also misses responses, sends wrong epochs, stalls,
//! and crashes. It has one request in flight at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use kafka_protocol::messages::share_fetch_response::PartitionData;
use kafka_protocol::messages::{GroupId, ShareGroupHeartbeatRequest, TopicName};
use ottla_base::ids::{random_id, uuid_to_string};
use ottla_base::{ErrorCode, Uuid};
use ottla_client::text;
use ottla_wire::messages::share_acknowledge::ShareAcknowledgeRequest;
use ottla_wire::messages::share_fetch::{
    AcknowledgementBatch, FetchPartition, FetchTopic, ShareFetchRequest,
};
use tokio::time::{Instant, sleep};

use super::{
    ACCEPT, CLOSE_SESSION, GAP, GROUP, OPEN_SESSION, Queue, RECORD_LIMIT_MODE, REJECT, RELEASE,
    RENEW, Settings, TOPIC,
};
use crate::cluster::{any, one_in};
use crate::guarantees::membership::{JOIN, LEAVE};
use crate::load::membership::{Connections, Verdict, lifetime, misbehaves};

/// Number of deliveries from which a member chooses a record that it may not hold.
const RECENT_MAX: usize = 20;
/// Time by which a slow member exceeds its lock.
const OVERTIME: Duration = Duration::from_secs(7);

/// Runs a new member for a random time.
pub async fn run(queue: &Queue) -> Result<()> {
    let cluster = queue.cluster;
    let end = Instant::now() + lifetime()?;
    let mut member = Member::new(queue).await?;

    while !queue.is_done.get() && (Instant::now() < end || !cluster.has_load.get()) {
        member.step().await?;
    }

    let crashes = misbehaves(cluster, 3);
    if !crashes {
        member.leave().await;
    }
    Ok(())
}

/// Records that the member has received in one range.
#[derive(Clone, Copy)]
struct Held {
    broker: i32,
    partition: i32,
    first_offset: i64,
    last_offset: i64,
    /// The time at which the member acknowledges them.
    due: Instant,
}

struct Member<'a> {
    queue: &'a Queue,
    connections: Connections,
    lock_duration: Duration,
    session_timeout: Duration,

    id: String,
    epoch: i32,
    next_heartbeat: Instant,
    /// A fenced member keeps its partitions, because their leaders do not know the group.
    assigned: Vec<i32>,

    topic_id: Uuid,
    /// Is refreshed at random, so some members use a former leader and others its successor.
    leaders: BTreeMap<i32, i32>,
    /// The next session epoch for each broker with which the member has a session.
    sessions: BTreeMap<i32, i32>,
    held: Vec<Held>,
}

impl<'a> Member<'a> {
    async fn new(queue: &'a Queue) -> Result<Self> {
        let plan = &queue.cluster.plan;
        Ok(Self {
            queue,
            connections: Connections::open(GROUP).await?,
            lock_duration: Settings::of(plan).lock_duration,
            session_timeout: plan.duration_setting("group.share.session.timeout.ms", 45_000),
            id: uuid_to_string(random_id()),
            epoch: JOIN,
            next_heartbeat: Instant::now(),
            assigned: Vec::new(),
            topic_id: Uuid::nil(),
            leaders: BTreeMap::new(),
            sessions: BTreeMap::new(),
            held: Vec::new(),
        })
    }

    fn misbehaves(&self, count: u32) -> bool {
        misbehaves(self.queue.cluster, count)
    }

    async fn step(&mut self) -> Result<()> {
        if self.next_heartbeat <= Instant::now() {
            self.heartbeat().await?;
        }

        if let Ok(partition) = any(self.assigned.clone())
            && let Some(broker) = self.leader(partition).await
        {
            self.acknowledge_due(broker, partition).await?;
            if self.misbehaves(6) {
                self.acknowledge_recent().await?;
            }
        }

        if self.misbehaves(100) {
            sleep(self.session_timeout.mul_f64(any([0.6, 1.5])?)).await;
        }

        // At a slow pace, most locks would expire before the next step.
        let has_due_records = self.held.iter().any(|held| held.due <= Instant::now());
        if !has_due_records || one_in(2) {
            self.queue.pace().await;
        }
        Ok(())
    }

    async fn heartbeat(&mut self) -> Result<()> {
        self.next_heartbeat = Instant::now() + self.session_timeout / 5;

        if self.epoch != JOIN && self.misbehaves(10) {
            let wrong_epoch = (self.epoch + any([-3, -2, -1, 1])?).max(1);
            let request = self.heartbeat_request(wrong_epoch);
            let _ = self.connections.call(&request).await;
        }

        let request = self.heartbeat_request(self.epoch);
        let Ok(response) = self.connections.call(&request).await else {
            return Ok(());
        };
        let is_lost = self.misbehaves(10);
        if is_lost {
            return Ok(());
        }

        match self.connections.verdict(response.error_code) {
            Verdict::Accepted => {
                self.epoch = response.member_epoch;
                if let Some(assignment) = response.assignment {
                    let topics = assignment.topic_partitions.into_iter();
                    self.assigned = topics.flat_map(|topic| topic.partitions).collect();
                }
            }
            Verdict::Fenced => self.epoch = JOIN,
            Verdict::Retry => {}
        }
        Ok(())
    }

    fn heartbeat_request(&self, epoch: i32) -> ShareGroupHeartbeatRequest {
        // The response to a request with the subscription repeats an assignment that was lost.
        let is_full = epoch == JOIN || (epoch != LEAVE && one_in(3));
        ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_member_id(text(&*self.id))
            .with_member_epoch(epoch)
            .with_subscribed_topic_names(is_full.then(|| vec![TopicName(text(TOPIC))]))
    }

    async fn leader(&mut self, partition: i32) -> Option<i32> {
        if !self.leaders.contains_key(&partition) || self.misbehaves(8) {
            let topic = self.connections.client.topic(TOPIC).await.ok()?;
            self.topic_id = topic.id;
            let leader = topic.partition(partition)?.leader?;
            self.leaders.insert(partition, leader);
        }
        self.leaders.get(&partition).copied()
    }

    /// Acknowledges the records that are due, and then fetches from a partition. The fetch usually
    /// carries one of the acknowledgements.
    async fn acknowledge_due(&mut self, broker: i32, partition: i32) -> Result<()> {
        let now = Instant::now();
        let is_due = |held: &mut Held| held.due <= now || !self.queue.cluster.has_load.get();
        let due: Vec<_> = self.held.extract_if(.., is_due).collect();

        let mut carried = None;
        for held in due {
            let fits = (held.broker, held.partition) == (broker, partition)
                && self.sessions.contains_key(&broker);
            if self.misbehaves(8) {
                self.acknowledge(held, vec![RENEW]).await;
                let due = Instant::now() + self.lock_duration.mul_f64(0.8);
                self.held.push(Held { due, ..held });
            } else if fits && carried.is_none() && !one_in(4) {
                carried = Some(held);
            } else {
                self.acknowledge(held, self.choose_types(held)?).await;
            }
        }
        self.fetch(broker, partition, carried).await
    }

    /// Returns one type of acknowledgement for all records, or one for each.
    fn choose_types(&self, held: Held) -> Result<Vec<i8>> {
        if !self.misbehaves(2) {
            return Ok(vec![ACCEPT]);
        }

        let count = any([1, held.last_offset - held.first_offset + 1])?;
        let types = [
            ACCEPT, ACCEPT, RELEASE, RELEASE, RELEASE, RELEASE, REJECT, GAP,
        ];
        (0..count).map(|_| any(types)).collect()
    }

    /// Acknowledges a record that any member has received recently, sometimes with a wrong epoch.
    async fn acknowledge_recent(&mut self) -> Result<()> {
        let Ok((partition, offset)) = any(self.queue.recent.borrow().clone()) else {
            return Ok(());
        };
        let Some(broker) = self.leader(partition).await else {
            return Ok(());
        };
        let held = Held {
            broker,
            partition,
            first_offset: offset,
            last_offset: offset,
            due: Instant::now(),
        };
        let types = vec![any([ACCEPT, RELEASE, REJECT, RENEW])?];

        match self.sessions.get(&broker) {
            Some(epoch) if one_in(4) => {
                let wrong_epoch = epoch + any([-1, 1])?;
                let request = self.acknowledge_request(wrong_epoch, Some((held, types)));
                let _ = self.connections.client.broker(broker, &request).await;
            }
            _ => self.acknowledge(held, types).await,
        }
        Ok(())
    }

    async fn acknowledge(&mut self, held: Held, types: Vec<i8>) {
        let Some(&epoch) = self.sessions.get(&held.broker) else {
            return;
        };
        let request = self.acknowledge_request(epoch, Some((held, types)));
        let client = self.connections.client.clone();
        let mut response = client.broker(held.broker, &request).await;

        // The member repeats a request whose response was lost.
        if self.misbehaves(30) {
            response = client.broker(held.broker, &request).await;
        }
        self.advance_session(held.broker, response.ok().map(|it| it.error_code));
    }

    async fn fetch(&mut self, broker: i32, partition: i32, carried: Option<Held>) -> Result<()> {
        let epoch = self.sessions.get(&broker).copied();
        let batches = match carried {
            Some(held) if epoch.is_some() => vec![batch(held, self.choose_types(held)?)],
            _ => Vec::new(),
        };

        let max_records = if self.misbehaves(2) { any([1, 3])? } else { 50 };
        let request = ShareFetchRequest {
            group_id: Some(GROUP.to_owned()),
            member_id: Some(self.id.clone()),
            share_session_epoch: epoch.unwrap_or(OPEN_SESSION),
            max_wait_ms: any([0, 500, 1000])?,
            min_bytes: 1,
            max_bytes: any([500, 1 << 20])?,
            max_records,
            batch_size: any([4, 50])?,
            share_acquire_mode: any([0, RECORD_LIMIT_MODE])?,
            topics: self.topics(partition, batches),
            ..ShareFetchRequest::default()
        };

        let response = self.connections.client.broker(broker, &request).await.ok();
        self.advance_session(broker, response.as_ref().map(|it| it.error_code));
        let topics = response.into_iter().flat_map(|it| it.responses);
        for data in topics.flat_map(|topic| topic.partitions) {
            self.receive(broker, &data)?;
        }
        Ok(())
    }

    fn receive(&mut self, broker: i32, data: &PartitionData) -> Result<()> {
        let partition = data.partition_index;
        if data.error_code != ErrorCode::None.code() {
            self.leaders
                .retain(|index, id| (*index, *id) != (partition, broker));
        }

        for range in &data.acquired_records {
            let lock = self.lock_duration;
            let delay = if self.misbehaves(4) {
                any([lock / 2, lock.mul_f64(0.8), lock, lock + OVERTIME])?
            } else {
                Duration::ZERO
            };
            self.held.push(Held {
                broker,
                partition,
                first_offset: range.first_offset,
                last_offset: range.last_offset,
                due: Instant::now() + delay,
            });

            let mut recent = self.queue.recent.borrow_mut();
            recent.push_front((
                partition,
                fastrand::i64(range.first_offset..=range.last_offset),
            ));
            recent.truncate(RECENT_MAX);
        }
        Ok(())
    }

    /// Moves a session to its next epoch. After an error, the next fetch opens a new session.
    fn advance_session(&mut self, broker: i32, error_code: Option<i16>) {
        if error_code == Some(ErrorCode::None.code()) {
            *self.sessions.entry(broker).or_insert(OPEN_SESSION) += 1;
        } else {
            self.sessions.remove(&broker);
            self.leaders.retain(|_, leader| *leader != broker);
        }
    }

    /// Closes the sessions, which releases the remaining records, and leaves the group.
    async fn leave(&mut self) {
        for &broker in self.sessions.keys() {
            let last = self.held.iter().find(|held| held.broker == broker);
            let accepted = last.map(|held| (*held, vec![ACCEPT]));
            let request = self.acknowledge_request(CLOSE_SESSION, accepted);
            let _ = self.connections.client.broker(broker, &request).await;
        }

        let request = self.heartbeat_request(LEAVE);
        let _ = self.connections.call(&request).await;
    }

    fn acknowledge_request(
        &self,
        epoch: i32,
        records: Option<(Held, Vec<i8>)>,
    ) -> ShareAcknowledgeRequest {
        let is_renew_ack = records.as_ref().is_some_and(|(_, it)| it.contains(&RENEW));
        let topics =
            |(held, types): (Held, _)| self.topics(held.partition, vec![batch(held, types)]);
        ShareAcknowledgeRequest {
            group_id: Some(GROUP.to_owned()),
            member_id: Some(self.id.clone()),
            share_session_epoch: epoch,
            is_renew_ack,
            topics: records.map(topics).unwrap_or_default(),
        }
    }

    fn topics(&self, partition: i32, batches: Vec<AcknowledgementBatch>) -> Vec<FetchTopic> {
        let partition = FetchPartition {
            partition_index: partition,
            acknowledgement_batches: batches,
        };
        vec![FetchTopic {
            topic_id: self.topic_id,
            partitions: vec![partition],
        }]
    }
}

fn batch(held: Held, types: Vec<i8>) -> AcknowledgementBatch {
    AcknowledgementBatch {
        first_offset: held.first_offset,
        last_offset: held.last_offset,
        acknowledge_types: types,
    }
}
