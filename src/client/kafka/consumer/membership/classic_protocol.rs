//! Classic group protocol: JoinGroup, SyncGroup, Heartbeat.
//!
//! If all assignors are cooperative, the member keeps its partitions during a rebalance, and joins
//! again after it has revoked those that move (KIP-429). Otherwise the rebalance is *eager*: the
//! member revokes all partitions before it joins.
//!
//! This code runs in a background task. It reports assigned, revoked and lost partitions to the
//! consumer through the channel `Changes`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition as AssignedTopic;
use kafka_protocol::messages::consumer_protocol_subscription::TopicPartition as OwnedTopic;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, GroupId, HeartbeatRequest,
    JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::{Decodable, Encodable};
use ottla_base::{ErrorCode, TopicPartition};
use tokio::time::sleep;

use super::assignor::{Assignor, Subscriber};
use super::{Change, Changes, Identity, Member, Protocol, RETRY_BACKOFF, TopicWatch, may_continue};
use crate::partitions::{indexes_by_topic, topic_partitions};
use crate::{ApiError, ClientError, Subscription, millis, text};

const PROTOCOL_TYPE: &str = "consumer";
/// Generation of a member that has not joined.
const NO_GENERATION: i32 = -1;
/// Schema version of the encoded subscriptions and assignments.
const METADATA_VERSION: i16 = 3;
/// The coordinator answers Heartbeat and LeaveGroup without waiting for other members, so their
/// request timeout needs no extension.
const NO_REBALANCE_WAIT: Duration = Duration::ZERO;

/// State of the background task with the classic protocol.
struct ClassicMember<'a> {
    member: &'a Member,
    changes: &'a Changes,
    assignors: &'a [Assignor],
    session_timeout: Duration,
    heartbeat_interval: Duration,

    /// Partitions that the consumer has been assigned and has not given up.
    owned: BTreeSet<TopicPartition>,
    /// Detects new topics and partitions, which require a rebalance.
    watch: TopicWatch,
}

/// Takes part in one rebalance after another, until there is an error that is not retriable.
pub(super) async fn run(member: &Member, changes: &Changes) -> Result<(), ClientError> {
    let Protocol::Classic {
        assignors,
        session_timeout,
        heartbeat_interval,
    } = &member.settings.protocol
    else {
        // Not reached: the caller selects this function by the protocol.
        return Ok(());
    };

    member.identity.lock().epoch = NO_GENERATION;
    let mut classic = ClassicMember {
        member,
        changes,
        assignors,
        session_timeout: *session_timeout,
        heartbeat_interval: *heartbeat_interval,
        owned: BTreeSet::new(),
        watch: TopicWatch::new(member.settings.metadata_age),
    };

    loop {
        if let Err(error) = classic.run_generation().await {
            classic.recover(error).await?;
        }
    }
}

/// Sends LeaveGroup, unless the member has not joined or is static. A static member keeps its
/// partitions for a restart (KIP-345).
pub(super) async fn leave(member: &Member) -> Result<(), ClientError> {
    let identity = member.identity();
    if member.settings.instance_id.is_some() || identity.member_id.is_empty() {
        return Ok(());
    }

    let leaving = MemberIdentity::default().with_member_id(text(identity.member_id));
    let request = LeaveGroupRequest::default()
        .with_group_id(GroupId(text(&*member.settings.id)))
        .with_members(vec![leaving]);

    let response = member.call(&request, NO_REBALANCE_WAIT).await?;
    member.check(response.error_code)
}

