//! Plans for selected topics and brokers, which the caller executes itself.
//!
//! The balancer plans for a whole cluster, from the requests that are stored in it as *directives*
//! (dynamic broker configs). This module therefore edits a copy of the cluster state: it removes
//! the other topics and the stored requests, and expresses the selection as new directives and
//! goals. Nothing is written to the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_client::Client;
use ottla_config::balancer::Directive;

use super::request::{find_topic, running_broker};
use super::{Cluster, Goal, Observation, Plan, Request};
use crate::OperationError;

/// Plans an even distribution of the topics `names` over the brokers `to`. With a `factor`, it only
/// adds and removes replicas.
///
/// An empty `names` selects all topics that the principal may describe. An empty `to` selects all
/// running brokers that are not being decommissioned.
pub async fn plan_topics(
    client: &Client,
    names: &[String],
    to: &[i32],
    factor: Option<usize>,
) -> Result<Plan, OperationError> {
    let Observation { cluster, .. } = Observation::read_permitted(client).await?;
    let mut cluster = Arc::unwrap_or_clone(cluster);
    for name in names {
        find_topic(&cluster, name)?;
    }
    for id in to {
        running_broker(&cluster, *id)?;
    }

    select_topics(&mut cluster, names);
    let excluded = excluded_brokers(&cluster, to);

    // The plan must not include the work of the cluster's open requests.
    cluster
        .directives
        .retain(|directive| matches!(directive, Directive::Maintenance(_)));

    let mut goals = Vec::new();
    if let Some(factor) = factor {
        // A broker in maintenance keeps its replicas, but receives no new ones.
        let maintenance = excluded.into_iter().map(Directive::Maintenance);
        cluster.directives.extend(maintenance);
        for topic in names.iter().cloned() {
            goals.push(Goal::ReplicationFactor { topic, factor });
        }
    } else {
        // A drain moves all replicas off a broker.
        goals.extend(excluded.into_iter().map(Goal::Drain));
        goals.push(Goal::Balance);
    }

    let preview = Request::new(goals).preview(&cluster).await?;
    preview.check()?;
    Ok(preview.plan)
}

/// Returns the brokers that `to` does not select. This includes brokers that have replicas but are
/// not registered.
fn excluded_brokers(cluster: &Cluster, to: &[i32]) -> BTreeSet<i32> {
    let is_selected = |id: i32| {
        if !to.is_empty() {
            return to.contains(&id);
        }
        running_broker(cluster, id).is_ok() && !cluster.directives.contains(&Directive::Drain(id))
    };

    let mut brokers: BTreeSet<i32> = cluster
        .topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .flat_map(|partition| partition.brokers())
        .collect();
    brokers.extend(cluster.brokers.keys());
    brokers.retain(|id| !is_selected(*id));
    brokers
}

/// Removes the other topics. Their replicas still count towards the maximum number of replicas of a
/// broker, so they are deducted from it.
fn select_topics(cluster: &mut Cluster, names: &[String]) {
    let is_other = |name: &String| !names.is_empty() && !names.contains(name);
    for topic in cluster.topics.extract_if(.., |topic| is_other(&topic.name)) {
        let replicas = topic
            .partitions
            .iter()
            .flat_map(|partition| &partition.replicas);
        for replica in replicas {
            if let Some(broker) = cluster.brokers.get_mut(&replica.broker) {
                broker.replicas_max = broker.replicas_max.map(|max| max.saturating_sub(1));
            }
        }
    }
}
