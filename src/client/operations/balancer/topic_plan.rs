//! Plans for selected topics and brokers, which the caller executes itself.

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
    let mut cluster = Arc::unwrap_or_clone(Observation::read_permitted(client).await?.cluster);
    for name in names {
        find_topic(&cluster, name)?;
    }
    for id in to {
        running_broker(&cluster, *id)?;
    }
    select_topics(&mut cluster, names);
    let partitions = cluster.topics.iter().flat_map(|topic| &topic.partitions);
    let mut omitted: BTreeSet<i32> = partitions
        .flat_map(|partition| partition.brokers())
        .collect();
    omitted.extend(cluster.brokers.keys());
    omitted.retain(|id| match to {
        [] => {
            running_broker(&cluster, *id).is_err()
                || cluster.directives.contains(&Directive::Drain(*id))
        }
        _ => !to.contains(id),
    });
    cluster
        .directives
        .retain(|directive| matches!(directive, Directive::Maintenance(_)));
    let goals: Vec<Goal> = match factor {
        Some(factor) => {
            // A broker in maintenance keeps its replicas, but receives no new ones.
            cluster
                .directives
                .extend(omitted.into_iter().map(Directive::Maintenance));
            (names
                .iter()
                .cloned()
                .map(|topic| Goal::ReplicationFactor { topic, factor }))
            .collect()
        }
        None => omitted
            .into_iter()
            .map(Goal::Drain)
            .chain([Goal::Balance])
            .collect(),
    };
    let preview = Request::new(goals).preview(&cluster).await?;
    preview.check()?;
    Ok(preview.plan)
}

/// Removes the other topics, and deducts their replicas from the limits of the brokers.
fn select_topics(cluster: &mut Cluster, names: &[String]) {
    let is_other = |name: &String| !names.is_empty() && !names.contains(name);
    for topic in cluster.topics.extract_if(.., |topic| is_other(&topic.name)) {
        for replica in topic
            .partitions
            .iter()
            .flat_map(|partition| &partition.replicas)
        {
            if let Some(broker) = cluster.brokers.get_mut(&replica.broker) {
                broker.replicas_max = broker.replicas_max.map(|max| max.saturating_sub(1));
            }
        }
    }
}
