//! One step of a streams group on behalf of one member.
//!
//! The request and the topic metadata determine the group epoch, the group epoch determines the
//! target assignment, and the member then moves towards its target. Apart from [`VolatileState`],
//! the state only changes when the resulting records are replayed.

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
use super::tasks::{self, TaskSets};
use super::topology::Topology;
use crate::command::{
    HeartbeatError, StreamsHeartbeat, StreamsHeartbeatResponse, StreamsStatus, StreamsStatusCode,
};
use crate::config::StreamsGroupConfig;
use crate::modern_group::topics::Topics;
use crate::modern_group::{AssignorExecutor, LEAVE_STATIC_EPOCH, metadata_hash};
use crate::records::Record;

// The settings that cause a new assignment when they change, as named in the group's record.
const STANDBY_REPLICAS: &str = "num.standby.replicas";
const RACK_AWARE_TAGS: &str = "rack.aware.assignment.tags";

pub(super) struct MemberUpdate<'a> {
    pub group: &'a StreamsGroup,
    /// The group does not exist yet.
    pub is_new_group: bool,
    pub topics: &'a Topics,
    pub config: &'a StreamsGroupConfig,
    pub executor: AssignorExecutor,
    pub now_ms: i64,
    /// The first assignment is delayed to wait for more members.
    pub is_delayed: bool,
    /// The last target assignment was too large to be written, so the previous one stays in use for
    /// now.
    pub is_oversized: bool,
    pub records: Vec<Record>,
    pub status: Vec<StreamsStatus>,
    /// Task offsets of the member, if its request has changed them.
    pub offsets: Option<ReportedOffsets>,
}

/// Result of a heartbeat.
pub(super) struct HeartbeatResult {
    pub records: Vec<Record>,
    pub response: StreamsHeartbeatResponse,
    pub member: Member,
    /// The member has a new assignment, so its revocation timeout must be started or stopped.
    pub reconciled: bool,
    pub memory: VolatileState,
    pub offsets: Option<ReportedOffsets>,
}

