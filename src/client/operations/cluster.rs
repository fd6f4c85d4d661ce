//! Members of the controller quorum, feature levels, and the removal of brokers.

use ottla_base::ids::uuid_to_string;
use ottla_client::quorum::{Endpoint, Quorum, QuorumReplica};
use ottla_client::time::now_ms;
use ottla_client::{Client, ClientError, count};
use serde::Serialize;

use crate::OperationError;

/// A voter or an observer, and how far it has replicated the metadata log.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct QuorumMember {
    pub id: i32,
    /// `leader`, `voter` or `observer`.
    pub role: &'static str,
    pub log_end_offset: i64,
    pub lag: i64,
    pub caught_up_ms_ago: Option<i64>,
    pub directory: String,
    pub endpoints: Vec<String>,
}

/// The finalized level of a feature, and the levels that the responding node supports.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Feature {
    pub name: String,
    pub level: i16,
    pub min: i16,
    pub max: i16,
}

/// Returns the voters, followed by the observers.
pub fn quorum_members(quorum: &Quorum) -> Vec<QuorumMember> {
    let leader_end_offset = quorum
        .leader()
        .map_or(quorum.high_watermark, |leader| leader.log_end_offset);
    let now = now_ms();

    let member = |state: &QuorumReplica, role| QuorumMember {
        id: state.id,
        role,
        log_end_offset: state.log_end_offset,
        lag: leader_end_offset.saturating_sub(state.log_end_offset),
        caught_up_ms_ago: state
            .last_caught_up_ms
            .map(|time| now.saturating_sub(time).max(0)),
        directory: uuid_to_string(state.directory),
        endpoints: quorum
            .endpoints
            .get(&state.id)
            .map(|endpoints| endpoints.iter().map(Endpoint::to_string).collect())
            .unwrap_or_default(),
    };

    let voters = quorum.voters.iter().map(|voter| {
        let is_leader = voter.id == quorum.leader;
        member(voter, if is_leader { "leader" } else { "voter" })
    });
    let observers = quorum
        .observers
        .iter()
        .map(|observer| member(observer, "observer"));
    voters.chain(observers).collect()
}

/// Returns the features that a node supports. A feature that is not finalized has level 0.
pub async fn features(client: &Client) -> Result<Vec<Feature>, ClientError> {
    let features = client.features(None).await?;
    let supported = features.supported.iter().map(|(name, range)| Feature {
        level: features.finalized.get(name).copied().unwrap_or(0),
        name: name.clone(),
        min: *range.start(),
        max: *range.end(),
    });

    Ok(supported.collect())
}

/// Fails unless a broker is fenced and has no replicas of the topics that the user may describe.
/// The controller does not check this: it would also unregister a broker that is in use, and remove
/// it from all ISRs.
pub async fn check_unused(client: &Client, id: i32) -> Result<(), OperationError> {
    let with_fenced = true;
    let nodes = client.describe_nodes(with_fenced).await?;
    let is_active = nodes
        .iter()
        .any(|(node, is_fenced)| node.id == id && !is_fenced);
    if is_active {
        return Err(OperationError::Failed(format!(
            "broker {id} is still active. Stop it, and wait until 'ottla cluster brokers' shows \
             it as fenced"
        )));
    }

    let mut topics = client.all_topics().await?;
    topics.retain(|topic| {
        topic
            .partitions
            .iter()
            .any(|partition| partition.replicas.contains(&id))
    });

    match topics.first() {
        None => Ok(()),
        Some(topic) => Err(OperationError::Failed(format!(
            "broker {id} still has replicas of {}, such as {}. Move them with: ottla broker \
             decommission {id}",
            count(topics.len(), "topic"),
            topic.name
        ))),
    }
}
