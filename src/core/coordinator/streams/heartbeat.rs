//! Computes the records and the response of one StreamsGroupHeartbeat request (KIP-1071).
//!
//! The request and the topic metadata determine the group epoch, the group epoch determines the
//! target assignment, and the member then moves towards its target. Apart from [`VolatileState`],
//! the state only changes when the resulting records are replayed.
//!
//! The *configured* topology is the topology applied to the existing topics, which yields the
//! tasks. An *endpoint* is the address at which a member answers interactive queries. A member
//! receives the endpoints of all members when its endpoint epoch differs from the group's.
//!
//! A *join* is a heartbeat with member epoch 0. The *metadata hash* covers the topics that the
//! topology requires, so a new hash means that one of them has changed. The *topics version*
//! changes with any topic, and is cheaper to compare.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::ErrorCode;

use super::assignor::{self, MemberSpec, SubtopologySpec};
use super::configure::{Configured, configure};
use super::endpoints;
use super::group::{StreamsGroup, VolatileState};
use super::member::Member;
use super::reconcile::Reconciliation;
use super::task_offsets::ReportedOffsets;
use super::tasks::TaskSets;
use super::topology::Topology;
use crate::command::{
    EndpointPartitions, HeartbeatError, StreamsHeartbeat, StreamsHeartbeatResponse, StreamsStatus,
    StreamsStatusCode,
};
use crate::config::StreamsGroupConfig;
use crate::modern_group::topics::Topics;
use crate::modern_group::{AssignorExecutor, JOIN_EPOCH, LEAVE_STATIC_EPOCH, metadata_hash};
use crate::records::Record;

// The settings that cause a new assignment when they change, as named in the group's record.
const STANDBY_REPLICAS: &str = "num.standby.replicas";
const RACK_AWARE_TAGS: &str = "rack.aware.assignment.tags";

/// Validated topology epoch of a group whose topology does not match the existing topics.
const NO_VALIDATED_EPOCH: i32 = -1;

/// Rebalance timeout in a request that leaves the timeout unchanged.
const UNCHANGED_TIMEOUT_MS: i32 = -1;

/// Reason why a heartbeat must not compute a new target assignment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AssignmentHold {
    /// The group waits for more members before its first assignment.
    InitialDelay,
    /// The last target assignment was too large to be written, so the previous one stays in use for
    /// now.
    Oversized,
}

/// The inputs of one heartbeat, and the results that it has produced so far.
pub(super) struct MemberUpdate<'a> {
    pub group: &'a StreamsGroup,
    /// No group of any type has this id yet.
    pub is_new_group: bool,
    pub topics: &'a Topics,
    pub config: &'a StreamsGroupConfig,
    /// Runs the assignor, so that a large assignment does not block other async tasks.
    pub executor: AssignorExecutor,
    pub now_ms: i64,
    pub hold: Option<AssignmentHold>,

    pub records: Vec<Record>,
    pub status: Vec<StreamsStatus>,
    /// A copy of the group's volatile state, so that a rejected heartbeat has no effect on it.
    pub volatile: VolatileState,
    /// Task offsets of the member, if its request has changed them.
    pub offsets: Option<ReportedOffsets>,
}

/// Result of a heartbeat.
pub(super) struct HeartbeatResult {
    pub records: Vec<Record>,
    pub response: StreamsHeartbeatResponse,
    pub member: Member,
    /// The member has a new assignment, so its revocation timeout must be started or stopped.
    pub has_new_assignment: bool,
    pub volatile: VolatileState,
    pub offsets: Option<ReportedOffsets>,
}

/// The topology of the group, with its configuration for the current topics.
struct AppliedTopology {
    topology: Arc<Topology>,
    configured: Arc<Configured>,
    /// The metadata hash that the group must have after this heartbeat.
    metadata_hash: i64,
}

/// The target assignment of one member.
#[derive(Default)]
struct Target {
    /// The assignment epoch, which is behind the group epoch while a new assignment is delayed.
    epoch: i32,
    tasks: TaskSets,
}

