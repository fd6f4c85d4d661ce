//! Simulated clients. Each has one request in flight and only uses the partitions that the
//! responses assigned to it.
//!
//! A client takes one step per tick: it either processes a response or sends its next request. A
//! client of the consumer protocol (KIP-848) only sends heartbeats. A client of the classic
//! protocol sends JoinGroup, then SyncGroup, and then heartbeats until it has to rejoin.

use bytes::{BufMut, Bytes, BytesMut};
use ottla_base::schema::{Schema, Writer};
use ottla_base::{ErrorCode, Uuid};

use super::coordinator::{Coordinator, GROUP, TOPIC};
use crate::Token;
use crate::command::*;
use crate::consumer_protocol::{self, Assignment, Subscription};
use crate::modern_group::assignment::Partitions;
use crate::modern_group::{JOIN_EPOCH, LEAVE_EPOCH, LEAVE_STATIC_EPOCH};

#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    Consumer,
    ConsumerByRegex,
    /// Classic protocol; revokes all partitions before it rejoins.
    Eager,
    /// Classic protocol; revokes only partitions that are no longer assigned to it, and then
    /// rejoins.
    Cooperative,
}

const CONSUMER_SESSION_MS: i64 = 45_000;
const CLASSIC_SESSION_MS: i32 = 10_000;
/// Longer than the session timeout, so sessions always expire first.
const REBALANCE_TIMEOUT_MS: i32 = 600_000;

/// Version of the subscriptions and assignments in a classic group; the first with owned
/// partitions.
const CONSUMER_PROTOCOL_VERSION: i16 = 1;
/// Lower than any version of the topic metadata.
const UNKNOWN_TOPICS_VERSION: i64 = 0;
/// Number of ids from which the coordinator derives the member ids of one client.
const FRESH_IDS_PER_CLIENT: u128 = 1 << 32;

/// Determines the next request of a classic client. Other clients only use `GivenUp`.
#[derive(Debug, PartialEq)]
enum Phase {
    Join,
    Sync,
    /// The client has its assignment, and sends heartbeats.
    Member,
    /// Another client has the same instance id, so this one has stopped.
    GivenUp,
}

#[derive(Debug)]
pub struct Client {
    name: String,
    kind: Kind,
    instance_id: Option<String>,

    member_id: String,
    /// Member epoch, or generation in a classic group.
    epoch: i32,
    phase: Phase,
    owned: Partitions,

    pending_request: Option<Token>,
    /// Time at which the last request was sent. The client measures its session from it.
    last_request_ms: Option<i64>,
    /// The id in the last JoinGroup request, from which the coordinator derives a new member id.
    fresh_id: u128,

    /// Metadata of all members if this client is the leader of a classic group.
    group_members: Vec<JoinedMember>,
    /// Version of the topic metadata that the client used for its last assignment as leader.
    assigned_topics_version: i64,
    /// The coordinator has told this leader to keep the current assignment (KIP-814).
    skips_assignment: bool,
}

impl Client {
    pub fn new(number: usize, kind: Kind, instance_id: Option<String>) -> Self {
        let name = format!("m{number}");
        let is_consumer = matches!(kind, Kind::Consumer | Kind::ConsumerByRegex);
        Self {
            member_id: if is_consumer {
                name.clone()
            } else {
                String::new()
            },
            name,
            kind,
            instance_id,
            epoch: 0,
            phase: Phase::Join,
            owned: Partitions::new(),
            pending_request: None,
            last_request_ms: None,
            fresh_id: number as u128 * FRESH_IDS_PER_CLIENT,
            group_members: Vec::new(),
            assigned_topics_version: UNKNOWN_TOPICS_VERSION,
            skips_assignment: false,
        }
    }

