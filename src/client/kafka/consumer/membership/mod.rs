//! Membership in a consumer group: a background task that joins the group, sends heartbeats and
//! reports which partitions to read.
//!
//! - [`classic_protocol`]: the leader of the group assigns the partitions with an [`assignor`].
//! - [`consumer_protocol`]: the broker assigns the partitions (KIP-848, `group.protocol=consumer`).
//! - [`standalone`]: without a group, the consumer reads all partitions.
//!
//! `Membership` is the handle that the consumer holds, and receives each `Change` over a channel.
//! `Member` has the requests that both protocols share. A failed send on the channel is ignored: it
//! means that the handle was dropped, which also stops the task.

mod assignor;
mod classic_protocol;
mod consumer_protocol;
mod standalone;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::OffsetFetchResponse;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_config::{ClientConfig, SettingError, StartError};
use ottla_peers::brokers::BrokerPeers;
use ottla_wire::PeerRequest;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use crate::groups::{FetchOffsets, commit_request, fetched_offsets};
use crate::{
    Client, ClientError, CommittedOffsets, CoordinatorKind, GroupState, Node, OffsetAndEpoch,
    Subscription, Topic, check, text,
};
use assignor::Assignor;

/// Backoff after a retriable error.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// Interval at which [`Membership::unassigned`] describes the group.
const DESCRIBE_INTERVAL: Duration = Duration::from_millis(500);
/// Interval of the metadata refreshes while none of the subscribed topics exists. It is short
/// because they may be created soon.
const MISSING_TOPICS_INTERVAL: Duration = Duration::from_secs(1);

/// Group settings, with the keys and defaults of Kafka's Java consumer.
#[derive(Clone, Debug)]
pub struct GroupSettings {
    pub id: String,
    /// Identifies a static member. `group.instance.id`
    pub instance_id: Option<String>,
    /// `group.protocol`
    protocol: Protocol,
    /// `max.poll.interval.ms`
    rebalance_timeout: Duration,
    /// Interval of the metadata refreshes that discover new topics and partitions.
    /// `metadata.max.age.ms`
    metadata_age: Duration,
}

/// A rebalance protocol with the settings that only it has.
#[derive(Clone, Debug)]
enum Protocol {
    Classic {
        assignors: Vec<Assignor>,
        session_timeout: Duration,
        heartbeat_interval: Duration,
    },
    /// The consumer protocol (KIP-848).
    Consumer { assignor: Option<String> },
}

impl GroupSettings {
    pub fn new(id: &str, config: &ClientConfig) -> Result<Self, ClientError> {
        let duration = |key, default_ms| {
            let period_ms = config.number(key, default_ms).map_err(StartError::from);
            period_ms.map(Duration::from_millis)
        };
        let invalid = |key, message: String| {
            let error = SettingError::new(key, message);
            ClientError::from(StartError::from(config.locate(error)))
        };

        let protocol = match config.get("group.protocol").unwrap_or("classic") {
            name if name.eq_ignore_ascii_case("classic") => {
                let key = "partition.assignment.strategy";
                let names = config.get(key).unwrap_or("range,cooperative-sticky");
                let parse = |name: &str| {
                    Assignor::parse(name.trim())
                        .ok_or_else(|| invalid(key, format!("unknown assignor {name}")))
                };
                Protocol::Classic {
                    assignors: names.split(',').map(parse).collect::<Result<_, _>>()?,
                    session_timeout: duration("session.timeout.ms", 45_000)?,
                    heartbeat_interval: duration("heartbeat.interval.ms", 3_000)?,
                }
            }
            name if name.eq_ignore_ascii_case("consumer") => Protocol::Consumer {
                assignor: config.get("group.remote.assignor").map(str::to_owned),
            },
            _ => {
                let expected = "expected classic or consumer";
                return Err(invalid("group.protocol", expected.to_owned()));
            }
        };

        Ok(Self {
            id: id.to_owned(),
            instance_id: config.get("group.instance.id").map(str::to_owned),
            protocol,
            rebalance_timeout: duration("max.poll.interval.ms", 300_000)?,
            metadata_age: duration("metadata.max.age.ms", 300_000)?,
        })
    }
}

/// A change of the member's assignment.
#[derive(Debug)]
pub enum Change {
    /// New partitions with their committed offsets.
    Assigned(BTreeMap<TopicPartition, Option<i64>>),
    /// Partitions that the member must give up. The receiver sends their final offsets to
    /// `release`. The background task commits these offsets before the partitions move to other
    /// members.
    Revoked {
        partitions: BTreeSet<TopicPartition>,
        release: oneshot::Sender<CommittedOffsets>,
    },
    /// The broker has removed the member from the group, so its offsets cannot be committed any
    /// more.
    Lost(BTreeSet<TopicPartition>),
}

