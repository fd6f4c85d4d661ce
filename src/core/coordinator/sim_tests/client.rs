//! Simulated clients. Each has one request in flight and only uses the partitions that the
//! responses assigned to it.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use ottla_base::schema::{Schema, Writer};
use ottla_base::{ErrorCode, Uuid};

use super::coordinator::{Coordinator, GROUP, TOPIC};
use crate::Token;
use crate::command::*;
use crate::consumer_protocol::{self, Assignment, Subscription};
use crate::modern_group::assignment::Partitions;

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

#[derive(Debug, PartialEq)]
enum Phase {
    Join,
    Sync,
    Member,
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
    request_ms: i64,
    response_ms: i64,
    fresh_id: u128,

    /// Metadata of all members if this client is the leader of a classic group.
    group_members: Vec<JoinedMember>,
    /// Version of the topic metadata that the client used for its last assignment as leader.
    assigned_topics_version: i64,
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
            request_ms: 0,
            response_ms: i64::MAX,
            fresh_id: (number as u128) << 32,
            group_members: Vec::new(),
            assigned_topics_version: 0,
            skips_assignment: false,
        }
    }

    pub fn owned(&self) -> impl Iterator<Item = (Uuid, i32)> + '_ {
        let pairs = |(topic, numbers): (&Uuid, &BTreeSet<i32>)| {
            let topic = *topic;
            numbers
                .iter()
                .map(move |number| (topic, *number))
                .collect::<Vec<_>>()
        };
        self.owned.iter().flat_map(pairs)
    }

    pub fn has_given_up(&self) -> bool {
        self.phase == Phase::GivenUp
    }

    /// Returns whether the session has expired at `now_ms` by the client's own clock.
    pub fn is_late_at(&self, now_ms: i64, coordinator: &Coordinator) -> bool {
        let session_ms = if self.is_classic() {
            i64::from(CLASSIC_SESSION_MS)
        } else {
            CONSUMER_SESSION_MS
        };

        // Clients that wait for other members to join send no heartbeats.
        let waits = self
            .pending_request
            .is_some_and(|token| !coordinator.has_response(token));

        // An unprocessed response is considered as old as its request.
        let response_ms = match self.pending_request {
            Some(_) => self.request_ms,
            None => self.response_ms,
        };

        !waits && now_ms.saturating_sub(response_ms) >= session_ms
    }

    /// Processes the pending response, if it has arrived, and sends the next request.
    pub fn tick(&mut self, coordinator: &mut Coordinator) {
        if let Some(token) = self.pending_request {
            let Some(response) = coordinator.response(token) else {
                return;
            };
            self.pending_request = None;
            self.response_ms = self.request_ms;
            self.handle_response(response, coordinator);
            return;
        }

        // The leader of a classic group rejoins to assign new partitions.
        let is_assignment_stale = !self.group_members.is_empty()
            && self.assigned_topics_version < coordinator.topics().version();
        if self.phase == Phase::Member && is_assignment_stale {
            self.phase = Phase::Join;
        }

        let command = match (self.is_classic(), &self.phase) {
            (_, Phase::GivenUp) => return,
            (false, _) => self.heartbeat(),
            (true, Phase::Join) => self.join(coordinator),
            (true, Phase::Sync) => self.sync(coordinator),
            (true, Phase::Member) => Command::Heartbeat(Heartbeat {
                group_id: GROUP.to_owned(),
                member_id: self.member_id.clone(),
                group_instance_id: self.instance_id.clone(),
                generation_id: self.epoch,
            }),
        };

        self.request_ms = coordinator.now_ms();
        self.pending_request = Some(coordinator.ask(command));
    }

    pub fn leave(&mut self, coordinator: &mut Coordinator) {
        self.owned.clear();
        let command = if !self.is_classic() {
            // Epoch -2 announces that a static member will return (KIP-848).
            self.epoch = if self.instance_id.is_some() { -2 } else { -1 };
            self.heartbeat()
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

        coordinator.ask(command);
    }

    fn is_classic(&self) -> bool {
        matches!(self.kind, Kind::Eager | Kind::Cooperative)
    }

    fn heartbeat(&mut self) -> Command {
        let joins = self.epoch == 0;
        if joins {
            self.owned.clear();
        }

        let by_regex = self.kind == Kind::ConsumerByRegex;
        Command::ConsumerHeartbeat(ConsumerHeartbeat {
            group_id: GROUP.to_owned(),
            member_id: self.member_id.clone(),
            member_epoch: self.epoch,
            instance_id: self.instance_id.clone(),
            rack_id: None,
            client_id: self.name.clone(),
            client_host: "/127.0.0.1".to_owned(),
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            topic_names: Some(if by_regex {
                Vec::new()
            } else {
                vec![TOPIC.to_owned()]
            }),
            topic_regex: Some(if by_regex {
                "[t]".to_owned()
            } else {
                String::new()
            }),
            server_assignor: None,
            owned: Some(self.owned.clone()),
            visible_topics: VisibleTopics::default(),
        })
    }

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
                metadata: versioned(&metadata, 1),
            }],
            session_timeout_ms: CLASSIC_SESSION_MS,
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            reason: None,
            requires_known_member_id: true,
            supports_skipping_assignment: true,
            fresh_id: Uuid::from_u128(self.fresh_id),
        })
    }

    /// Returns the SyncGroup request. The leader keeps the current owners and distributes unowned
    /// partitions round-robin.
    fn sync(&mut self, coordinator: &Coordinator) -> Command {
        // A leader that skips the assignment does not know for which version of the topics the
        // current assignment was computed.
        self.assigned_topics_version = if self.skips_assignment {
            0
        } else {
            coordinator.topics().version()
        };

        let mut targets: Vec<(String, Partitions)> = Vec::new();
        let mut free = coordinator.all_partitions();
        for member in &self.group_members {
            let (_, subscription) =
                consumer_protocol::decode::<Subscription>(&member.metadata).expect("is ours");
            let mut owned = subscription.owned(coordinator.topics());
            for (topic, numbers) in &mut owned {
                numbers.retain(|number| free.remove(&(*topic, *number)));
            }
            targets.push((member.member_id.clone(), owned));
        }

        for (index, (topic, number)) in free.into_iter().enumerate() {
            let count = targets.len().max(1);
            if let Some((_, target)) = targets.get_mut(index % count) {
                target.entry(topic).or_default().insert(number);
            }
        }

        let assign = |(id, target): (String, Partitions)| {
            let assignment = Assignment::of(&target, coordinator.topics());
            (id, assignment.to_bytes(1).expect("encodes"))
        };
        Command::Sync(SyncGroup {
            group_id: GROUP.to_owned(),
            member_id: self.member_id.clone(),
            group_instance_id: self.instance_id.clone(),
            generation_id: self.epoch,
            protocol_type: None,
            protocol_name: None,
            assignments: targets.into_iter().map(assign).collect(),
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
            _ => {
                self.owned.clear();
                self.epoch = 0;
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
            decoded.expect("is ours").1.partitions(coordinator.topics())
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

fn versioned(message: &impl Schema, version: i16) -> Bytes {
    let mut writer = Writer::new();
    message.encode(&mut writer, version).expect("encodes");
    let mut out = BytesMut::new();
    out.put_i16(version);
    out.put_slice(&writer.into_bytes());
    out.freeze()
}
