//! Reads the state of a cluster for the health check.
//!
//! The state comes from many requests, so it is no snapshot. A broker that does not respond or a
//! missing permission leaves a part of it unknown, which `State::unchecked` reports.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::quorum::{Quorum, QuorumReplica};
use ottla_client::repairs::Status;
use ottla_client::{Client, ClientError, Partition, Reassignment, Topic};
use ottla_config::balancer::Directive;
use tokio::time::timeout;

use super::{RESPONSE_TIMEOUT, names, repairs, replica_states, voters};
use crate::balancer::read_directives;
use crate::controller_addresses;

const MIN_INSYNC: &str = "min.insync.replicas";

/// State of a cluster from which its health is derived.
#[derive(Debug, Default)]
pub struct State {
    pub topics: Vec<Topic>,
    /// Whether the cluster is known to have topics that the user may not describe.
    pub has_hidden_topics: bool,
    /// `min.insync.replicas` by topic name.
    pub min_insync: BTreeMap<String, usize>,
    pub reassignments: BTreeMap<TopicPartition, Reassignment>,

    /// The brokers that are not fenced.
    pub brokers: Vec<i32>,
    pub fenced: Vec<i32>,
    /// Brokers that are not fenced, but do not respond to this client.
    pub unresponsive: Vec<i32>,
    /// Maintenance and decommissions. Empty if the user may not describe the configs of the
    /// cluster.
    pub directives: BTreeSet<Directive>,

    /// Damage and scrubs of the Ottla brokers that have responded.
    pub repairs: BTreeMap<i32, Status>,
    /// Brokers that have not responded to the request for their damage, or have rejected it.
    pub repair_status_failures: Vec<i32>,
    /// Broker and path of the log directories that have failed or are full.
    pub unwritable_dirs: Vec<(i32, String)>,
    /// The replicas in these directories, with their brokers.
    pub unwritable_replicas: BTreeSet<(i32, TopicPartition)>,

    /// `None` if it is unknown. ZooKeeper-based clusters have no quorum.
    pub quorum: Option<Quorum>,
    /// Whether the brokers cannot reach an active controller.
    pub has_no_controller: bool,
    /// Addresses of controllers that this client cannot connect to. Only checked if there is no
    /// active controller.
    pub unreachable_controllers: Vec<String>,
    /// Number of controllers whose address was checked.
    pub controller_count: usize,
    /// Whether the user may not describe the quorum.
    pub is_quorum_denied: bool,
    /// Voters that have not fetched from the active controller during this check.
    pub silent_voters: BTreeSet<i32>,
}

impl State {
    /// Reads the state of the cluster, as far as the user may describe it.
    pub async fn read(client: &Client) -> Result<Self, ClientError> {
        let mut directives = visible_directives(client).await?;
        let topics = client.all_topics().await?;
        let min_insync = read_min_insync(client, &topics).await?;
        let mut state = Self {
            topics,
            min_insync,
            ..Self::read_nodes(client).await?
        };

        // The requests above are no snapshot. A maintenance may have begun or ended in between, so
        // a directive counts if either of the two reads has found it.
        directives.extend(visible_directives(client).await?);
        state.directives = directives;

        // A reassignment may have ended between the metadata and the list of reassignments. Its new
        // replica would then look like a missing one, so the metadata is read again.
        let is_all_in_sync = state.partitions().all(is_in_sync);
        if !is_all_in_sync {
            state.update_recovered(&client.all_topics().await?);
        }

        Ok(state)
    }

    /// Replaces the partitions that are in sync in the newer metadata.
    fn update_recovered(&mut self, newer_topics: &[Topic]) {
        let newer_topics: BTreeMap<&String, &Topic> = newer_topics
            .iter()
            .map(|topic| (&topic.name, topic))
            .collect();

        for topic in &mut self.topics {
            for partition in &mut topic.partitions {
                if let Some(newer_topic) = newer_topics.get(&topic.name)
                    && let Some(newer_partition) = newer_topic.partition(partition.index)
                    && is_in_sync(newer_partition)
                {
                    partition.clone_from(newer_partition);
                }
            }
        }
    }