    pub fn owned(&self) -> impl Iterator<Item = (Uuid, i32)> + '_ {
        self.owned
            .iter()
            .flat_map(|(topic, numbers)| numbers.iter().map(move |number| (*topic, *number)))
    }

    pub fn has_given_up(&self) -> bool {
        self.phase == Phase::GivenUp
    }

    /// Returns whether the session has expired at `now_ms` by the client's own clock.
    pub fn has_expired_at(&self, now_ms: i64, coordinator: &Coordinator) -> bool {
        let Some(last_request_ms) = self.last_request_ms else {
            return false;
        };

        // A client sends no heartbeats while it waits, for example for other members to join.
        let awaits_response = self
            .pending_request
            .is_some_and(|token| !coordinator.has_response(token));
        if awaits_response {
            return false;
        }

        let session_ms = if self.is_classic() {
            i64::from(CLASSIC_SESSION_MS)
        } else {
            CONSUMER_SESSION_MS
        };
        now_ms - last_request_ms >= session_ms
    }

    /// Processes the response to the pending request, or sends the next request if none is pending.
    pub fn tick(&mut self, coordinator: &mut Coordinator) {
        let Some(token) = self.pending_request else {
            self.send_next_request(coordinator);
            return;
        };

        if let Some(response) = coordinator.take_response(token) {
            self.pending_request = None;
            self.handle_response(response, coordinator);
        }
    }

    fn send_next_request(&mut self, coordinator: &mut Coordinator) {
        // The leader of a classic group rejoins to assign new partitions.
        let is_leader = !self.group_members.is_empty();
        let has_new_topics = self.assigned_topics_version < coordinator.topics().version();
        if self.phase == Phase::Member && is_leader && has_new_topics {
            self.phase = Phase::Join;
        }

        let command = match self.phase {
            Phase::GivenUp => return,
            _ if !self.is_classic() => self.consumer_heartbeat(),
            Phase::Join => self.join(coordinator),
            Phase::Sync => self.sync(coordinator),
            Phase::Member => Command::Heartbeat(Heartbeat {
                group_id: GROUP.to_owned(),
                member_id: self.member_id.clone(),
                group_instance_id: self.instance_id.clone(),
                generation_id: self.epoch,
            }),
        };

        self.last_request_ms = Some(coordinator.now_ms());
        self.pending_request = Some(coordinator.submit(command));
    }

    pub fn leave(&mut self, coordinator: &mut Coordinator) {
        self.owned.clear();
        let command = if !self.is_classic() {
            // A static member announces that it will return (KIP-848).
            self.epoch = if self.instance_id.is_some() {
                LEAVE_STATIC_EPOCH
            } else {
                LEAVE_EPOCH
            };
            self.consumer_heartbeat()
        } else if self.instance_id.is_some() {
            // A static member of a classic group sends no LeaveGroup request (KIP-345).
            return;
        } else {
            Command::Leave(LeaveGroup {
                group_id: GROUP.to_owned(),
                members: vec![LeavingMember {
                    member_id: self.member_id.clone(),
                    group_instance_id: None,
                    reason: None,
                }],
            })
        };

        coordinator.submit(command);
    }

    fn is_classic(&self) -> bool {
        matches!(self.kind, Kind::Eager | Kind::Cooperative)
    }

    /// Returns the ConsumerGroupHeartbeat request. A client that joins gives up its partitions.
    fn consumer_heartbeat(&mut self) -> Command {
        if self.epoch == JOIN_EPOCH {
            self.owned.clear();
        }

        let (topic_names, topic_regex) = if self.kind == Kind::ConsumerByRegex {
            (Vec::new(), "[t]".to_owned())
        } else {
            (vec![TOPIC.to_owned()], String::new())
        };
        Command::ConsumerHeartbeat(ConsumerHeartbeat {
            group_id: GROUP.to_owned(),
            member_id: self.member_id.clone(),
            member_epoch: self.epoch,
            instance_id: self.instance_id.clone(),
            rack_id: None,
            client_id: self.name.clone(),
            client_host: "/127.0.0.1".to_owned(),
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            topic_names: Some(topic_names),
            topic_regex: Some(topic_regex),
            server_assignor: None,
            owned: Some(self.owned.clone()),
            visible_topics: VisibleTopics::default(),
        })
    }

    /// Returns the JoinGroup request. An eager client gives up its partitions first.
    fn join(&mut self, coordinator: &Coordinator) -> Command {
        if self.kind == Kind::Eager {
            self.owned.clear();
        }
        self.fresh_id += 1;
        self.group_members.clear();

        let owned = Assignment::of(&self.owned, coordinator.topics()).assigned_partitions;
        let metadata = Subscription {
            topics: vec![TOPIC.to_owned()],
            owned_partitions: owned,
            ..Subscription::default()
        };

        Command::Join(JoinGroup {
            group_id: GROUP.to_owned(),
            member_id: self.member_id.clone(),
            group_instance_id: self.instance_id.clone(),
            client_id: self.name.clone(),
            client_host: "/127.0.0.1".to_owned(),
            protocol_type: "consumer".to_owned(),
            protocols: vec![Protocol {
                name: "range".to_owned(),
                metadata: encode_with_version(&metadata, CONSUMER_PROTOCOL_VERSION),
            }],
            session_timeout_ms: CLASSIC_SESSION_MS,
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            reason: None,
            requires_known_member_id: true,
            supports_skipping_assignment: true,
            fresh_id: Uuid::from_u128(self.fresh_id),
        })
    }

    /// Returns the SyncGroup request. Only that of the leader contains assignments.
    fn sync(&mut self, coordinator: &Coordinator) -> Command {
        // A leader that skips the assignment does not know for which version of the topics the
        // current assignment was computed.
        self.assigned_topics_version = if self.skips_assignment {
            UNKNOWN_TOPICS_VERSION
        } else {
            coordinator.topics().version()
        };

        let targets = assign(&self.group_members, coordinator);
        let mut assignments = Vec::new();
        for (member, target) in self.group_members.iter().zip(&targets) {
            let assignment = Assignment::of(target, coordinator.topics());
            let encoded = assignment.to_bytes(CONSUMER_PROTOCOL_VERSION);
            assignments.push((member.member_id.clone(), encoded.expect("encodes")));
        }

        Command::Sync(SyncGroup {
            group_id: GROUP.to_owned(),
            member_id: self.member_id.clone(),
            group_instance_id: self.instance_id.clone(),
            generation_id: self.epoch,
            protocol_type: None,
            protocol_name: None,
            assignments,
        })
    }

    fn handle_response(&mut self, response: Response, coordinator: &Coordinator) {
        match response {
            Response::ConsumerHeartbeat(result) => {
                self.handle_consumer(result.map_err(|rejected| rejected.error))
            }
            Response::Joined(joined) => self.handle_joined(joined),
            Response::Synced(synced) => self.handle_synced(synced, coordinator),
            Response::Heartbeat(error) => self.handle_error(error),
            // The client repeats the request.
            Response::Failed(_) => {}
            other => panic!("{other:?}"),
        }
    }

    fn handle_consumer(&mut self, result: Result<ConsumerHeartbeatResponse, ErrorCode>) {
        match result {
            Ok(response) => {
                self.epoch = response.member_epoch;
                if let Some(assignment) = response.assignment {
                    self.owned = assignment;
                }
            }
            Err(ErrorCode::UnreleasedInstanceId | ErrorCode::FencedInstanceId) => {
                self.owned.clear();
                self.phase = Phase::GivenUp;
            }
            Err(_) => {
                self.owned.clear();
                self.epoch = JOIN_EPOCH;
            }
        }
    }

    fn handle_joined(&mut self, joined: Joined) {
        match joined.error {
            ErrorCode::None => {
                self.epoch = joined.generation_id;
                self.member_id = joined.member_id;
                self.group_members = joined.members;
                self.skips_assignment = joined.skip_assignment;
                self.phase = Phase::Sync;
            }
            ErrorCode::MemberIdRequired => self.member_id = joined.member_id,
            error => self.handle_error(error),
        }
    }

    fn handle_synced(&mut self, synced: Synced, coordinator: &Coordinator) {
        if synced.error != ErrorCode::None {
            return self.handle_error(synced.error);
        }

        let assigned = if synced.assignment.is_empty() {
            Partitions::new()
        } else {
            let decoded = consumer_protocol::decode::<Assignment>(&synced.assignment);
            let (_version, assignment) = decoded.expect("a simulated leader has encoded it");
            assignment.partitions(coordinator.topics())
        };

        // A client that loses a partition rejoins, so that the next generation can assign it.
        let is_assigned = |(topic, number): (Uuid, i32)| {
            assigned
                .get(&topic)
                .is_some_and(|numbers| numbers.contains(&number))
        };
        let loses_partition = self.owned().any(|partition| !is_assigned(partition));

        self.phase = if loses_partition {
            Phase::Join
        } else {
            Phase::Member
        };
        self.owned = assigned;
    }

    fn handle_error(&mut self, error: ErrorCode) {
        match error {
            ErrorCode::None | ErrorCode::CoordinatorNotAvailable | ErrorCode::NotCoordinator => {}
            ErrorCode::RebalanceInProgress => self.phase = Phase::Join,
            ErrorCode::IllegalGeneration => {
                self.owned.clear();
                self.phase = Phase::Join;
            }
            ErrorCode::UnknownMemberId => {
                self.owned.clear();
                self.member_id.clear();
                self.phase = Phase::Join;
            }
            ErrorCode::FencedInstanceId => {
                self.owned.clear();
                self.phase = Phase::GivenUp;
            }
            other => panic!("{}: {other}", self.name),
        }
    }
}

