//! The check of `ottla cluster health`, with the topics from the metadata of this node.
//!
//! It finds problems such as offline partitions, and the *required nodes*, which cannot be stopped
//! safely. A *directive* is a cluster-wide config that instructs the balancer, for example to pause
//! or to move all replicas off a broker. A topic is *hidden* if the user may not describe it.

use std::collections::{BTreeMap, BTreeSet};

use ottla_api::authorizer::Operation::{Describe, DescribeConfigs};
use ottla_api::authorizer::Resource;
use ottla_api::configs::{dynamic_configs, effective};
use ottla_base::TopicPartition;
use ottla_client::Reassignment;
use ottla_client_operations::balancer::directives;
use ottla_client_operations::health::{Health, RequiredNode, State};
use ottla_config::balancer::Directive;
use ottla_config::{Settings, keys};
use ottla_metadata::Image;
use ottla_metadata::image::ConfigResource;
use serde::Serialize;

use super::topics_with;
use crate::api::balance::balancer_configs;
use crate::api::problems::ProblemRow;
use crate::error::Error;
use crate::router::{Access, Call, NoInput, Route};

pub fn routes() -> Vec<Route> {
    let access = Access::filtered_by(Describe, Resource::Cluster)
        .and(Access::filtered_by(Describe, Resource::Topic))
        .and(Access::filtered_by(DescribeConfigs, Resource::Topic));
    let summary = "Find problems, and the nodes that cannot be stopped safely";
    vec![Route::get("cluster/health", summary, access, check)]
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Health"))]
struct Checked {
    /// Number of active brokers.
    brokers: usize,
    fenced_brokers: usize,
    /// The active brokers that do not respond.
    unresponsive_brokers: Vec<i32>,
    topics: usize,
    partitions: usize,
    problems: Vec<ProblemRow>,
    required_nodes: Vec<RequiredNode>,
    unchecked: Vec<String>,
}

async fn check(call: Call, _: NoInput) -> Result<Checked, Error> {
    // The directives tell which nodes are in maintenance. A maintenance can begin or end while the
    // nodes are checked. The directives are therefore read here and again in `evaluate`, and a
    // directive counts if either read has found it.
    let directives = visible_directives(&call);

    // Without the permission, each request would be logged as a denial, and would appear as a
    // refused client.
    let mut state = if call.allows_on_cluster(Describe) {
        State::read_nodes(&call.client().await?).await?
    } else {
        nodes_from_metadata(&call.ctx.image())
    };
    state.directives = directives;

    call.blocking(move |call| evaluate(call, state)).await
}

/// Returns the state of the nodes for a user who may not describe the cluster.
fn nodes_from_metadata(image: &Image) -> State {
    let mut state = State {
        is_quorum_denied: true,
        ..State::default()
    };
    for broker in image.brokers.values() {
        if broker.fenced {
            state.fenced.push(broker.id);
        } else {
            state.brokers.push(broker.id);
        }
    }
    state
}

/// Returns the directives of the balancer, or none if the user may not see them.
fn visible_directives(call: &Call) -> BTreeSet<Directive> {
    if !call.allows_on_cluster(DescribeConfigs) {
        return BTreeSet::new();
    }

    let configs = balancer_configs(call).into_iter().collect();
    directives(&configs, call.ctx.now_ms())
}

/// Adds the topics that the user may describe to the state of the nodes, and finds the problems.
fn evaluate(call: &Call, mut state: State) -> Checked {
    let image = call.ctx.image();

    state.topics = topics_with(call, &image, Describe);
    state.has_hidden_topics = state.topics.len() < image.topics.iter().count();
    add_min_insync(call, &image, &mut state);
    remove_hidden_repairs(call, &mut state);

    state.directives.extend(visible_directives(call));

    // The reassignments must come from the same image as the ISRs.
    state.reassignments = reassignments(&image);

    let health = Health::of(&state);
    let user_topics = state.topics.iter().filter(|topic| !topic.is_internal);
    let problems = health.problems.into_iter().chain(health.warnings);
    Checked {
        brokers: health.brokers,
        fenced_brokers: state.fenced.len(),
        unresponsive_brokers: state.unresponsive.clone(),
        topics: user_topics.count(),
        partitions: health.partitions,
        problems: problems.map(ProblemRow::from).collect(),
        required_nodes: health.required_nodes,
        unchecked: health.unchecked,
    }
}

/// Adds `min.insync.replicas` for each topic of the state whose settings the user may see.
fn add_min_insync(call: &Call, image: &Image, state: &mut State) {
    let defaults = effective(&call.ctx, image);

    for topic in &state.topics {
        if !call.allows(DescribeConfigs, Resource::Topic, &topic.name) {
            continue;
        }

        let overrides = dynamic_configs(image, &ConfigResource::topic(topic.name.as_str()));
        let min_insync = defaults
            .topic(overrides)
            .get(keys::topic::MIN_INSYNC_REPLICAS);
        let min_insync = usize::try_from(min_insync).unwrap_or(1);
        state.min_insync.insert(topic.name.clone(), min_insync);
    }
}

/// Removes the hidden topics from the brokers' reports of repairs.
fn remove_hidden_repairs(call: &Call, state: &mut State) {
    let is_visible = |topic: &str| call.allows(Describe, Resource::Topic, topic);

    for status in state.repairs.values_mut() {
        status
            .damage
            .retain(|damage| is_visible(&damage.offsets.topic));
        status
            .remote_topics
            .retain(|remote| is_visible(&remote.topic));
    }
}

/// Returns the reassignments that are adding replicas.
fn reassignments(image: &Image) -> BTreeMap<TopicPartition, Reassignment> {
    let mut reassignments = BTreeMap::new();
    for topic in image.topics.iter() {
        for (&index, partition) in &topic.partitions {
            if partition.adding.is_empty() {
                continue;
            }

            let reassignment = Reassignment {
                replicas: partition.replicas.clone(),
                adding: partition.adding.clone(),
                removing: partition.removing.clone(),
            };
            reassignments.insert(TopicPartition::new(topic.name.clone(), index), reassignment);
        }
    }
    reassignments
}
