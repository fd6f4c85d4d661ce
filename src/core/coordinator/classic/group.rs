//! State of a classic group and its invariants.
//!
//! The group maintains several counters and indexes over its members, so that a request does not
//! have to visit all of them. Members are therefore added, updated and removed only by the methods
//! in this file. The tests verify the invariants with `ClassicGroup::check`.
//!
//! A rebalance starts with the *join phase*, in which the group collects the JoinGroup requests of
//! its members. A request is *pending* until it is answered, and is represented by its `Token`. A
//! *pending member* is not a member yet: it is an id that was returned with MEMBER_ID_REQUIRED
//! (KIP-394). A *protocol* is the name of an assignor, such as `range`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use ottla_activity::Departure;
use ottla_base::ErrorCode;

use super::member::Member;
use crate::command::Protocol;
use crate::consumer_protocol;
use crate::machine::Token;

/// Phase of a classic group. Kafka has a fifth state, `Dead`; here, a dead group is removed from
/// the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// The group has no members, but may have committed offsets.
    Empty,
    /// The group waits for the JoinGroup requests of its members.
    PreparingRebalance,
    /// The group waits for the assignment of the leader.
    CompletingRebalance,
    /// The assignment of the current generation is committed.
    Stable,
}

impl State {
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
        }
    }
}

/// A group whose leader, one of the members, computes the assignment.
#[derive(Debug)]
pub(crate) struct ClassicGroup {
    pub id: Arc<str>,
    pub generation: i32,
    /// `None` for a group that never had members: a "simple" group that only stores offsets.
    pub protocol_type: Option<String>,
    /// The assignor of this generation.
    pub protocol: Option<String>,
    pub leader: Option<Arc<str>>,

    /// A new member joined during the initial rebalance delay of an empty group, so the delay is
    /// extended.
    pub new_member_added: bool,
    /// The group was loaded with members but without a valid assignment, so the members must
    /// rejoin.
    pub is_unassigned: bool,
    /// Members that have not sent SyncGroup in this generation.
    pub pending_sync: BTreeSet<Arc<str>>,
    /// Topics that the members subscribe to. `None` if they are unknown: the protocol type is not
    /// `consumer`, no generation has started yet, or a subscription cannot be parsed.
    pub subscribed_topics: Option<BTreeSet<String>>,
    /// The latest removal of the last member. Kept in memory only.
    pub departure: Option<Departure>,

    pub(super) state: State,
    pub(super) previous_state: Option<State>,
    /// Time of the last state change; `None` in records of very old releases.
    pub(super) state_since_ms: Option<i64>,

    members: BTreeMap<Arc<str>, Member>,
    /// Member ids by instance id.
    static_members: HashMap<String, Arc<str>>,
    /// Ids that were returned to clients and have not been used to join yet.
    pending_members: BTreeSet<Arc<str>>,

    /// Total size of the data that clients sent: the members with their metadata, and the pending
    /// ids.
    size_bytes: usize,
    /// Number of members with a pending JoinGroup request.
    awaiting_join: usize,
    /// Number of members that support each protocol.
    supported_protocols: HashMap<String, usize>,
}

impl ClassicGroup {
    pub fn new(id: Arc<str>, now_ms: i64) -> Self {
        Self {
            id,
            generation: 0,
            protocol_type: None,
            protocol: None,
            leader: None,
            new_member_added: false,
            is_unassigned: false,
            pending_sync: BTreeSet::new(),
            subscribed_topics: None,
            departure: None,
            state: State::Empty,
            previous_state: None,
            state_since_ms: Some(now_ms),
            members: BTreeMap::new(),
            static_members: HashMap::new(),
            pending_members: BTreeSet::new(),
            size_bytes: 0,
            awaiting_join: 0,
            supported_protocols: HashMap::new(),
        }
    }

    pub fn state(&self) -> State {
        self.state
    }

    pub fn is_in(&self, state: State) -> bool {
        self.state == state
    }

    pub fn state_since_ms(&self) -> Option<i64> {
        self.state_since_ms
    }