/// Computes the assignment of a classic group: the partitions of each of `members`, in their order.
fn assign(members: &[JoinedMember], coordinator: &Coordinator) -> Vec<Partitions> {
    // A follower knows no members, and assigns nothing.
    if members.is_empty() {
        return Vec::new();
    }

    // Each partition stays with the first member that reports it as owned.
    let mut unassigned = coordinator.all_partitions();
    let mut targets = Vec::new();
    for member in members {
        let decoded = consumer_protocol::decode::<Subscription>(&member.metadata);
        let (_version, subscription) = decoded.expect("a simulated client has encoded it");

        let mut target = Partitions::new();
        for (topic, numbers) in subscription.owned(coordinator.topics()) {
            let kept = target.entry(topic).or_default();
            for number in numbers {
                let was_unassigned = unassigned.remove(&(topic, number));
                if was_unassigned {
                    kept.insert(number);
                }
            }
        }
        targets.push(target);
    }

    // The other partitions are distributed round-robin.
    for (index, (topic, number)) in unassigned.into_iter().enumerate() {
        let target = &mut targets[index % members.len()];
        target.entry(topic).or_default().insert(number);
    }
    targets
}

/// Encodes a message after its version, as the classic protocol embeds it in requests.
fn encode_with_version(message: &impl Schema, version: i16) -> Bytes {
    let mut writer = Writer::new();
    message.encode(&mut writer, version).expect("encodes");
    let mut out = BytesMut::new();
    out.put_i16(version);
    out.put_slice(&writer.into_bytes());
    out.freeze()
}