impl MemberUpdate<'_> {
    /// Handles a heartbeat with which a member joins or stays in the group.
    pub fn heartbeat(
        mut self,
        request: &StreamsHeartbeat,
    ) -> Result<HeartbeatResult, HeartbeatError> {
        // Apply the request to a copy of the member.
        let stored = if request.member_epoch == JOIN_EPOCH {
            self.admit_member(request)?
        } else {
            self.existing_member(request)?
        };
        let mut member = stored.clone();
        apply_request(&mut member, request);
        if member != stored {
            self.records.push(member.metadata_record(&self.group.id));
        }

        // Derive the tasks of the group, and validate what the member reports about them.
        let topology = self.resolve_topology(&member, request)?;
        let applied = self.apply_topology(topology)?;
        check_tasks(request, &applied.configured)?;
        self.offsets = self.group.offsets_after(request)?;

        // Advance the group epoch, then the assignment epoch, then the member epoch.
        let needs_rebalance = self.needs_rebalance(request, &stored, &member);
        let group_epoch = self.update_group_epoch(needs_rebalance, &applied);
        let target = self.update_target_assignment(group_epoch, &member, &applied);
        let has_new_assignment = self.reconcile(&mut member, &target, request)?;

        self.update_volatile_state(request, &stored, &member);
        self.report_problems(&member, &applied.configured);

        let is_target_current = target.epoch >= group_epoch;
        let response = StreamsHeartbeatResponse {
            member_epoch: member.epoch,
            heartbeat_interval_ms: self.config.heartbeat_interval_ms,
            task_offset_interval_ms: self.config.task_offset_interval_ms,
            acceptable_recovery_lag: self.config.acceptable_recovery_lag,
            tasks: tasks_to_send(request, &stored, &member, is_target_current),
            endpoint_epoch: self.endpoint_epoch_to_send(),
            endpoints: self.endpoints_to_send(request, &member, &applied),
            missing_topics: applied.configured.missing_topics.clone(),
            status: self.status,
        };
        Ok(HeartbeatResult {
            records: self.records,
            response,
            member,
            has_new_assignment,
            volatile: self.volatile,
            offsets: self.offsets,
        })
    }

    /// Notes what the other members learn with their next heartbeats: a change of the endpoints,
    /// and a request to shut down.
    fn update_volatile_state(
        &mut self,
        request: &StreamsHeartbeat,
        stored: &Member,
        updated: &Member,
    ) {
        if changes_endpoint_partitions(stored, updated) {
            self.volatile.endpoint_epoch = self.volatile.endpoint_epoch.wrapping_add(1);
        }

        // In an empty group, a shutdown request can only come from a join whose write has failed.
        if self.group.is_empty() {
            self.volatile.shutdown_requested_by = None;
        }
        if request.shutdown_application {
            self.volatile.request_shutdown(&updated.id);
        }
    }

    /// Adds a status for each condition that keeps the member from running as configured.
    fn report_problems(&mut self, member: &Member, configured: &Configured) {
        self.status.extend(configured.problem.clone());
        self.status.extend(shutdown_status(&self.volatile));
        self.status.extend(missing_tags_status(self.config, member));
    }

    /// Returns the endpoint epoch that the group has after this heartbeat.
    fn endpoint_epoch_to_send(&self) -> i32 {
        // The volatile state of the heartbeat that creates a group is discarded, because the group
        // is not stored yet. The group therefore starts with the initial endpoint epoch.
        if self.is_new_group {
            0
        } else {
            self.volatile.endpoint_epoch
        }
    }

    /// Returns the endpoints of all members, unless the sender already knows them.
    fn endpoints_to_send(
        &self,
        request: &StreamsHeartbeat,
        member: &Member,
        applied: &AppliedTopology,
    ) -> Option<Vec<EndpointPartitions>> {
        if request.endpoint_epoch == self.volatile.endpoint_epoch {
            return None;
        }
        // Without task counts, the topics do not match the topology, and there is nothing to route.
        if applied.configured.task_counts.is_empty() {
            return None;
        }

        Some(endpoints::of_members(
            self.group,
            member,
            &applied.topology,
            self.topics,
        ))
    }

    /// Returns the sender of a heartbeat other than a join, after checking its member epoch.
    fn existing_member(&self, request: &StreamsHeartbeat) -> Result<Member, HeartbeatError> {
        let member = find_sender(self.group, request)?;
        let owned = request.owned.as_ref();
        // A member that has missed a response sends its previous epoch. That is accepted only if
        // the request shows that the member runs no task that may have moved to another member.
        let owns_only_assigned = || owned.is_some_and(|owned| owned.is_part_of(&member.assigned));
        if member.accepts_epoch(request.member_epoch, owns_only_assigned) {
            Ok(member.clone())
        } else {
            Err(wrong_epoch_error(member, request.member_epoch))
        }
    }

    /// Admits the sender of a join. Returns a new member, a known member that rejoins, or the
    /// successor of a static member. Only the last case adds records.
    fn admit_member(&mut self, request: &StreamsHeartbeat) -> Result<Member, HeartbeatError> {
        let group = self.group;
        let id = request.member_id.as_str();
        let instance_id = request.instance_id.as_deref();

        if group.is_full_for(id, instance_id, self.config.max_size) {
            let message = format!("Group {} has reached its maximum size.", group.id);
            return Err(HeartbeatError::new(ErrorCode::GroupMaxSizeReached, message));
        }

        if let Some(instance_id) = instance_id
            && let Some(old) = group.static_member(instance_id)
        {
            return self.replace_static_member(old, id);
        }

        match group.member(id) {
            Some(member) => Ok(member.clone()),
            None => Ok(Member::new(id.into())),
        }
    }

    /// Replaces a static member that has left temporarily by a member with the given id, which
    /// keeps its tasks.
    fn replace_static_member(&mut self, old: &Member, id: &str) -> Result<Member, HeartbeatError> {
        let group = self.group;

        if old.epoch != LEAVE_STATIC_EPOCH {
            let message = format!(
                "Member {} has the same instance id and has not left the group.",
                old.id
            );
            return Err(HeartbeatError::new(
                ErrorCode::UnreleasedInstanceId,
                message,
            ));
        }
        if group.is_id_of_other_member(id, old) {
            let message = format!("The instance id of member {id} belongs to another member.");
            return Err(HeartbeatError::new(ErrorCode::FencedInstanceId, message));
        }

        let member = old.successor(id.into());
        let metadata = member.metadata_record(&group.id);
        let current = member.current_assignment_record(&group.id);
        let records = group.replacement_records(&old.id, id, metadata, current);
        self.records.extend(records);

        Ok(member)
    }

    /// Returns the topology of the group. The first member sets it. Topology updates are not
    /// supported yet, as in Kafka.
    fn resolve_topology(
        &mut self,
        member: &Member,
        request: &StreamsHeartbeat,
    ) -> Result<Arc<Topology>, HeartbeatError> {
        let Some(topology) = &self.group.details.topology else {
            return self.initialize_topology(request);
        };

        // A member with an older topology epoch runs an earlier version of the application and does
        // not try to change the topology. It is accepted, and receives STALE_TOPOLOGY below.
        if let Some(requested) = &request.topology
            && requested.epoch >= topology.epoch
            && Topology::from_record(requested.clone()) != **topology
        {
            let message =
                "The topology of a group cannot be changed. Use a new group for the new topology.";
            return Err(HeartbeatError::new(ErrorCode::InvalidRequest, message));
        }

        if member.details.topology_epoch < topology.epoch {
            let message = format!(
                "The member uses topology epoch {}, but the group uses {}.",
                member.details.topology_epoch, topology.epoch
            );
            self.status
                .push(StreamsStatusCode::StaleTopology.with(message));
        }

        Ok(topology.clone())
    }

    /// Stores the topology in the request as that of the group.
    fn initialize_topology(
        &mut self,
        request: &StreamsHeartbeat,
    ) -> Result<Arc<Topology>, HeartbeatError> {
        let Some(requested) = &request.topology else {
            let message = format!("Group {} has no topology.", self.group.id);
            return Err(HeartbeatError::new(ErrorCode::UnknownServerError, message));
        };

        let record = Record::StreamsGroupTopology(self.group.key(), Some(requested.clone()));
        self.records.push(record);
        Ok(Arc::new(Topology::from_record(requested.clone())))
    }

    /// Applies the topology to the current topics.
    fn apply_topology(
        &mut self,
        topology: Arc<Topology>,
    ) -> Result<AppliedTopology, HeartbeatError> {
        // Usually, no topic has changed since an earlier heartbeat has confirmed the group's hash.
        let topics_version = self.topics.version();
        if self.volatile.checked_topics_version == Some(topics_version)
            && let Some(cached) = &self.volatile.configured
        {
            return Ok(AppliedTopology {
                topology,
                configured: cached.clone(),
                metadata_hash: self.group.metadata_hash,
            });
        }

        let hash = metadata_hash::of_topics(topology.required_topics(), self.topics);

        // A different hash still has to be written, and that write may fail. Later heartbeats must
        // therefore repeat the comparison until the group has the hash.
        let is_hash_confirmed = hash == self.group.metadata_hash;
        self.volatile.checked_topics_version = is_hash_confirmed.then_some(topics_version);

        let configured = self.refresh_configuration(&topology, hash)?;
        Ok(AppliedTopology {
            topology,
            configured,
            metadata_hash: hash,
        })
    }

    /// Returns the configured topology for a metadata hash. Recomputes and caches it, unless the
    /// cached one was derived from the same hash.
    fn refresh_configuration(
        &mut self,
        topology: &Topology,
        hash: i64,
    ) -> Result<Arc<Configured>, HeartbeatError> {
        if let Some(cached) = &self.volatile.configured
            && cached.metadata_hash == hash
        {
            return Ok(cached.clone());
        }

        let mut configured = configure(topology, self.topics)?;
        configured.metadata_hash = hash;

        let configured = Arc::new(configured);
        self.volatile.configured = Some(configured.clone());
        Ok(configured)
    }

    /// Returns whether the changes of a member require a new assignment. A static member that
    /// restarts with a different client id, host or endpoint keeps its assignment.
    fn needs_rebalance(
        &self,
        request: &StreamsHeartbeat,
        stored: &Member,
        updated: &Member,
    ) -> bool {
        // For a member without an instance id, any change counts, including its first join.
        if request.instance_id.is_none() {
            return updated != stored;
        }

        // A static member that restarts has inherited the instance id of the member that it
        // replaces. Only a member that joins for the first time has no tasks to take over.
        let has_known_instance_id = stored.instance_id.is_some();
        let has_known_member_id = self.group.member(&stored.id).is_some();
        if !has_known_instance_id && !has_known_member_id {
            return true;
        }

        updated.differs_for_assignor(stored)
    }

    /// Increments the group epoch if an input of the assignor has changed. Returns the group epoch
    /// after this heartbeat.
    fn update_group_epoch(&mut self, needs_rebalance: bool, applied: &AppliedTopology) -> i32 {
        let group = self.group;
        let hash = applied.metadata_hash;
        let validated_epoch = if applied.configured.is_ready() {
            applied.topology.epoch
        } else {
            NO_VALIDATED_EPOCH
        };
        let configs = assignment_configs(self.config);

        let has_changed = needs_rebalance
            || hash != group.metadata_hash
            || validated_epoch != group.details.validated_topology_epoch
            || configs != group.details.assignment_configs;
        if !has_changed {
            return group.epoch;
        }

        let epoch = group.epoch.saturating_add(1);
        let record = group.epoch_record(epoch, hash, validated_epoch, &configs);
        self.records.push(record);
        epoch
    }

    /// Returns the target assignment of the member. Recomputes it if the group epoch has advanced
    /// and nothing delays the assignment.
    fn update_target_assignment(
        &mut self,
        group_epoch: i32,
        member: &Member,
        applied: &AppliedTopology,
    ) -> Target {
        let group = self.group;

        // No member receives tasks during the initial delay, which starts when a member joins an
        // empty group.
        if self.hold == Some(AssignmentHold::InitialDelay) {
            self.report_delay("Assignment delayed due to the configured initial rebalance delay.");
            return Target {
                epoch: group.assignment_epoch,
                tasks: TaskSets::default(),
            };
        }

        let is_target_outdated = group.assignment_epoch < group_epoch;
        if is_target_outdated {
            match self.reason_to_keep_target() {
                None => return self.assign(group_epoch, member, applied),
                Some(reason) => self.report_delay(reason),
            }
        }

        Target {
            epoch: group.assignment_epoch,
            tasks: group.inherited_target(member),
        }
    }

    /// Returns why an outdated target assignment cannot be replaced yet.
    fn reason_to_keep_target(&self) -> Option<&'static str> {
        if self.hold == Some(AssignmentHold::Oversized) {
            return Some(
                "The last assignment was too large for a batch of __consumer_offsets \
                 (max.message.bytes).",
            );
        }
        if self
            .group
            .is_assignment_recent(self.now_ms, self.config.assignment_interval_ms)
        {
            return Some("Assignment delayed due to the configured assignment interval.");
        }
        None
    }

    fn report_delay(&mut self, reason: &str) {
        let status = StreamsStatusCode::AssignmentDelayed.with(reason);
        self.status.push(status);
    }

    /// Computes the target assignment of all members and adds its records. Returns the target of
    /// `member`.
    fn assign(&mut self, epoch: i32, member: &Member, applied: &AppliedTopology) -> Target {
        let input = AssignorInput {
            group: self.group,
            topology: &applied.topology,
            configured: &applied.configured,
            standby_replicas: usize::try_from(self.config.num_standby_replicas).unwrap_or_default(),
            updated_member: Some(member),
            updated_offsets: self.offsets.as_ref(),
        };

        self.executor.run(input.size(), || {
            let mut assignment = input.compute_targets();

            // If a static member was replaced, `self.records` already contains the record of its
            // inherited target.
            let records: Vec<Record> = self
                .group
                .assignment_records(&assignment, epoch, self.now_ms)
                .filter(|record| !self.records.contains(record))
                .collect();
            self.records.extend(records);

            let tasks = assignment.remove(&member.id).unwrap_or_default();
            Target { epoch, tasks }
        })
    }

    /// Moves the member towards its target. Returns whether its current assignment has changed.
    fn reconcile(
        &mut self,
        member: &mut Member,
        target: &Target,
        request: &StreamsHeartbeat,
    ) -> Result<bool, HeartbeatError> {
        let before = member.clone();
        let reconciliation = Reconciliation {
            group: self.group,
            target_epoch: target.epoch,
            target: &target.tasks,
            owned: request.owned.as_ref(),
        };
        reconciliation
            .apply(member)
            .map_err(|_| unknown_state_error(&before))?;

        let has_changed = *member != before;
        if has_changed {
            self.records
                .push(member.current_assignment_record(&self.group.id));
        }
        Ok(has_changed)
    }
}