    pub fn transition_to(&mut self, state: State, now_ms: i64) {
        debug_assert!(
            state != State::Empty || self.members.is_empty(),
            "a group with members must not become empty"
        );
        debug_assert!(
            state != State::Stable || self.state == State::CompletingRebalance,
            "a group must become stable only by receiving its assignment"
        );
        debug_assert!(
            self.members().all(|member| member.awaiting_sync.is_none())
                || state == State::CompletingRebalance,
            "all SyncGroup requests must be answered before the group stops waiting for an \
             assignment"
        );

        self.previous_state = Some(self.state);
        self.state = state;
        self.state_since_ms = Some(now_ms);
    }

    /// Returns whether the group was empty before its current state.
    pub fn is_initial_rebalance(&self) -> bool {
        self.previous_state == Some(State::Empty)
    }

    /// Returns whether a new rebalance can start, which is the case outside of the join phase.
    pub fn can_rebalance(&self) -> bool {
        self.state != State::PreparingRebalance
    }

    pub fn members(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.members.values()
    }

    /// Returns a copy of the member ids, for loops that change the group.
    pub fn member_ids(&self) -> Vec<Arc<str>> {
        self.members.keys().cloned().collect()
    }

    pub fn members_mut(&mut self) -> impl Iterator<Item = &mut Member> {
        self.members.values_mut()
    }

    pub fn member(&self, id: &str) -> Option<&Member> {
        self.members.get(id)
    }

    pub fn member_mut(&mut self, id: &str) -> Option<&mut Member> {
        self.members.get_mut(id)
    }

    pub fn has_member(&self, id: &str) -> bool {
        self.members.contains_key(id)
    }

    pub fn static_member_id(&self, instance_id: &str) -> Option<&Arc<str>> {
        self.static_members.get(instance_id)
    }

    pub fn is_leader(&self, id: &str) -> bool {
        self.leader.as_deref() == Some(id)
    }

    /// Remembers an id that was returned with MEMBER_ID_REQUIRED, until the client joins with it.
    pub fn add_pending_member(&mut self, id: Arc<str>) {
        self.size_bytes += id.len();
        if let Some(duplicate) = self.pending_members.replace(id) {
            self.size_bytes -= duplicate.len();
        }
    }

    fn remove_pending_member(&mut self, id: &str) {
        if let Some(pending) = self.pending_members.take(id) {
            self.size_bytes -= pending.len();
        }
    }

    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    pub fn is_pending_member(&self, id: &str) -> bool {
        self.pending_members.contains(id)
    }

    pub fn awaiting_join_count(&self) -> usize {
        self.awaiting_join
    }

    /// Returns whether the join phase has nothing to wait for: neither a member nor a pending id.
    pub fn all_members_joined(&self) -> bool {
        self.awaiting_join == self.members.len() && self.pending_members.is_empty()
    }

    /// Returns the longest rebalance timeout of the members. The result is 0 if there are no
    /// members, or if all of them sent a negative timeout.
    pub fn rebalance_timeout_ms(&self) -> i32 {
        let longest_ms = self
            .members()
            .map(|member| member.rebalance_timeout_ms)
            .max();
        longest_ms.unwrap_or(0).max(0)
    }

    pub fn uses_consumer_protocol(&self) -> bool {
        self.protocol_type.as_deref() == Some(consumer_protocol::PROTOCOL_TYPE)
    }

    /// Returns whether a member may be consuming the topic, which protects its offsets from
    /// deletion. To be safe, a group of consumers with unknown subscriptions counts as subscribed
    /// to all topics.
    pub fn is_subscribed_to(&self, topic: &str) -> bool {
        match &self.subscribed_topics {
            Some(topics) => topics.contains(topic),
            None => self.uses_consumer_protocol(),
        }
    }

    /// Adds a member. The first member determines the protocol type of the group and becomes the
    /// leader.
    pub fn add(&mut self, member: Member, protocol_type: &str) {
        if let Some(instance_id) = &member.instance_id {
            self.static_members
                .insert(instance_id.clone(), member.id.clone());
        }
        if self.members.is_empty() {
            self.protocol_type = Some(protocol_type.to_owned());
        }
        if self.leader.is_none() {
            self.leader = Some(member.id.clone());
        }

        self.remove_pending_member(&member.id);
        self.size_bytes += member.size_bytes();
        count_protocols(&mut self.supported_protocols, &member.protocols);
        self.awaiting_join += usize::from(member.is_awaiting_join());
        self.members.insert(member.id.clone(), member);
    }