impl ClassicMember<'_> {
    fn is_cooperative(&self) -> bool {
        self.assignors
            .iter()
            .all(|assignor| *assignor == Assignor::CooperativeSticky)
    }

    /// Prepares the member to join again after an error. Returns the error if it is not retriable.
    async fn recover(&mut self, error: ClientError) -> Result<(), ClientError> {
        match error.code() {
            // Both errors only mean that the member must send JoinGroup again.
            Some(ErrorCode::MemberIdRequired | ErrorCode::RebalanceInProgress) => {}
            // The group has rebalanced without this member, so others may already own its
            // partitions.
            Some(code @ (ErrorCode::UnknownMemberId | ErrorCode::IllegalGeneration)) => {
                self.drop_partitions(code).await
            }
            _ if may_continue(&error) => sleep(RETRY_BACKOFF).await,
            _ => return Err(error),
        }
        Ok(())
    }

    /// Runs one generation of the group: takes part in its rebalance, and sends heartbeats until
    /// the next rebalance is due.
    async fn run_generation(&mut self) -> Result<(), ClientError> {
        let joined = self.join().await?;
        let assigned = self.sync(joined).await?;

        // A member that has to revoke partitions joins again at once, so that the next rebalance
        // can assign them to other members.
        let keeps_all_partitions = self.owned.is_subset(&assigned);
        self.reconcile(assigned).await?;
        if keeps_all_partitions {
            self.send_heartbeats().await?;
        }

        // With an eager assignor, the member joins the next rebalance without partitions.
        if !self.is_cooperative() {
            let owned = std::mem::take(&mut self.owned);
            self.revoke(owned).await;
        }
        Ok(())
    }

    /// Revokes and adds partitions, so that the member owns exactly `assigned`.
    async fn reconcile(&mut self, assigned: BTreeSet<TopicPartition>) -> Result<(), ClientError> {
        let revoked: BTreeSet<_> = self.owned.difference(&assigned).cloned().collect();
        let added: BTreeSet<_> = assigned.difference(&self.owned).cloned().collect();

        // Record the revocation now, so that the next JoinGroup request omits the revoked
        // partitions even if `assign` fails below.
        self.owned.retain(|partition| assigned.contains(partition));
        self.revoke(revoked).await;

        self.member.assign(added, self.changes).await?;
        self.owned = assigned;
        Ok(())
    }

    /// Waits until the consumer has given up the partitions, and commits their offsets. Meanwhile,
    /// heartbeats only keep the session alive, so their errors are ignored.
    async fn revoke(&self, partitions: BTreeSet<TopicPartition>) {
        let heartbeat = || async {
            let _ = self.send_heartbeat().await;
        };
        self.member
            .revoke(partitions, self.changes, self.heartbeat_interval, heartbeat)
            .await;
    }

    /// Drops the partitions without a commit, after the coordinator has rejected the generation or
    /// the member id. After UNKNOWN_MEMBER_ID, the member also joins again without its id.
    async fn drop_partitions(&mut self, code: ErrorCode) {
        {
            let mut identity = self.member.identity.lock();
            identity.epoch = NO_GENERATION;
            if code == ErrorCode::UnknownMemberId {
                identity.member_id.clear();
            }
        }

        let lost = std::mem::take(&mut self.owned);
        if !lost.is_empty() {
            let _ = self.changes.send(Ok(Change::Lost(lost))).await;
        }
    }

    /// Sends JoinGroup, and stores the member id and the generation of the response.
    async fn join(&mut self) -> Result<JoinGroupResponse, ClientError> {
        let topics = self.member.subscription.topics(&self.member.client).await?;
        self.watch.update(&topics);
        let names: Vec<&str> = match &self.member.subscription {
            // Subscribe to topics that do not exist yet as well, so that the group leader can
            // assign them once they do.
            Subscription::Topics { names, .. } => names.iter().map(String::as_str).collect(),
            Subscription::Pattern(_) => topics.iter().map(|topic| &*topic.name).collect(),
        };

        let Identity { member_id, epoch } = self.member.identity();
        let settings = &self.member.settings;
        let request = JoinGroupRequest::default()
            .with_group_id(GroupId(text(&*settings.id)))
            .with_session_timeout_ms(millis(self.session_timeout))
            .with_rebalance_timeout_ms(millis(settings.rebalance_timeout))
            .with_member_id(text(member_id))
            .with_group_instance_id(settings.instance_id.as_deref().map(text))
            .with_protocol_type(text(PROTOCOL_TYPE))
            .with_protocols(self.protocols(names, epoch)?);
        let response = self
            .member
            .call(&request, settings.rebalance_timeout)
            .await?;

        // The id is stored before the error check, because MEMBER_ID_REQUIRED comes with the id
        // that the next request must use (KIP-394).
        if !response.member_id.is_empty() {
            self.member.identity.lock().member_id = response.member_id.to_string();
        }
        self.member.check(response.error_code)?;
        self.member.identity.lock().epoch = response.generation_id;
        Ok(response)
    }

    /// Returns the protocols for JoinGroup: each assignor with the encoded subscription.
    fn protocols(
        &self,
        topics: Vec<&str>,
        generation: i32,
    ) -> Result<Vec<JoinGroupRequestProtocol>, ClientError> {
        let owned = indexes_by_topic(&self.owned).map(|(topic, partitions)| {
            OwnedTopic::default()
                .with_topic(topic)
                .with_partitions(partitions)
        });
        let subscription = ConsumerProtocolSubscription::default()
            .with_topics(topics.into_iter().map(text).collect())
            .with_owned_partitions(owned.collect())
            .with_generation_id(generation);

        let mut protocols = Vec::new();
        for assignor in self.assignors {
            let mut subscription = subscription.clone();
            // Java's CooperativeStickyAssignor also sends the generation as its user data.
            if *assignor == Assignor::CooperativeSticky {
                subscription.user_data = Some(Bytes::copy_from_slice(&generation.to_be_bytes()));
            }

            let protocol = JoinGroupRequestProtocol::default()
                .with_name(text(assignor.name()))
                .with_metadata(encode(&subscription)?);
            protocols.push(protocol);
        }
        Ok(protocols)
    }

    /// Sends SyncGroup and returns the assignment of this member. The group leader first computes
    /// all assignments.
    async fn sync(
        &mut self,
        joined: JoinGroupResponse,
    ) -> Result<BTreeSet<TopicPartition>, ClientError> {
        let is_leader = joined.leader == joined.member_id;

        // The coordinator sets `skip_assignment` when a static leader rejoins a stable group, whose
        // assignment stays in place (KIP-814).
        let assignments = if is_leader && !joined.skip_assignment {
            self.assign_all(&joined).await?
        } else {
            Vec::new()
        };

        let settings = &self.member.settings;
        let request = SyncGroupRequest::default()
            .with_group_id(GroupId(text(&*settings.id)))
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id)
            .with_group_instance_id(settings.instance_id.as_deref().map(text))
            .with_protocol_type(Some(text(PROTOCOL_TYPE)))
            .with_protocol_name(joined.protocol_name)
            .with_assignments(assignments);
        let response = self
            .member
            .call(&request, settings.rebalance_timeout)
            .await?;
        self.member.check(response.error_code)?;

        if response.assignment.is_empty() {
            // An empty assignment has no version prefix, so it cannot be decoded.
            return Ok(BTreeSet::new());
        }
        let assignment: ConsumerProtocolAssignment = decode(&response.assignment)?;
        let topics = assignment.assigned_partitions.iter();
        let partitions = topics.flat_map(|topic| topic_partitions(&topic.topic, &topic.partitions));
        Ok(partitions.collect())
    }

    /// Runs the assignor that the coordinator has selected, and returns the assignments of all
    /// members.
    async fn assign_all(
        &mut self,
        joined: &JoinGroupResponse,
    ) -> Result<Vec<SyncGroupRequestAssignment>, ClientError> {
        let mut members = BTreeMap::new();
        for member in &joined.members {
            members.insert(member.member_id.to_string(), subscriber(member)?);
        }

        // Other members may subscribe to other topics than this one, so the leader looks up all of
        // them.
        let names: BTreeSet<String> = members
            .values()
            .flat_map(|member| member.topics.clone())
            .collect();
        let group_subscription = Subscription::Topics {
            names: names.into_iter().collect(),
            create: false,
        };
        let topics = group_subscription.topics(&self.member.client).await?;
        let partition_counts = topics
            .iter()
            .map(|topic| (topic.name.clone(), topic.partitions.len() as i32))
            .collect();

        let name = joined.protocol_name.as_deref().unwrap_or_default();
        let assignor = Assignor::parse(name)
            .ok_or_else(|| ApiError::new(ErrorCode::InconsistentGroupProtocol, None))?;
        assignor
            .assign(&members, &partition_counts)
            .into_iter()
            .map(|(member_id, partitions)| encode_assignment(member_id, &partitions))
            .collect()
    }

    /// Sends heartbeats until the member has to join again.
    async fn send_heartbeats(&mut self) -> Result<(), ClientError> {
        loop {
            sleep(self.heartbeat_interval).await;
            match self.send_heartbeat().await {
                Ok(()) => {}
                Err(error) if error.code() == Some(ErrorCode::RebalanceInProgress) => return Ok(()),
                Err(error) if error.is_temporary() => tracing::debug!(%error, "heartbeat failed"),
                Err(error) => return Err(error),
            }

            if self.watch.is_due() {
                let has_changed = self.refresh_topics().await?;
                if has_changed {
                    return Ok(());
                }
            }
        }
    }

    /// Fetches the subscribed topics, and returns whether they have changed since the last check.
    /// An outage counts as no change.
    async fn refresh_topics(&mut self) -> Result<bool, ClientError> {
        match self.member.subscription.topics(&self.member.client).await {
            Ok(topics) => Ok(self.watch.update(&topics)),
            Err(error) if may_continue(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn send_heartbeat(&self) -> Result<(), ClientError> {
        let identity = self.member.identity();
        let request = HeartbeatRequest::default()
            .with_group_id(GroupId(text(&*self.member.settings.id)))
            .with_generation_id(identity.epoch)
            .with_member_id(text(identity.member_id))
            .with_group_instance_id(self.member.settings.instance_id.as_deref().map(text));

        let response = self.member.call(&request, NO_REBALANCE_WAIT).await?;
        self.member.check(response.error_code)
    }
}

/// Decodes the subscription of a member in a JoinGroup response.
fn subscriber(member: &JoinGroupResponseMember) -> Result<Subscriber, ClientError> {
    let subscription: ConsumerProtocolSubscription = decode(&member.metadata)?;

    let topics = subscription.topics.iter().map(ToString::to_string);
    let owned = subscription
        .owned_partitions
        .iter()
        .flat_map(|topic| topic_partitions(&topic.topic, &topic.partitions));
    Ok(Subscriber {
        instance_id: member.group_instance_id.as_ref().map(ToString::to_string),
        topics: topics.collect(),
        owned: owned.collect(),
        generation: subscription.generation_id,
    })
}

/// Encodes the assignment of one member for SyncGroup.
fn encode_assignment(
    member_id: String,
    partitions: &BTreeSet<TopicPartition>,
) -> Result<SyncGroupRequestAssignment, ClientError> {
    let topics = indexes_by_topic(partitions).map(|(topic, partitions)| {
        AssignedTopic::default()
            .with_topic(topic)
            .with_partitions(partitions)
    });
    let assignment =
        ConsumerProtocolAssignment::default().with_assigned_partitions(topics.collect());

    Ok(SyncGroupRequestAssignment::default()
        .with_member_id(text(member_id))
        .with_assignment(encode(&assignment)?))
}

/// Encodes a subscription or an assignment, prefixed with its schema version.
fn encode(message: &impl Encodable) -> Result<Bytes, ClientError> {
    let mut bytes = BytesMut::new();
    bytes.put_i16(METADATA_VERSION);
    message
        .encode(&mut bytes, METADATA_VERSION)
        .map_err(|_| unreadable())?;
    Ok(bytes.freeze())
}

/// Decodes a subscription or an assignment. Newer versions only add fields at the end.
fn decode<T: Decodable>(bytes: &Bytes) -> Result<T, ClientError> {
    let mut bytes = bytes.clone();
    let version = bytes.try_get_i16().map_err(|_| unreadable())?;
    T::decode(&mut bytes, version.min(METADATA_VERSION)).map_err(|_| unreadable())
}

fn unreadable() -> ClientError {
    let why = "cannot read the subscription of a member or the assignment";
    ApiError::new(ErrorCode::InconsistentGroupProtocol, Some(why)).into()
}