/// Returns the records of the first target assignment, after the initial rebalance delay.
pub(super) fn first_assignment_records(
    group: &StreamsGroup,
    configured: &Configured,
    executor: AssignorExecutor,
    now_ms: i64,
) -> Vec<Record> {
    let Some(topology) = &group.details.topology else {
        return Vec::new();
    };

    // The assignment is for the current group epoch, so it uses the setting of that epoch.
    let setting = group.details.assignment_configs.get(STANDBY_REPLICAS);
    let input = AssignorInput {
        group,
        topology,
        configured,
        standby_replicas: setting.and_then(|count| count.parse().ok()).unwrap_or(0),
        updated_member: None,
        updated_offsets: None,
    };

    executor.run(input.size(), || {
        let assignment = input.compute_targets();
        group
            .assignment_records(&assignment, group.epoch, now_ms)
            .collect()
    })
}

/// The state from which a target assignment is computed.
struct AssignorInput<'a> {
    group: &'a StreamsGroup,
    topology: &'a Topology,
    configured: &'a Configured,
    standby_replicas: usize,

    /// The member whose heartbeat is being handled. It replaces its stored version.
    updated_member: Option<&'a Member>,
    /// The task offsets in that heartbeat, which are not stored in the group yet.
    updated_offsets: Option<&'a ReportedOffsets>,
}