    /// Removes a member and returns it with its pending requests, which the caller must answer.
    /// Also removes a pending member with this id, for which it returns `None`.
    pub fn remove(&mut self, id: &str) -> Option<Member> {
        let removed = self.members.remove(id);
        if let Some(member) = &removed {
            self.size_bytes -= member.size_bytes();
            uncount_protocols(&mut self.supported_protocols, &member.protocols);
            self.awaiting_join -= usize::from(member.is_awaiting_join());
            if let Some(instance_id) = &member.instance_id {
                self.static_members.remove(instance_id);
            }
        }

        if self.is_leader(id) {
            self.leader = self.members.keys().next().cloned();
        }

        self.remove_pending_member(id);
        self.pending_sync.remove(id);
        removed
    }

    /// Replaces the id of a static member and returns the old member. The caller must answer its
    /// pending requests; the new id has none yet.
    pub fn replace_static_member(&mut self, old_id: &str, new_id: Arc<str>) -> Option<Member> {
        let old = self.members.remove(old_id)?;
        let new = Member {
            id: new_id.clone(),
            awaiting_join: None,
            awaiting_sync: None,
            is_new: false,
            ..old.clone()
        };

        self.awaiting_join -= usize::from(old.is_awaiting_join());
        self.size_bytes = self.size_bytes + new.size_bytes() - old.size_bytes();

        if self.is_leader(old_id) {
            self.leader = Some(new_id.clone());
        }
        // If the old id has not sent SyncGroup in this generation, the request is now expected from
        // the new id.
        if self.pending_sync.remove(old_id) {
            self.pending_sync.insert(new_id.clone());
        }
        if let Some(instance_id) = &new.instance_id {
            self.static_members
                .insert(instance_id.clone(), new_id.clone());
        }

        self.members.insert(new_id, new);
        Some(old)
    }

    /// Updates a member from a JoinGroup request. Returns the pending request that this one
    /// replaces, if any.
    pub fn update_member(
        &mut self,
        id: &str,
        properties: MemberProperties,
        join_token: Option<Token>,
    ) -> Option<Token> {
        let member = self.members.get_mut(id)?;

        self.awaiting_join -= usize::from(member.is_awaiting_join());
        self.awaiting_join += usize::from(join_token.is_some());
        let replaced = std::mem::replace(&mut member.awaiting_join, join_token);

        member.rebalance_timeout_ms = properties.rebalance_timeout_ms;
        member.session_timeout_ms = properties.session_timeout_ms;

        let old_names = member.protocols.iter().map(|protocol| &protocol.name);
        let new_names = properties.protocols.iter().map(|protocol| &protocol.name);
        if !old_names.eq(new_names) {
            uncount_protocols(&mut self.supported_protocols, &member.protocols);
            count_protocols(&mut self.supported_protocols, &properties.protocols);
        }

        self.size_bytes -= member.size_bytes();
        member.protocols = properties.protocols;
        self.size_bytes += member.size_bytes();

        replaced
    }

    /// Takes the pending JoinGroup request of a member. The caller must answer it.
    pub fn take_awaiting_join(&mut self, id: &str) -> Option<Token> {
        let token = self.members.get_mut(id)?.awaiting_join.take()?;
        self.awaiting_join -= 1;
        Some(token)
    }

    /// Ensures that the leader is one of the members that joined. Returns false if no member
    /// joined.
    pub fn elect_joined_leader(&mut self) -> bool {
        // Only a group without members has no leader.
        let Some(leader) = &self.leader else {
            return false;
        };
        if self.member(leader).is_some_and(Member::is_awaiting_join) {
            return true;
        }

        let Some(successor) = self.members().find(|member| member.is_awaiting_join()) else {
            return false;
        };
        self.leader = Some(successor.id.clone());
        true
    }