/// Identifies the member in requests.
#[derive(Clone, Debug, Default)]
struct Identity {
    member_id: String,
    /// Generation of the group or, with the consumer protocol, the epoch of the member.
    epoch: i32,
}

/// State shared by the background task and the [`Membership`] handle.
struct Member {
    client: Arc<Client>,
    settings: GroupSettings,
    subscription: Subscription,

    /// Dedicated connections, because JoinGroup blocks its connection until the other members have
    /// joined.
    peers: BrokerPeers,
    /// Cached coordinator. The address is cached too, so that a heartbeat never waits for a slow
    /// Metadata request.
    coordinator: Mutex<Option<Node>>,
    identity: Mutex<Identity>,
}

/// Handle of the background task. Dropping it also makes the task leave the group.
pub struct Membership {
    /// `None` without a group.
    member: Option<Arc<Member>>,
    changes: mpsc::Receiver<Result<Change, ClientError>>,
    stop: oneshot::Sender<()>,
}

/// Channel on which the background task reports assignment changes, and the error that ends it.
type Changes = mpsc::Sender<Result<Change, ClientError>>;

impl Membership {
    /// Joins a group in the background.
    pub fn join(client: Arc<Client>, settings: GroupSettings, subscription: Subscription) -> Self {
        let member = Arc::new(Member {
            peers: BrokerPeers::new(client.settings().peer.clone()),
            client,
            settings,
            subscription,
            coordinator: Mutex::default(),
            identity: Mutex::default(),
        });

        Self::start(Some(member.clone()), move |changes, stop| async move {
            let result = tokio::select! {
                result = member.run(&changes) => result,
                _ = stop => return member.leave().await,
            };
            report(result, &changes).await;
        })
    }

    /// Creates a membership without a group, which is assigned all partitions of the subscription.
    pub fn standalone(
        client: Arc<Client>,
        metadata_age: Duration,
        subscription: Subscription,
    ) -> Self {
        Self::start(None, move |changes, stop| async move {
            let result = tokio::select! {
                result = standalone::run(&client, metadata_age, &subscription, &changes) => result,
                _ = stop => return,
            };
            report(result, &changes).await;
        })
    }

    /// Starts the task on the runtime of the caller. A caller that blocks, for example on a full
    /// pipe, must leave a worker thread for the heartbeats.
    fn start<F: Future<Output = ()> + Send + 'static>(
        member: Option<Arc<Member>>,
        work: impl FnOnce(Changes, oneshot::Receiver<()>) -> F,
    ) -> Self {
        let (sender, changes) = mpsc::channel(1);
        let (stop, stop_receiver) = oneshot::channel();
        tokio::spawn(work(sender, stop_receiver));

        Self {
            member,
            changes,
            stop,
        }
    }

    /// Waits for the next assignment change. This method is cancel safe.
    pub async fn change(&mut self) -> Result<Change, ClientError> {
        match self.changes.recv().await {
            Some(change) => change,
            // The background task has reported an error and ended, so no more changes arrive.
            None => std::future::pending().await,
        }
    }

    /// Returns whether [`Self::change`] returns without waiting.
    pub fn has_change(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Commits offsets as this member, and retries for at most `limit`. Does nothing without a
    /// group.
    pub async fn commit(
        &self,
        offsets: &CommittedOffsets,
        limit: Duration,
    ) -> Result<(), ClientError> {
        match &self.member {
            Some(member) => member.commit(offsets, limit).await,
            None => Ok(()),
        }
    }

    /// Waits until the group is stable and has assigned no partitions to this member. Receiving an
    /// empty assignment is not enough: in an incremental rebalance, partitions arrive only after
    /// other members have revoked them. Without a group, the future never completes.
    pub fn unassigned(&self) -> impl Future<Output = ()> + use<> {
        let member = self.member.clone();
        async move {
            loop {
                sleep(DESCRIBE_INTERVAL).await;
                if let Some(member) = &member
                    && member.is_unassigned().await
                {
                    return;
                }
            }
        }
    }

    pub fn is_in_group(&self) -> bool {
        self.member.is_some()
    }

    /// Leaves the group, so that the other members get the partitions at once. Static members of
    /// the classic protocol stay until their session expires.
    pub async fn leave(mut self) {
        let _ = self.stop.send(());

        // The channel closes when the task has ended.
        while self.changes.recv().await.is_some() {}
    }
}