impl AssignorInput<'_> {
    /// Returns the number of members plus tasks, from which the executor estimates the assignor's
    /// work.
    fn size(&self) -> usize {
        let task_count: usize = self
            .configured
            .task_counts
            .values()
            .filter_map(|count| usize::try_from(*count).ok())
            .sum();
        self.group.members().count() + task_count
    }

    /// Runs the assignor. Returns the target tasks by member id.
    fn compute_targets(&self) -> BTreeMap<Arc<str>, TaskSets> {
        let members = self.member_specs();
        let subtopologies = self.subtopology_specs();
        assignor::assign(&members, &subtopologies, self.standby_replicas)
    }

    /// Returns the members sorted by id, which breaks ties between them.
    fn member_specs(&self) -> Vec<MemberSpec<'_>> {
        let mut members: Vec<&Member> = match self.updated_member {
            Some(updated) => self.group.other_members(updated).chain([updated]).collect(),
            None => self.group.members().collect(),
        };
        members.sort_by_key(|member| &member.id);

        members
            .into_iter()
            .map(|member| MemberSpec {
                id: &member.id,
                process_id: &member.details.process_id,
                current: member.assigned.sets(),
                offsets: self
                    .latest_offsets(member)
                    .map(|reported| &reported.offsets),
            })
            .collect()
    }

    fn latest_offsets(&self, member: &Member) -> Option<&ReportedOffsets> {
        let is_updated = self
            .updated_member
            .is_some_and(|updated| updated.id == member.id);
        match self.updated_offsets {
            Some(offsets) if is_updated => Some(offsets),
            _ => self.group.details.task_offsets.get(&member.id),
        }
    }

    fn subtopology_specs(&self) -> Vec<SubtopologySpec<'_>> {
        self.topology
            .subtopologies
            .values()
            .map(|subtopology| SubtopologySpec {
                id: &subtopology.subtopology_id,
                task_count: self
                    .configured
                    .assignable_task_count(&subtopology.subtopology_id),
                is_stateful: !subtopology.state_changelog_topics.is_empty(),
            })
            .collect()
    }
}

