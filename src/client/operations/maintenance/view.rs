//! State of a cluster from which a client decides whether nodes can be stopped.
//!
//! The decision is that of `StopCheck`, which Ottla's controller also uses: the partitions and the
//! quorum must stay available without these nodes, and without the nodes *in maintenance*, whose
//! restart has already been announced.

use std::collections::BTreeMap;

use ottla_base::ErrorCode;
use ottla_client::quorum::Quorum;
use ottla_client::{ApiError, Client, ClientError, Topic};
use ottla_metadata::controller::{PartitionState, StopCheck, Voters};

use super::{MaintenanceError, list, refusal};
use crate::health::State;

/// Page size of DescribeTopicPartitions.
const PARTITIONS_PER_RESPONSE: i32 = 2000;

/// The health [`State`] of a cluster with an active controller, and the further inputs of a
/// [`StopCheck`].
pub(super) struct View {
    pub state: State,
    pub quorum: Quorum,
    pub voters: Voters,
    pub in_maintenance: Vec<i32>,
    /// The expiry times of these nodes, unless a broker of Apache Kafka has hidden them.
    pub expiries_ms: BTreeMap<i32, i64>,
}

impl View {
    /// Reads the view. Fails unless the state of the quorum and `min.insync.replicas` of all
    /// visible topics are known.
    pub async fn read(client: &Client) -> Result<Self, MaintenanceError> {
        let maintenances = list(client).await?;
        let mut state = State::read(client).await?;

        if state.is_quorum_denied {
            let denied = ApiError::new(ErrorCode::ClusterAuthorizationFailed, None);
            return Err(ClientError::from(denied).into());
        }
        let quorum = match &state.quorum {
            Some(quorum) if quorum.leader().is_some() => quorum.clone(),
            _ => {
                let reason = "there is no active controller".to_owned();
                return Err(MaintenanceError::Pending(reason));
            }
        };

        // This is no permanent failure, because the topic may also have been deleted between two
        // requests.
        let lacks_min_isr = |topic: &&Topic| !state.min_insync.contains_key(&topic.name);
        if let Some(topic) = state.topics.iter().find(lacks_min_isr) {
            let name = &topic.name;
            return Err(MaintenanceError::Pending(format!(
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
            in_maintenance: maintenances.iter().map(|node| node.id).collect(),
            expiries_ms: maintenances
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
        for &id in nodes {
            if !self.is_broker(id) && !self.voters.all.contains(&id) {
                return Err(MaintenanceError::UnknownNode(id));
            }
        }
        Ok(())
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
                    adding: state.adding_replicas(&name),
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

/// Adds the eligible leader replicas (ELR, KIP-966), which Metadata responses do not contain. Only
/// a partition below its minimum ISR can have any, so only those topics are described again.
async fn add_elrs(client: &Client, state: &mut State) -> Result<(), ClientError> {
    let is_under_min_isr = |topic: &&Topic| {
        let min_isr = state.min_insync.get(&topic.name).copied().unwrap_or(1);
        topic
            .partitions
            .iter()
            .any(|partition| partition.isr.len() < min_isr.min(partition.replicas.len()))
    };
    let names: Vec<&str> = state
        .topics
        .iter()
        .filter(is_under_min_isr)
        .map(|topic| topic.name.as_str())
        .collect();
    if names.is_empty() {
        return Ok(());
    }

    let results = client
        .topics_with_elr(&names, PARTITIONS_PER_RESPONSE)
        .await?;
    for (name, result) in results {
        if let Ok(described) = result
            && let Ok(index) = state.topics.binary_search_by(|topic| topic.name.cmp(&name))
            && let Some(topic) = state.topics.get_mut(index)
        {
            *topic = described;
        }
    }
    Ok(())
}
