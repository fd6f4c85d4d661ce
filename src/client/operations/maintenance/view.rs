//! State of a cluster from which a client decides whether nodes can be stopped.

use std::collections::BTreeMap;

use ottla_base::ErrorCode;
use ottla_client::quorum::Quorum;
use ottla_client::{ApiError, Client, ClientError, Topic};
use ottla_metadata::controller::{PartitionState, StopCheck, Voters};

use super::{MaintenanceError, list, refusal};
use crate::health::State;

/// Page size of DescribeTopicPartitions.
const PARTITIONS_PER_RESPONSE: i32 = 2000;

pub(super) struct View {
    pub state: State,
    pub quorum: Quorum,
    pub voters: Voters,
    pub in_maintenance: Vec<i32>,
    /// The expiry times of these nodes, unless a broker of Apache Kafka has hidden them.
    pub expiries_ms: BTreeMap<i32, i64>,
}

impl View {
    /// Fails unless the state of the quorum and `min.insync.replicas` of all visible topics are
    /// known.
    pub async fn read(client: &Client) -> Result<Self, MaintenanceError> {
        let listed = list(client).await?;
        let mut state = State::read(client).await?;
        if state.is_quorum_denied {
            let denied = ApiError::new(ErrorCode::ClusterAuthorizationFailed, None);
            return Err(ClientError::from(denied).into());
        }
        let pending = |reason: String| MaintenanceError::Pending(reason);
        let quorum = state
            .quorum
            .clone()
            .filter(|quorum| quorum.leader().is_some());
        let quorum = quorum.ok_or_else(|| pending("there is no active controller".to_owned()))?;
        // The topic may also have been deleted between two requests.
        if let Some(topic) = state
            .topics
            .iter()
            .find(|topic| !state.min_insync.contains_key(&topic.name))
        {
            let name = &topic.name;
            return Err(pending(format!(
                "min.insync.replicas of {name} is unknown; it requires describe-configs on the \
                 topic"
            )));
        }
        add_elrs(client, &mut state).await?;
        let caught_up = quorum
            .voters
            .iter()
            .filter(|voter| state.is_caught_up(voter));
        let voters = Voters {
            all: quorum.voters.iter().map(|voter| voter.id).collect(),
            caught_up: caught_up.map(|voter| voter.id).collect(),
        };
        Ok(Self {
            state,
            quorum,
            voters,
            in_maintenance: listed.iter().map(|node| node.id).collect(),
            expiries_ms: listed
                .iter()
                .filter_map(|node| Some((node.id, node.expiry_ms?)))
                .collect(),
        })
    }

    pub fn is_broker(&self, id: i32) -> bool {
        self.state.brokers.contains(&id) || self.state.fenced.contains(&id)
    }

    /// Rejects a mistyped id, which would pass the check because nothing depends on it.
    pub fn check_known(&self, nodes: &[i32]) -> Result<(), MaintenanceError> {
        let is_unknown = |id: &&i32| !self.is_broker(**id) && !self.voters.all.contains(id);
        nodes
            .iter()
            .find(is_unknown)
            .map_or(Ok(()), |id| Err(MaintenanceError::UnknownNode(*id)))
    }

    /// Succeeds if the nodes can be stopped together.
    pub fn check(&self, nodes: &[i32], allows_unavailable: bool) -> Result<(), MaintenanceError> {
        let state = &self.state;
        let check = StopCheck {
            stopping: nodes.to_vec(),
            in_maintenance: self.in_maintenance.clone(),
            fenced: state.fenced.clone(),
            allows_unavailable,
        };
        let partitions = state.topics.iter().flat_map(|topic| {
            let min_isr = state.min_insync.get(&topic.name).copied().unwrap_or(1);
            topic
                .named_partitions()
                .map(move |(name, partition)| PartitionState {
                    topic: &topic.name,
                    index: partition.index,
                    replicas: &partition.replicas,
                    adding: state
                        .reassignments
                        .get(&name)
                        .map_or(&[][..], |change| &change.adding),
                    isr: &partition.isr,
                    elr: partition.elr.as_deref().unwrap_or_default(),
                    min_isr,
                })
        });
        check
            .run(partitions, &state.faults(), &self.voters)
            .map_err(|obstacle| refusal(nodes, &obstacle))
    }
}

/// Describes the topics that may have an ELR again, because Metadata responses do not contain it.
async fn add_elrs(client: &Client, state: &mut State) -> Result<(), ClientError> {
    let is_short = |topic: &&Topic| {
        let min_isr = state.min_insync.get(&topic.name).copied().unwrap_or(1);
        topic
            .partitions
            .iter()
            .any(|partition| partition.isr.len() < min_isr.min(partition.replicas.len()))
    };
    let names: Vec<&str> = state
        .topics
        .iter()
        .filter(is_short)
        .map(|topic| topic.name.as_str())
        .collect();
    if names.is_empty() {
        return Ok(());
    }
    for (name, described) in client
        .topics_with_elr(&names, PARTITIONS_PER_RESPONSE)
        .await?
    {
        let at = state.topics.binary_search_by(|topic| topic.name.cmp(&name));
        if let (Some(topic), Ok(described)) =
            (at.ok().and_then(|at| state.topics.get_mut(at)), described)
        {
            *topic = described;
        }
    }
    Ok(())
}