/// Returns the tasks for the response, or `None` if the member already knows them.
fn tasks_to_send(
    request: &StreamsHeartbeat,
    stored: &Member,
    updated: &Member,
    is_target_current: bool,
) -> Option<TaskSets> {
    if request.member_epoch == JOIN_EPOCH || updated.assigned != stored.assigned {
        return Some(updated.assigned.sets());
    }

    // Unchanged tasks are not repeated while a new target assignment is pending.
    if !is_target_current {
        return None;
    }

    // A member reports other tasks than it was assigned if the response with its last assignment
    // was lost. It receives them again. In Kafka, it runs the wrong tasks until they change.
    let reported = request.owned.as_ref()?;
    let assigned = updated.assigned.sets();
    (*reported != assigned).then_some(assigned)
}

/// Returns whether the member's endpoint has changed, or the partitions that can be queried at it.
fn changes_endpoint_partitions(stored: &Member, updated: &Member) -> bool {
    let endpoint = &updated.details.user_endpoint;
    let has_new_endpoint = *endpoint != stored.details.user_endpoint;
    let has_new_tasks = updated.assigned != stored.assigned;
    has_new_endpoint || (endpoint.is_some() && has_new_tasks)
}

/// Returns the status that makes all members shut down, if a member has requested it.
fn shutdown_status(volatile: &VolatileState) -> Option<StreamsStatus> {
    let member = volatile.shutdown_requested_by.as_ref()?;
    let message = format!("Member {member} requested the shutdown of the application.");
    Some(StreamsStatusCode::ShutdownApplication.with(message))
}

