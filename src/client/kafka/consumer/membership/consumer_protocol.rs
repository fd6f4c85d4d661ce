//! Consumer protocol (KIP-848): all steps of a rebalance are part of the heartbeats.
//!
//! 1. A heartbeat response contains the *target* assignment of the member.
//! 2. The member revokes and adds partitions until it *owns* the partitions of the target.
//! 3. The member acknowledges the target with a heartbeat that lists the owned partitions.
//!
//! A *full* heartbeat contains the settings, the subscription and the owned partitions. A *minimal*
//! heartbeat only identifies the member and keeps its session alive. The response to a full
//! heartbeat always contains the target. The response to a minimal one contains it only once, when
//! it is new.
//!
//! Heartbeats are minimal, unless one of these events requires a full one:
//!
//! - The member joins the group, or joins it again (`run`, `drop_partitions`).
//! - The subscribed topics or the owned partitions have changed (`find_topics`, `reconcile`).
//! - A heartbeat has failed, or has returned a new target (`next_heartbeat_kind`).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::consumer_group_heartbeat_response::Assignment;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, GroupId, TopicName,
};
use ottla_base::ids::uuid_to_string;
use ottla_base::{ErrorCode, TopicPartition, Uuid};
use tokio::time::sleep;

use super::{Change, Changes, Member, Protocol, RETRY_BACKOFF, TopicWatch, may_continue};
use crate::partitions::indexes_by_topic;
use crate::{ApiError, ClientError, Subscription, millis, text};

/// Member epochs that signal joining and leaving the group in a heartbeat.
const JOIN: i32 = 0;
const LEAVE: i32 = -1;
/// Member epoch with which a static member leaves the group but keeps its assignment for a restart.
const LEAVE_TEMPORARILY: i32 = -2;
/// Value of the rebalance timeout in a heartbeat that does not change it.
const UNCHANGED_TIMEOUT_MS: i32 = -1;
/// The coordinator answers a heartbeat without waiting for other members, so the request timeout
/// needs no extension.
const NO_REBALANCE_WAIT: Duration = Duration::ZERO;
/// Heartbeat interval until the first response.
const DEFAULT_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// Heartbeat interval until the first assignment, so that a new member does not wait longer than
/// necessary.
const UNASSIGNED_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Which fields a heartbeat contains. See the module documentation.
#[derive(Clone, Copy)]
enum HeartbeatKind {
    Full,
    Minimal,
}

type HeartbeatResult = Result<ConsumerGroupHeartbeatResponse, ClientError>;

/// State of the background task with the consumer protocol.
struct ConsumerMember<'a> {
    member: &'a Member,
    changes: &'a Changes,
    heartbeat_interval: Duration,

    /// Partitions that the consumer has been assigned and has not given up.
    owned: BTreeSet<TopicPartition>,
    /// Target assignment from the coordinator that the member has not fully applied yet.
    target: Option<Assignment>,
    /// Whether the coordinator has sent an assignment since the member joined.
    has_assignment: bool,
    next_heartbeat: HeartbeatKind,

    /// Detects changes of the subscribed topics, and schedules their next lookup.
    watch: TopicWatch,
    /// Ids of the subscribed topics by name. Heartbeats identify partitions by topic id.
    topic_ids: BTreeMap<String, Uuid>,
}

/// Sends heartbeats and applies the assignments, until there is an error that is not retriable.
pub(super) async fn run(member: &Member, changes: &Changes) -> Result<(), ClientError> {
    // The client generates its member id (KIP-1082).
    member.identity.lock().member_id = uuid_to_string(ottla_base::ids::random_id());

    let mut member_state = ConsumerMember {
        member,
        changes,
        heartbeat_interval: DEFAULT_HEARTBEAT_INTERVAL,
        owned: BTreeSet::new(),
        target: None,
        has_assignment: false,
        next_heartbeat: HeartbeatKind::Full,
        watch: TopicWatch::new(member.settings.metadata_age),
        topic_ids: BTreeMap::new(),
    };
    member_state.find_topics().await?;

    loop {
        if let Err(error) = member_state.run_once().await {
            member_state.recover(error).await?;
        }
    }
}

/// Sends the heartbeat that leaves the group.
pub(super) async fn leave(member: &Member) -> Result<(), ClientError> {
    let is_static = member.settings.instance_id.is_some();
    let epoch = if is_static { LEAVE_TEMPORARILY } else { LEAVE };
    let request = minimal_heartbeat(member).with_member_epoch(epoch);

    call_coordinator(member, &request).await?;
    Ok(())
}

/// Sends a heartbeat, and fails if the response has an error code.
async fn call_coordinator(
    member: &Member,
    request: &ConsumerGroupHeartbeatRequest,
) -> HeartbeatResult {
    let response = member.call(request, NO_REBALANCE_WAIT).await?;
    member.check(response.error_code)?;
    Ok(response)
}