/// Returns whether the member retries after this error. Like the Java consumer, it keeps retrying
/// during a cluster outage.
fn may_continue(error: &ClientError) -> bool {
    error.is_temporary() || matches!(error, ClientError::TimedOut { .. })
}

/// Passes the error that has ended the background task to the consumer.
async fn report(result: Result<(), ClientError>, changes: &Changes) {
    if let Err(error) = result {
        let _ = changes.send(Err(error)).await;
    }
}

impl Member {
    /// Takes part in the group until there is an error that the member cannot recover from.
    async fn run(&self, changes: &Changes) -> Result<(), ClientError> {
        match &self.settings.protocol {
            Protocol::Classic { .. } => classic_protocol::run(self, changes).await,
            Protocol::Consumer { .. } => consumer_protocol::run(self, changes).await,
        }
    }

    async fn leave(&self) {
        // Disconnect first, because an in-flight JoinGroup request would block the request to
        // leave.
        if let Some(node) = self.cached_coordinator() {
            self.peers.at(node.id, node.address).disconnect();
        }

        let result = match self.settings.protocol {
            Protocol::Classic { .. } => classic_protocol::leave(self).await,
            Protocol::Consumer { .. } => consumer_protocol::leave(self).await,
        };
        if let Err(error) = result {
            tracing::debug!(%error, "failed to leave the group");
        }
    }

    /// Returns whether the coordinator describes the group as stable and this member as having no
    /// partitions. A failed request counts as false, because the caller asks again.
    async fn is_unassigned(&self) -> bool {
        let group_id = &self.settings.id;
        let Ok(mut groups) = self.client.describe_groups(&[group_id]).await else {
            return false;
        };
        let Some(Ok(group)) = groups.remove(group_id) else {
            return false;
        };

        let member_id = self.identity().member_id;
        let Some(member) = group.members.iter().find(|member| member.id == member_id) else {
            return false;
        };
        group.state == GroupState::Stable && member.assignment.is_empty()
    }

    fn identity(&self) -> Identity {
        self.identity.lock().clone()
    }

    /// Sends a request to the group coordinator. `wait` extends the request timeout by the time
    /// that the coordinator may wait for other members.
    async fn call<R: PeerRequest>(
        &self,
        request: &R,
        wait: Duration,
    ) -> Result<R::Response, ClientError> {
        let node = self.find_coordinator().await?;
        let peer = self.peers.at(node.id, node.address);
        let limit = self.client.settings().request_timeout + wait;

        match peer.call(request, limit).await {
            Ok(response) => Ok(response),
            Err(error) => {
                self.forget_coordinator();
                Err(self.client.node_failed(error))
            }
        }
    }

    /// Returns the cached coordinator, or looks it up.
    async fn find_coordinator(&self) -> Result<Node, ClientError> {
        if let Some(node) = self.cached_coordinator() {
            return Ok(node);
        }

        let id = self
            .client
            .coordinator(CoordinatorKind::Group, &self.settings.id)
            .await?;
        let node = self.client.node(id).await?;
        *self.coordinator.lock() = Some(node.clone());
        Ok(node)
    }

    fn cached_coordinator(&self) -> Option<Node> {
        self.coordinator.lock().clone()
    }

    /// Makes the next request look up the coordinator again.
    fn forget_coordinator(&self) {
        *self.coordinator.lock() = None;
    }

    /// Checks an error code from the coordinator. If the coordinator has moved, the next request
    /// looks it up again.
    fn check(&self, code: i16) -> Result<(), ClientError> {
        let error_code = ErrorCode::from_code(code);
        // If a broker keeps denying that it is the coordinator, the connection may go to the wrong
        // node, for example after a stale DNS record. The peer then reconnects.
        if let Some(node) = self.cached_coordinator() {
            let peer = self.peers.at(node.id, node.address);
            peer.reconnect_if_misrouted(error_code);
        }

        if let Some(ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable) = error_code {
            self.forget_coordinator();
        }

        Ok(check(code, None)?)
    }