/// Returns a status if the member lacks client tags that the group requires.
fn missing_tags_status(config: &StreamsGroupConfig, member: &Member) -> Option<StreamsStatus> {
    let missing: Vec<&str> = config
        .rack_aware_tags
        .iter()
        .map(String::as_str)
        .filter(|tag| !member.details.client_tags.contains_key(*tag))
        .collect();
    if missing.is_empty() {
        return None;
    }

    let message = format!(
        "The member lacks client tags for rack-aware assignment: {}. Set them with \
         client.tag.<name>.",
        missing.join(", ")
    );
    Some(StreamsStatusCode::MissingClientTags.with(message))
}

/// Returns the settings that are stored with the group epoch.
fn assignment_configs(config: &StreamsGroupConfig) -> BTreeMap<String, String> {
    let standbys = config.num_standby_replicas.to_string();
    let mut configs = BTreeMap::from([(STANDBY_REPLICAS.to_owned(), standbys)]);
    if !config.rack_aware_tags.is_empty() {
        configs.insert(RACK_AWARE_TAGS.to_owned(), config.rack_aware_tags.join(","));
    }
    configs
}

/// Applies a heartbeat request to a member. Omitted fields remain unchanged, except for the
/// endpoint in a join.
fn apply_request(member: &mut Member, request: &StreamsHeartbeat) {
    if request.instance_id.is_some() {
        member.instance_id.clone_from(&request.instance_id);
    }
    if request.rack_id.is_some() {
        member.rack_id.clone_from(&request.rack_id);
    }
    if request.rebalance_timeout_ms != UNCHANGED_TIMEOUT_MS {
        member.rebalance_timeout_ms = request.rebalance_timeout_ms;
    }
    member.client_id.clone_from(&request.client_id);
    member.client_host.clone_from(&request.client_host);

    let details = &mut member.details;
    if let Some(topology) = &request.topology {
        details.topology_epoch = topology.epoch;
    }
    if let Some(process_id) = &request.process_id {
        details.process_id = process_id.as_str().into();
    }
    // A join contains all properties, so a missing endpoint means that the member has none.
    if request.user_endpoint.is_some() || request.member_epoch == JOIN_EPOCH {
        details.user_endpoint.clone_from(&request.user_endpoint);
    }
    if let Some(tags) = &request.client_tags {
        details.client_tags.clone_from(tags);
    }
}