/// Returns the kind of heartbeat that must follow one of the kind `sent`, given its result.
fn next_heartbeat_kind(sent: HeartbeatKind, result: &HeartbeatResult) -> HeartbeatKind {
    let Ok(response) = result else {
        // A lost response may have contained a new target. A full heartbeat requests it again.
        return HeartbeatKind::Full;
    };

    match sent {
        // The target is new, and only a full heartbeat can acknowledge it.
        HeartbeatKind::Minimal if response.assignment.is_some() => HeartbeatKind::Full,
        HeartbeatKind::Minimal => HeartbeatKind::Minimal,
        // The response contains the target even if it is unchanged. If the target differs from the
        // owned partitions, `reconcile` requests another full heartbeat.
        HeartbeatKind::Full => HeartbeatKind::Minimal,
    }
}

/// Returns a heartbeat that only identifies the member. The coordinator treats the omitted fields
/// as unchanged.
fn minimal_heartbeat(member: &Member) -> ConsumerGroupHeartbeatRequest {
    let identity = member.identity();
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text(&*member.settings.id)))
        .with_member_id(text(identity.member_id))
        .with_member_epoch(identity.epoch)
        .with_instance_id(member.settings.instance_id.as_deref().map(text))
        .with_rebalance_timeout_ms(UNCHANGED_TIMEOUT_MS)
}