    /// Reads everything except `topics`, `min_insync` and `directives`, for a caller that has the
    /// metadata.
    pub async fn read_nodes(client: &Client) -> Result<Self, ClientError> {
        let with_fenced = true;
        let nodes = client.describe_nodes(with_fenced).await?;
        let mut brokers = Vec::new();
        let mut fenced = Vec::new();
        for (node, is_fenced) in nodes {
            if is_fenced {
                fenced.push(node.id);
            } else {
                brokers.push(node.id);
            }
        }

        let mut state = Self {
            brokers,
            fenced,
            ..Self::default()
        };
        state.read_quorum(client).await;

        let brokers = &state.brokers;
        let (unresponsive, silent_voters, reassignments, dirs, repair_statuses) = tokio::join!(
            unresponsive_brokers(client, brokers),
            voters::find_silent(client, state.quorum.as_ref()),
            state.read_reassignments(client),
            replica_states::read_log_dirs(client, brokers),
            repairs::read(client, brokers),
        );
        state.unresponsive = unresponsive;
        state.silent_voters = silent_voters;
        state.reassignments = reassignments;
        (state.repairs, state.repair_status_failures) = repair_statuses;
        state.add_log_dirs(dirs);

        if state.has_no_controller {
            let mut running = state.brokers.clone();
            running.retain(|id| !state.unresponsive.contains(id));
            (state.controller_count, state.unreachable_controllers) =
                controller_addresses::unreachable(client, &running).await;
        }
        Ok(state)
    }

    /// Sets `quorum`, or records why it is unknown.
    async fn read_quorum(&mut self, client: &Client) {
        match timeout(RESPONSE_TIMEOUT, client.describe_quorum()).await {
            Ok(Ok(quorum)) => self.quorum = Some(quorum),
            // Brokers forward this request to the active controller, and answer late or not at all
            // if there is none.
            Err(_) => self.has_no_controller = true,
            Ok(Err(error)) => {
                self.has_no_controller = matches!(
                    error,
                    ClientError::TimedOut { .. } | ClientError::NoController
                );
                self.is_quorum_denied = error.code() == Some(ErrorCode::ClusterAuthorizationFailed);
            }
        }
    }

    /// Returns the reassignments in progress, or none if they cannot be listed.
    async fn read_reassignments(&self, client: &Client) -> BTreeMap<TopicPartition, Reassignment> {
        // Brokers also forward ListPartitionReassignments to the active controller.
        if self.has_no_controller {
            return BTreeMap::new();
        }

        match timeout(RESPONSE_TIMEOUT, client.reassignments()).await {
            Ok(Ok(reassignments)) => reassignments,
            _ => BTreeMap::new(),
        }
    }

    /// Returns whether the cluster has a broker or a controller with this id.
    pub fn has_node(&self, id: i32) -> bool {
        let mut quorum_replicas = self
            .quorum
            .iter()
            .flat_map(|quorum| quorum.voters.iter().chain(&quorum.observers));
        self.brokers.contains(&id)
            || self.fenced.contains(&id)
            || quorum_replicas.any(|replica| replica.id == id)
    }

    /// Returns whether a voter has fetched during this check, and does not lag behind the leader.
    pub(crate) fn is_caught_up(&self, voter: &QuorumReplica) -> bool {
        let Some(leader) = self.quorum.as_ref().and_then(Quorum::leader) else {
            return false;
        };
        voters::is_caught_up(self, voter, leader)
    }

    /// Returns the effective `min.insync.replicas`, which brokers cap at the number of replicas.
    pub(super) fn min_isr(&self, topic: &Topic, partition: &Partition) -> usize {
        // An unknown value counts as Kafka's default of 1, and `unchecked` reports the topic.
        let configured = self.min_insync.get(&topic.name).copied().unwrap_or(1);
        configured.min(partition.replicas.len()).max(1)
    }

    /// Returns the replicas that a reassignment is adding to the partition.
    pub(crate) fn adding_replicas(&self, name: &TopicPartition) -> &[i32] {
        match self.reassignments.get(name) {
            Some(reassignment) => &reassignment.adding,
            None => &[],
        }
    }