impl MemberUpdate<'_> {
    pub fn heartbeat(
        mut self,
        request: &StreamsHeartbeat,
    ) -> Result<HeartbeatResult, HeartbeatError> {
        let stored = self.member(request)?;
        let mut member = stored.clone();
        apply_request(&mut member, request);
        if member != stored {
            self.records.push(member.metadata_record(&self.group.id));
        }
        let topology = self.topology(&member, request)?;
        let mut memory = self.group.details.memory.clone();
        let (hash, configured) = self.configured(&topology, &mut memory)?;
        if configured.is_ready() {
            check_tasks(request, &configured)?;
        }
        self.offsets = self.group.offsets_after(request)?;
        let has_member_changed = self.needs_rebalance(request, &stored, &member);
        let epoch = self.epoch(has_member_changed, hash, &topology, &configured);
        let target = self.target_assignment(epoch, &member, &topology, &configured);
        let is_target_current = target.0 >= epoch;
        let reconciled = self.reconcile(&mut member, target, request)?;
        if request.shutdown_application {
            memory
                .shutdown_requested_by
                .get_or_insert_with(|| member.id.clone());
        }
        let has_new_tasks = member.assigned != stored.assigned;
        let sends_tasks = request.member_epoch == 0
            || has_new_tasks
            || (is_target_current && has_missed_response(request, &member));
        let endpoint = &member.details.user_endpoint;
        if *endpoint != stored.details.user_endpoint || (has_new_tasks && endpoint.is_some()) {
            memory.endpoint_epoch = memory.endpoint_epoch.wrapping_add(1);
        }
        let knows_endpoints = memory.endpoint_epoch == request.endpoint_epoch;
        let endpoints = (!knows_endpoints && !configured.tasks.is_empty())
            .then(|| endpoints::of_members(self.group, &member, &topology, self.topics));
        self.status.extend(configured.problem.clone());
        self.status.extend(shutdown_status(&memory));
        self.status
            .extend(missing_tags_status(self.config, &member));
        let response = StreamsHeartbeatResponse {
            member_epoch: member.epoch,
            heartbeat_interval_ms: self.config.heartbeat_interval_ms,
            task_offset_interval_ms: self.config.task_offset_interval_ms,
            acceptable_recovery_lag: self.config.acceptable_recovery_lag,
            status: self.status,
            tasks: sends_tasks.then(|| member.assigned.sets()),
            // The in-memory state of a new group is only kept after the first records of the group
            // are written, so the endpoint epoch is still 0.
            endpoint_epoch: if self.is_new_group {
                0
            } else {
                memory.endpoint_epoch
            },
            endpoints,
            missing_topics: configured.missing.clone(),
        };
        Ok(HeartbeatResult {
            records: self.records,
            response,
            member,
            reconciled,
            memory,
            offsets: self.offsets,
        })
    }

    /// Moves the member towards its target. Returns whether its current assignment has changed.
    fn reconcile(
        &mut self,
        member: &mut Member,
        (target_epoch, target): (i32, TaskSets),
        request: &StreamsHeartbeat,
    ) -> Result<bool, HeartbeatError> {
        let before = member.clone();
        let reconciliation = Reconciliation {
            group: self.group,
            target_epoch,
            target: &target,
            owned: request.owned.as_ref(),
        };
        reconciliation.apply(member).map_err(|_| fenced(&before))?;
        let has_changed = *member != before;
        if has_changed {
            self.records
                .push(member.current_assignment_record(&self.group.id));
        }
        Ok(has_changed)
    }

    /// Returns whether the changes of a member require a new assignment. A static member that
    /// restarts with a different client id, host or endpoint keeps its assignment.
    fn needs_rebalance(
        &self,
        request: &StreamsHeartbeat,
        stored: &Member,
        updated: &Member,
    ) -> bool {
        if request.instance_id.is_none() {
            return updated != stored;
        }
        let is_new = stored.instance_id.is_none() && self.group.member(&stored.id).is_none();
        is_new || updated.differs_for_assignor(stored)
    }

    /// Returns the group epoch after this heartbeat.
    fn epoch(
        &mut self,
        has_member_changed: bool,
        hash: i64,
        topology: &Topology,
        configured: &Configured,
    ) -> i32 {
        let group = self.group;
        let validated_epoch = if configured.is_ready() {
            topology.epoch
        } else {
            -1
        };
        let configs = assignment_configs(self.config);
        let has_changed = has_member_changed
            || hash != group.metadata_hash
            || validated_epoch != group.details.validated_topology_epoch
            || configs != group.details.assignment_configs;
        if !has_changed {
            return group.epoch;
        }
        let epoch = group.epoch.saturating_add(1);
        self.records
            .push(group.epoch_record(epoch, hash, validated_epoch, &configs));
        epoch
    }

    /// Returns the records of the first target assignment, after the initial rebalance delay.
    pub fn first_assignment(mut self, configured: &Configured) -> Vec<Record> {
        let group = self.group;
        if let Some(topology) = &group.details.topology {
            let standbys = group.details.assignment_configs.get(STANDBY_REPLICAS);
            let standbys = standbys.and_then(|count| count.parse().ok());
            self.executor.run(self.assignment_size(configured), || {
                self.assign(
                    group.epoch,
                    None,
                    topology,
                    configured,
                    standbys.unwrap_or_default(),
                );
            });
        }
        self.records
    }

    /// Returns the member as it was before this heartbeat.
    fn member(&mut self, request: &StreamsHeartbeat) -> Result<Member, HeartbeatError> {
        if request.member_epoch == 0 {
            return self.joining_member(request);
        }
        let member = sender(self.group, request)?;
        let owned = request.owned.as_ref();
        let owns_only_assigned = || owned.is_some_and(|owned| owned.is_part_of(&member.assigned));
        if member.accepts_epoch(request.member_epoch, owns_only_assigned) {
            Ok(member.clone())
        } else {
            Err(wrong_epoch(member, request.member_epoch))
        }
    }

    /// Returns the member of a join. A static member replaces its previous instance and keeps its
    /// tasks.
    fn joining_member(&mut self, request: &StreamsHeartbeat) -> Result<Member, HeartbeatError> {
        let (group, id) = (self.group, request.member_id.as_str());
        let instance_id = request.instance_id.as_deref();
        if group.is_full_for(id, instance_id, self.config.max_size) {
            let message = format!("Group {} has reached its maximum size.", group.id);
            return Err(HeartbeatError::new(ErrorCode::GroupMaxSizeReached, message));
        }
        let Some(old) = instance_id.and_then(|instance_id| group.static_member(instance_id)) else {
            return Ok(group
                .member(id)
                .cloned()
                .unwrap_or_else(|| Member::new(id.into())));
        };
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
        self.records
            .extend(group.replacement_records(&old.id, id, metadata, current));
        Ok(member)
    }

    /// Returns the topology of the group. The first member sets it. Topology updates are not
    /// supported yet, as in Kafka.
    fn topology(
        &mut self,
        member: &Member,
        request: &StreamsHeartbeat,
    ) -> Result<Arc<Topology>, HeartbeatError> {
        let requested = request.topology.as_ref();
        let Some(topology) = &self.group.details.topology else {
            let Some(requested) = requested else {
                let message = format!("Group {} has no topology.", self.group.id);
                return Err(HeartbeatError::new(ErrorCode::UnknownServerError, message));
            };
            let record = Record::StreamsGroupTopology(self.group.key(), Some(requested.clone()));
            self.records.push(record);
            return Ok(Arc::new(Topology::from_record(requested.clone())));
        };
        let is_other = |requested: &crate::records::StreamsGroupTopologyValue| {
            requested.epoch >= topology.epoch
                && Topology::from_record(requested.clone()) != **topology
        };
        if requested.is_some_and(is_other) {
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

    /// Returns the configured topology. The metadata hash is only recomputed when the topics have
    /// changed, and the configuration only when the hash has changed.
    fn configured(
        &self,
        topology: &Topology,
        memory: &mut VolatileState,
    ) -> Result<(i64, Arc<Configured>), HeartbeatError> {
        let group = self.group;
        let cached = memory.configured.clone();
        if let Some(cached) = cached.clone()
            && memory.hash_checked_at == Some(self.topics.version())
        {
            return Ok((group.metadata_hash, cached));
        }
        let hash = metadata_hash::of_topics(topology.required_topics(), self.topics);
        // If the hash differs, the group epoch is incremented. The hash is checked again after the
        // record with the new epoch and hash is replayed.
        let holds = hash == group.metadata_hash;
        memory.hash_checked_at = holds.then(|| self.topics.version());
        let configured = match cached.filter(|cached| cached.metadata_hash == hash) {
            Some(cached) => cached,
            None => Arc::new(Configured {
                metadata_hash: hash,
                ..configure(topology, self.topics)?
            }),
        };
        memory.configured = Some(configured.clone());
        Ok((hash, configured))
    }

    /// Returns the target assignment of the member and its epoch. Recomputes it if the group epoch
    /// has advanced and the assignment interval has passed.
    fn target_assignment(
        &mut self,
        epoch: i32,
        member: &Member,
        topology: &Topology,
        configured: &Configured,
    ) -> (i32, TaskSets) {
        let group = self.group;
        if self.is_delayed {
            self.delay("Assignment delayed due to the configured initial rebalance delay.");
            return (group.assignment_epoch, TaskSets::default());
        }
        if group.assignment_epoch >= epoch {
            return (group.assignment_epoch, group.inherited_target(member));
        }
        if self.is_oversized {
            self.delay(
                "The last assignment was too large for a batch of __consumer_offsets \
                 (max.message.bytes).",
            );
            return (group.assignment_epoch, group.inherited_target(member));
        }
        if group.is_assignment_recent(self.now_ms, self.config.assignment_interval_ms) {
            self.delay("Assignment delayed due to the configured assignment interval.");
            return (group.assignment_epoch, group.inherited_target(member));
        }
        let standbys = usize::try_from(self.config.num_standby_replicas).unwrap_or_default();
        self.executor.run(self.assignment_size(configured), || {
            let mut assignment = self.assign(epoch, Some(member), topology, configured, standbys);
            (epoch, assignment.remove(&member.id).unwrap_or_default())
        })
    }

    /// Returns the number of members plus tasks.
    fn assignment_size(&self, configured: &Configured) -> usize {
        let tasks = configured
            .tasks
            .values()
            .filter_map(|count| usize::try_from(*count).ok());
        self.group.members().count() + tasks.sum::<usize>()
    }

    fn delay(&mut self, why: &str) {
        self.status
            .push(StreamsStatusCode::AssignmentDelayed.with(why));
    }

    /// Computes the target assignment of all members. `updated` replaces the stored version of that
    /// member.
    fn assign(
        &mut self,
        epoch: i32,
        updated: Option<&Member>,
        topology: &Topology,
        configured: &Configured,
        standbys: usize,
    ) -> BTreeMap<Arc<str>, TaskSets> {
        let group = self.group;
        let mut members: Vec<&Member> = match updated {
            Some(updated) => group.other_members(updated).chain([updated]).collect(),
            None => group.members().collect(),
        };
        members.sort_by_key(|member| &member.id);
        let specs = members.iter().map(|member| {
            let is_updated = updated.is_some_and(|updated| updated.id == member.id);
            let reported = self.offsets.as_ref().filter(|_| is_updated);
            let reported = reported.or_else(|| group.details.task_offsets.get(&member.id));
            MemberSpec {
                id: &member.id,
                process_id: &member.details.process_id,
                current: member.assigned.sets(),
                offsets: reported.map(|reported| &reported.offsets),
            }
        });
        let subtopologies = topology.subtopologies.values().map(|one| SubtopologySpec {
            id: &one.subtopology_id,
            tasks: if configured.is_ready() {
                configured
                    .tasks
                    .get(&one.subtopology_id)
                    .copied()
                    .unwrap_or_default()
            } else {
                0
            },
            is_stateful: !one.state_changelog_topics.is_empty(),
        });
        let (specs, subtopologies): (Vec<_>, Vec<_>) = (specs.collect(), subtopologies.collect());
        let assignment = assignor::assign(&specs, &subtopologies, standbys);
        // If a static member was replaced, `self.records` already contains the record of its
        // inherited target.
        let records = group.assignment_records(&assignment, epoch, self.now_ms);
        let records: Vec<Record> = records
            .filter(|record| !self.records.contains(record))
            .collect();
        self.records.extend(records);
        assignment
    }
}

/// Returns whether the member reports other tasks than it was assigned. They are then sent again,
/// unless a new target assignment is pending. In Kafka, such a member runs the wrong tasks until
/// its assignment changes.
fn has_missed_response(request: &StreamsHeartbeat, member: &Member) -> bool {
    request
        .owned
        .as_ref()
        .is_some_and(|owned| *owned != member.assigned.sets())
}

fn shutdown_status(memory: &VolatileState) -> Option<StreamsStatus> {
    let member = memory.shutdown_requested_by.as_ref()?;
    let message = format!("Member {member} requested the shutdown of the application.");
    Some(StreamsStatusCode::ShutdownApplication.with(message))
}

fn missing_tags_status(config: &StreamsGroupConfig, member: &Member) -> Option<StreamsStatus> {
    let required = config.rack_aware_tags.iter().map(String::as_str);
    let missing: Vec<&str> = required
        .filter(|tag| !member.details.client_tags.contains_key(*tag))
        .collect();
    (!missing.is_empty()).then(|| {
        StreamsStatusCode::MissingClientTags.with(format!(
            "The member lacks client tags for rack-aware assignment: {}. Set them with \
             client.tag.<name>.",
            missing.join(", ")
        ))
    })
}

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
    if request.rebalance_timeout_ms != -1 {
        member.rebalance_timeout_ms = request.rebalance_timeout_ms;
    }
    if let Some(topology) = &request.topology {
        member.details.topology_epoch = topology.epoch;
    }
    if let Some(process_id) = &request.process_id {
        member.details.process_id = process_id.as_str().into();
    }
    if request.user_endpoint.is_some() || request.member_epoch == 0 {
        member
            .details
            .user_endpoint
            .clone_from(&request.user_endpoint);
    }
    if let Some(tags) = &request.client_tags {
        member.details.client_tags.clone_from(tags);
    }
    member.client_id.clone_from(&request.client_id);
    member.client_host.clone_from(&request.client_host);
}