impl ConsumerMember<'_> {
    /// Sends a heartbeat, applies the target assignment, and waits until the next heartbeat is due.
    async fn run_once(&mut self) -> Result<(), ClientError> {
        self.send_heartbeat().await?;

        // A change is acknowledged at once, because other members may be waiting for the
        // partitions.
        let has_changed = self.apply_target().await?;
        if !has_changed {
            self.wait_for_heartbeat().await?;
        }
        Ok(())
    }

    /// Prepares the next heartbeat after an error. Returns the error if it is not retriable.
    async fn recover(&mut self, error: ClientError) -> Result<(), ClientError> {
        match error.code() {
            // The coordinator has removed the member, so others may already own its partitions.
            Some(ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch) => {
                self.drop_partitions().await
            }
            // The session of the previous instance of a static member has not ended.
            Some(ErrorCode::UnreleasedInstanceId) => sleep(DEFAULT_HEARTBEAT_INTERVAL).await,
            // The next heartbeat returns the current epoch.
            Some(ErrorCode::StaleMemberEpoch) => sleep(RETRY_BACKOFF).await,
            // Kafka 3.7 to 3.9 have the API, but usually reject it.
            Some(code @ ErrorCode::UnsupportedVersion) => {
                let why = "group.protocol=consumer requires Apache Kafka 4.0; set it to classic";
                return Err(ApiError::new(code, Some(why)).into());
            }
            _ if may_continue(&error) => sleep(RETRY_BACKOFF).await,
            _ => return Err(error),
        }
        Ok(())
    }

    /// Waits until the next heartbeat is due. For a pattern subscription, refreshes the topics
    /// after `metadata.max.age.ms`.
    async fn wait_for_heartbeat(&mut self) -> Result<(), ClientError> {
        let is_new = self.owned.is_empty() && !self.has_assignment;
        let interval = if is_new {
            UNASSIGNED_HEARTBEAT_INTERVAL.min(self.heartbeat_interval)
        } else {
            self.heartbeat_interval
        };
        sleep(interval).await;

        let is_pattern = matches!(self.member.subscription, Subscription::Pattern(_));
        if is_pattern && self.watch.is_due() {
            self.find_topics().await?;
        }
        Ok(())
    }

    /// Looks up the subscribed topics and their ids.
    async fn find_topics(&mut self) -> Result<(), ClientError> {
        let topics = self.member.subscription.topics(&self.member.client).await?;

        let has_changed = self.watch.update(&topics);
        if has_changed {
            self.next_heartbeat = HeartbeatKind::Full;
        }

        self.topic_ids = topics
            .into_iter()
            .map(|topic| (topic.name, topic.id))
            .collect();
        Ok(())
    }

    /// Sends the heartbeat that is due, and stores the response.
    async fn send_heartbeat(&mut self) -> Result<(), ClientError> {
        let kind = self.next_heartbeat;
        let request = match kind {
            HeartbeatKind::Full => self.full_heartbeat(),
            HeartbeatKind::Minimal => minimal_heartbeat(self.member),
        };

        let result = call_coordinator(self.member, &request).await;
        self.next_heartbeat = next_heartbeat_kind(kind, &result);
        self.store_response(result?);
        Ok(())
    }

    /// Stores the member epoch, the member id, the heartbeat interval and the target assignment.
    fn store_response(&mut self, response: ConsumerGroupHeartbeatResponse) {
        let mut identity = self.member.identity.lock();
        identity.epoch = response.member_epoch;
        if let Some(id) = &response.member_id {
            identity.member_id = id.to_string();
        }
        drop(identity);

        let interval_ms = response.heartbeat_interval_ms.unsigned_abs();
        self.heartbeat_interval = Duration::from_millis(interval_ms.into());

        if let Some(assignment) = response.assignment {
            self.has_assignment = true;
            self.target = Some(assignment);
        }
    }

    /// Returns a heartbeat with the settings, the subscription and the owned partitions of the
    /// member.
    fn full_heartbeat(&self) -> ConsumerGroupHeartbeatRequest {
        let settings = &self.member.settings;
        let mut request = minimal_heartbeat(self.member);
        request.rebalance_timeout_ms = millis(settings.rebalance_timeout);
        if let Protocol::Consumer { assignor } = &settings.protocol {
            request.server_assignor = assignor.as_deref().map(text);
        }

        // A pattern is a Java regular expression, which the client matches itself. The coordinator
        // only receives the matching names.
        let names: Vec<&String> = match &self.member.subscription {
            Subscription::Topics { names, .. } => names.iter().collect(),
            Subscription::Pattern(_) => self.topic_ids.keys().collect(),
        };
        let names = names.into_iter().map(|name| TopicName(text(name)));
        request.subscribed_topic_names = Some(names.collect());

        // A topic that the last lookup has not found, such as a deleted one, has no id and is
        // omitted.
        let mut owned = Vec::new();
        for (topic, partitions) in indexes_by_topic(&self.owned) {
            if let Some(&topic_id) = self.topic_ids.get(&**topic) {
                let owned_topic = TopicPartitions::default()
                    .with_topic_id(topic_id)
                    .with_partitions(partitions);
                owned.push(owned_topic);
            }
        }
        request.topic_partitions = Some(owned);

        request
    }

    /// Revokes and adds partitions to reach the target assignment. Returns whether a heartbeat must
    /// acknowledge the change.
    ///
    /// The target names topics by id, and can contain a new topic that the metadata lacks even
    /// after a lookup. The member then applies the other topics, and keeps the target to try again
    /// after the next heartbeat.
    async fn apply_target(&mut self) -> Result<bool, ClientError> {
        let Some(target) = self.target.clone() else {
            return Ok(false);
        };

        if !self.knows_topics(&target) {
            self.find_topics().await?;
        }
        let is_fully_resolved = self.knows_topics(&target);
        let assigned = self.resolve(&target);

        let has_changed = assigned != self.owned;
        if has_changed {
            self.reconcile(assigned).await?;
        }

        if is_fully_resolved {
            self.target = None;
        }
        Ok(has_changed)
    }

    /// Revokes and adds partitions, so that the member owns exactly `assigned`.
    async fn reconcile(&mut self, assigned: BTreeSet<TopicPartition>) -> Result<(), ClientError> {
        let revoked: BTreeSet<_> = self.owned.difference(&assigned).cloned().collect();
        let added: BTreeSet<_> = assigned.difference(&self.owned).cloned().collect();

        self.revoke(revoked).await;
        // Record the revocation now, so that the next heartbeat acknowledges it even if `assign`
        // fails below.
        self.owned.retain(|partition| assigned.contains(partition));
        self.next_heartbeat = HeartbeatKind::Full;

        if !added.is_empty() {
            self.member.assign(added, self.changes).await?;
        }
        self.owned = assigned;
        Ok(())
    }

    /// Waits until the consumer has given up the partitions, and commits their offsets.
    async fn revoke(&self, partitions: BTreeSet<TopicPartition>) {
        let member = self.member;
        let heartbeat = || async {
            // This heartbeat omits the owned partitions, so it keeps the session alive without
            // acknowledging the revocation.
            let request = minimal_heartbeat(member);
            let _ = member.call(&request, NO_REBALANCE_WAIT).await;
        };
        member
            .revoke(partitions, self.changes, self.heartbeat_interval, heartbeat)
            .await;
    }

    /// Returns whether the names of all topics in an assignment are known.
    fn knows_topics(&self, target: &Assignment) -> bool {
        target
            .topic_partitions
            .iter()
            .all(|topic| self.topic_ids.values().any(|id| *id == topic.topic_id))
    }

    /// Returns the partitions of an assignment, except for those whose topic name is unknown.
    fn resolve(&self, target: &Assignment) -> BTreeSet<TopicPartition> {
        let names: HashMap<Uuid, Arc<str>> = self
            .topic_ids
            .iter()
            .map(|(name, id)| (*id, name.as_str().into()))
            .collect();

        let mut partitions = BTreeSet::new();
        for topic in &target.topic_partitions {
            let Some(name) = names.get(&topic.topic_id) else {
                continue;
            };
            for index in &topic.partitions {
                partitions.insert(TopicPartition::new(name.clone(), *index));
            }
        }
        partitions
    }

    /// Drops the partitions after the coordinator has fenced the member, which joins again.
    async fn drop_partitions(&mut self) {
        self.member.identity.lock().epoch = JOIN;
        self.target = None;
        self.has_assignment = false;
        self.next_heartbeat = HeartbeatKind::Full;

        let lost = std::mem::take(&mut self.owned);
        if !lost.is_empty() {
            let _ = self.changes.send(Ok(Change::Lost(lost))).await;
        }
    }
}