    /// Returns the number of replicas, without those that a reassignment is still adding.
    pub(super) fn replication_factor(&self, topic: &Topic, partition: &Partition) -> usize {
        let name = TopicPartition::new(topic.name.as_str(), partition.index);
        let adding = self.adding_replicas(&name);

        let is_pending = |id: &i32| adding.contains(id) && !partition.isr.contains(id);
        partition
            .replicas
            .iter()
            .filter(|id| !is_pending(id))
            .count()
    }

    /// Returns the replicas that are neither in the ISR nor being added. If the partition has no
    /// leader, all of them are missing.
    pub(super) fn missing_replicas(
        &self,
        name: &TopicPartition,
        partition: &Partition,
    ) -> Vec<i32> {
        let mut missing = partition.replicas.clone();
        if partition.leader.is_some() {
            let adding = self.adding_replicas(name);
            missing.retain(|id| !partition.isr.contains(id) && !adding.contains(id));
        }
        missing
    }

    pub(crate) fn partitions(&self) -> impl Iterator<Item = &Partition> {
        self.topics.iter().flat_map(|topic| &topic.partitions)
    }

    pub(crate) fn has_replicas_on(&self, broker: i32) -> bool {
        self.partitions()
            .any(|partition| partition.replicas.contains(&broker))
    }

    /// Describes the parts of the cluster that could not be checked.
    pub(super) fn unchecked(&self) -> Vec<String> {
        let mut unchecked = Vec::new();

        let without_min_insync: Vec<&String> = self
            .topics
            .iter()
            .map(|topic| &topic.name)
            .filter(|name| !self.min_insync.contains_key(*name))
            .collect();
        if !without_min_insync.is_empty() {
            let topics = names(&without_min_insync);
            unchecked.push(format!(
                "{MIN_INSYNC} of {topics} (requires describe-configs on the topics)"
            ));
        }

        if self.has_hidden_topics {
            unchecked.push("other topics (requires describe on the topics)".to_owned());
        }

        // A missing permission on the cluster is reported once, instead of for each broker.
        if self.is_quorum_denied {
            unchecked.push(
                "the controllers and log directories (requires describe on cluster)".to_owned(),
            );
        } else {
            // An unresponsive broker is already reported as a problem.
            for id in &self.repair_status_failures {
                if !self.unresponsive.contains(id) {
                    unchecked.push(format!("broker {id} for damaged replicas"));
                }
            }
        }

        unchecked
    }
}

fn is_in_sync(partition: &Partition) -> bool {
    partition.leader.is_some() && partition.isr.len() == partition.replicas.len()
}

/// Returns `min.insync.replicas` by topic name. Topics whose configs the user may not describe are
/// left out.
async fn read_min_insync(
    client: &Client,
    topics: &[Topic],
) -> Result<BTreeMap<String, usize>, ClientError> {
    let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    let configs = client.topic_configs(&names, Some(MIN_INSYNC)).await?;

    let min_insync = configs.into_iter().filter_map(|(topic, entries)| {
        let entry = entries.ok()?.into_iter().next()?;
        let value = entry.value?.parse().ok()?;
        Some((topic, value))
    });
    Ok(min_insync.collect())
}

/// Returns the balancer directives, or none if the cluster rejects the request.
async fn visible_directives(client: &Client) -> Result<BTreeSet<Directive>, ClientError> {
    match read_directives(client).await {
        // Some hosted clusters do not describe their brokers.
        Err(ClientError::Api(_)) => Ok(BTreeSet::new()),
        directives => directives,
    }
}

/// Returns the brokers that do not answer a request. A failed broker stays in the ISR until its
/// session has expired.
async fn unresponsive_brokers(client: &Client, brokers: &[i32]) -> Vec<i32> {
    let check = |id: i32| async move {
        let response = timeout(RESPONSE_TIMEOUT, client.features(Some(id))).await;
        let is_unresponsive = match response {
            Ok(Ok(_)) => false,
            // An error code is a response too.
            Ok(Err(error)) => error.code().is_none(),
            Err(_) => true,
        };
        is_unresponsive.then_some(id)
    };

    let results = join_all(brokers.iter().copied().map(check)).await;
    results.into_iter().flatten().collect()
}