    /// Returns whether the group can accept a member with this protocol type and these protocols.
    pub fn supports(&self, protocol_type: &str, protocols: &[Protocol]) -> bool {
        // The first member determines the protocol type, so any is acceptable.
        if self.is_in(State::Empty) {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }

        self.protocol_type.as_deref() == Some(protocol_type)
            && protocols
                .iter()
                .any(|protocol| self.is_supported_by_all(&protocol.name))
    }

    /// Returns the assignor that most members prefer, among the assignors that all members support.
    pub fn select_protocol(&self) -> Option<String> {
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.members.values() {
            let vote = member
                .protocols
                .iter()
                .find(|protocol| self.is_supported_by_all(&protocol.name));
            if let Some(protocol) = vote {
                *votes.entry(&protocol.name).or_default() += 1;
            }
        }

        // `max_by_key` returns the last maximum. The order is reversed, so that the alphabetically
        // first name wins a tie.
        let winner = votes.into_iter().rev().max_by_key(|(_, count)| *count);
        winner.map(|(name, _)| name.to_owned())
    }

    /// Checks that the member id exists and matches the instance id.
    pub fn validate_member(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<(), ErrorCode> {
        if let Some(instance_id) = instance_id {
            let current_id = self
                .static_member_id(instance_id)
                .ok_or(ErrorCode::UnknownMemberId)?;
            if current_id.as_ref() != member_id {
                return Err(ErrorCode::FencedInstanceId);
            }
        }

        if self.has_member(member_id) {
            Ok(())
        } else {
            Err(ErrorCode::UnknownMemberId)
        }
    }

    fn is_supported_by_all(&self, protocol: &str) -> bool {
        self.supported_protocols.get(protocol).copied().unwrap_or(0) == self.members.len()
    }
}

/// Adds a member's protocols to the number of members that support each protocol.
fn count_protocols(counts: &mut HashMap<String, usize>, protocols: &[Protocol]) {
    for protocol in protocols {
        *counts.entry(protocol.name.clone()).or_default() += 1;
    }
}

/// Reverts [`count_protocols`]. A protocol that no member supports has no entry.
fn uncount_protocols(counts: &mut HashMap<String, usize>, protocols: &[Protocol]) {
    for protocol in protocols {
        match counts.get_mut(&protocol.name) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                counts.remove(&protocol.name);
            }
        }
    }
}

/// Member properties from a JoinGroup request, without the ids.
#[derive(Clone, Debug)]
pub(crate) struct MemberProperties {
    pub protocols: Vec<Protocol>,
    pub rebalance_timeout_ms: i32,
    pub session_timeout_ms: i32,
}

#[cfg(test)]
impl ClassicGroup {
    /// Checks the invariants of the group.
    pub fn check(&self) {
        let awaiting = self
            .members()
            .filter(|member| member.is_awaiting_join())
            .count();
        assert_eq!(self.awaiting_join, awaiting);

        let pending_bytes: usize = self.pending_members.iter().map(|id| id.len()).sum();
        let members_bytes: usize = self.members.values().map(Member::size_bytes).sum();
        assert_eq!(self.size_bytes, pending_bytes + members_bytes);

        let mut supported = HashMap::new();
        for protocol in self.members.values().flat_map(|member| &member.protocols) {
            *supported.entry(protocol.name.clone()).or_insert(0usize) += 1;
        }
        assert_eq!(self.supported_protocols, supported);

        for (instance_id, member_id) in &self.static_members {
            assert_eq!(
                self.members[member_id].instance_id.as_ref(),
                Some(instance_id)
            );
        }
        let static_members = self.members().filter(|member| member.is_static()).count();
        assert_eq!(self.static_members.len(), static_members);

        match &self.leader {
            Some(leader) => assert!(self.has_member(leader)),
            None => assert!(self.members.is_empty()),
        }
        assert!(self.pending_members.iter().all(|id| !self.has_member(id)));

        match self.state {
            State::Empty => assert!(self.members.is_empty()),
            State::PreparingRebalance => {
                assert!(self.members().all(|member| member.awaiting_sync.is_none()));
            }
            State::CompletingRebalance => assert_eq!(awaiting, 0),
            State::Stable => assert!(!self.members.is_empty()),
        }
    }
}