    async fn commit(&self, offsets: &CommittedOffsets, limit: Duration) -> Result<(), ClientError> {
        if offsets.is_empty() {
            return Ok(());
        }

        let commit = || async {
            // Each attempt reads the identity again, because a rebalance may have changed the
            // epoch.
            let Identity { member_id, epoch } = self.identity();
            let offsets = offsets
                .iter()
                .map(|(partition, offset)| (partition, *offset));
            let request = commit_request(&self.settings.id, offsets)
                .with_generation_id_or_member_epoch(epoch)
                .with_member_id(text(member_id))
                .with_group_instance_id(self.settings.instance_id.as_deref().map(text));

            let response = self.call(&request, Duration::ZERO).await?;
            for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
                self.check(partition.error_code)?;
            }
            Ok(())
        };
        self.client.retry_for(limit, commit).await
    }

    /// Fetches the committed offsets of newly assigned partitions, and sends [`Change::Assigned`]
    /// to the consumer.
    async fn assign(
        &self,
        partitions: BTreeSet<TopicPartition>,
        changes: &Changes,
    ) -> Result<(), ClientError> {
        // Only the consumer protocol identifies the member in OffsetFetch.
        let has_consumer_protocol = matches!(self.settings.protocol, Protocol::Consumer { .. });
        let requested: Vec<TopicPartition> = partitions.iter().cloned().collect();
        let groups = std::slice::from_ref(&self.settings.id);
        let fetch = || async {
            let Identity { member_id, epoch } = self.identity();
            let request = FetchOffsets {
                groups,
                partitions: Some(&requested),
                member: has_consumer_protocol.then_some((member_id, epoch)),
            };
            let response = self.call(&request, Duration::ZERO).await?;

            let committed = committed_offsets(response, groups);
            // This response does not pass through `Self::check`, so any error is treated as a
            // possible move of the coordinator.
            if committed.is_err() {
                self.forget_coordinator();
            }
            committed
        };

        let committed = if partitions.is_empty() {
            BTreeMap::new()
        } else {
            self.client.retry(fetch).await?
        };

        let assigned = partitions.into_iter().map(|partition| {
            let offset = committed.get(&partition).copied().flatten();
            (partition, offset.map(|committed| committed.offset))
        });
        let _ = changes.send(Ok(Change::Assigned(assigned.collect()))).await;
        Ok(())
    }

    /// Sends [`Change::Revoked`] to the consumer and commits the offsets that it returns. Keeps
    /// sending heartbeats meanwhile.
    async fn revoke<F: Future<Output = ()>>(
        &self,
        partitions: BTreeSet<TopicPartition>,
        changes: &Changes,
        heartbeat_interval: Duration,
        send_heartbeat: impl Fn() -> F,
    ) {
        if partitions.is_empty() {
            return;
        }

        let (release, mut released) = oneshot::channel();
        let revoked = Change::Revoked {
            partitions,
            release,
        };
        let _ = changes.send(Ok(revoked)).await;

        // The consumer only answers when its caller asks for the next record, which can take longer
        // than the session timeout. If the consumer is dropped instead, there is nothing to commit.
        let offsets = loop {
            tokio::select! {
                offsets = &mut released => break offsets.unwrap_or_default(),
                () = sleep(heartbeat_interval) => send_heartbeat().await,
            }
        };

        // The rebalance continues even if the commit fails. The next owner then reads the
        // uncommitted records again.
        let limit = self.client.settings().api_timeout;
        if let Err(error) = self.commit(&offsets, limit).await {
            tracing::debug!(%error, "failed to commit the offsets of revoked partitions");
        }
    }
}

/// Returns the offsets in the OffsetFetch response for one group. Fails if any partition has an
/// error.
fn committed_offsets(
    response: OffsetFetchResponse,
    groups: &[String],
) -> Result<BTreeMap<TopicPartition, Option<OffsetAndEpoch>>, ClientError> {
    let mut committed = BTreeMap::new();
    for (_, offsets) in fetched_offsets(response, groups)? {
        for (partition, offset) in offsets {
            committed.insert(partition, offset?);
        }
    }
    Ok(committed)
}

/// Detects changes in the subscribed topics and their partition counts.
struct TopicWatch {
    /// `metadata.max.age.ms`
    metadata_age: Duration,
    /// Time of the next check.
    due: Instant,
    /// Partition count of each topic at the last check.
    partition_counts: BTreeMap<String, usize>,
}

impl TopicWatch {
    /// Creates a watch that has seen no topics.
    fn new(metadata_age: Duration) -> Self {
        Self {
            metadata_age,
            due: Instant::now() + MISSING_TOPICS_INTERVAL,
            partition_counts: BTreeMap::new(),
        }
    }

    fn is_due(&self) -> bool {
        self.due <= Instant::now()
    }

    /// Records the current topics and schedules the next check. Returns whether the topics or their
    /// partition counts have changed since the last call.
    fn update(&mut self, topics: &[Topic]) -> bool {
        let interval = if topics.is_empty() {
            MISSING_TOPICS_INTERVAL
        } else {
            self.metadata_age
        };
        self.due = Instant::now() + interval;

        let partition_counts = topics
            .iter()
            .map(|topic| (topic.name.clone(), topic.partitions.len()))
            .collect();
        let has_changed = self.partition_counts != partition_counts;
        self.partition_counts = partition_counts;
        has_changed
    }
}