/// Checks that the tasks in the request exist.
fn check_tasks(request: &StreamsHeartbeat, configured: &Configured) -> Result<(), HeartbeatError> {
    // The check needs all topics. While a source topic is missing, for example, the group has no
    // tasks, and each task that a member still runs would count as unknown.
    if !configured.is_ready() {
        return Ok(());
    }

    for task in request.owned.iter().flat_map(TaskSets::all) {
        if !configured.has_task(task) {
            let message = format!("Unknown task {}_{}.", task.subtopology, task.partition);
            return Err(HeartbeatError::new(ErrorCode::InvalidRequest, message));
        }
    }
    Ok(())
}

/// Returns the member that sent a heartbeat other than a join.
pub(super) fn find_sender<'a>(
    group: &'a StreamsGroup,
    request: &StreamsHeartbeat,
) -> Result<&'a Member, HeartbeatError> {
    let id = &request.member_id;
    let instance_id = request.instance_id.as_deref();

    group.sender(id, instance_id).map_err(|error| {
        let message = match error {
            ErrorCode::FencedInstanceId => {
                format!("The instance id of member {id} belongs to another member.")
            }
            _ => format!("Member {id} is not a member of group {}.", group.id),
        };
        HeartbeatError::new(error, message)
    })
}

/// Returns the error for a heartbeat whose epoch does not match that of the member.
fn wrong_epoch_error(member: &Member, received: i32) -> HeartbeatError {
    let known = member.epoch;
    let relation = if received > known {
        "greater"
    } else {
        "smaller"
    };

    let message = format!(
        "The streams group member has a {relation} member epoch ({received}) than the one known \
         by the group coordinator ({known}). The member must abandon all its partitions and \
         rejoin."
    );
    HeartbeatError::new(ErrorCode::FencedMemberEpoch, message)
}

/// Returns the error for a member that cannot be reconciled, because its state is unknown.
fn unknown_state_error(member: &Member) -> HeartbeatError {
    let message = format!(
        "The epoch of the member is fenced: member {} is in epoch {}. It must abandon all its \
         tasks and rejoin.",
        member.id, member.epoch
    );
    HeartbeatError::new(ErrorCode::FencedMemberEpoch, message)
}