/// Checks that the tasks in the request exist.
fn check_tasks(request: &StreamsHeartbeat, configured: &Configured) -> Result<(), HeartbeatError> {
    let is_known = |task: &&tasks::TaskId| {
        let tasks = configured.tasks.get(&*task.subtopology);
        tasks.is_some_and(|tasks| (0..*tasks).contains(&task.partition))
    };
    let mut owned = request.owned.iter().flat_map(TaskSets::all);
    match owned.find(|task| !is_known(task)) {
        None => Ok(()),
        Some(task) => Err(HeartbeatError::new(
            ErrorCode::InvalidRequest,
            format!("Unknown task {}_{}.", task.subtopology, task.partition),
        )),
    }
}

/// Returns the member that sent a heartbeat other than a join.
pub(super) fn sender<'a>(
    group: &'a StreamsGroup,
    request: &StreamsHeartbeat,
) -> Result<&'a Member, HeartbeatError> {
    let id = &request.member_id;
    group
        .sender(id, request.instance_id.as_deref())
        .map_err(|error| {
            let message = match error {
                ErrorCode::FencedInstanceId => {
                    format!("The instance id of member {id} belongs to another member.")
                }
                _ => format!("Member {id} is not a member of group {}.", group.id),
            };
            HeartbeatError::new(error, message)
        })
}

fn wrong_epoch(member: &Member, received: i32) -> HeartbeatError {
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

fn fenced(member: &Member) -> HeartbeatError {
    let message = format!(
        "The epoch of the member is fenced: member {} is in epoch {}. It must abandon all its \
         tasks and rejoin.",
        member.id, member.epoch
    );
    HeartbeatError::new(ErrorCode::FencedMemberEpoch, message)
}
