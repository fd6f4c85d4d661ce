//! The check of `ottla cluster health`, with the topics from the metadata of this node.

use std::collections::BTreeSet;

use ottla_api::authorizer::Operation::{Describe, DescribeConfigs};
use ottla_api::authorizer::Resource;
use ottla_api::configs::{dynamic_configs, effective};
use ottla_base::TopicPartition;
use ottla_client::Reassignment;
use ottla_client_operations::balancer::directives;
use ottla_client_operations::health::{Health, Problem, ProblemKind, RequiredNode, State};
use ottla_config::balancer::Directive;
use ottla_config::{Settings, keys};
use ottla_metadata::image::ConfigResource;
use serde::Serialize;

use super::topics_with;
use crate::api::balance::own_configs;
use crate::error::Error;
use crate::router::{Access, Call, NoInput, Route};

/// Maximum number of topics that a problem names.
const TOPICS_MAX: usize = 5;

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
    topics: usize,
    partitions: usize,
    problems: Vec<ProblemRow>,
    required_nodes: Vec<RequiredNode>,
    unchecked: Vec<String>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct ProblemRow {
    kind: ProblemKind,
    message: String,
    nodes: Vec<i32>,
    partitions: usize,
    topics: Vec<String>,
    more_topics: usize,
    /// The problems that this one causes.
    effects: Vec<ProblemRow>,
}

async fn check(call: Call, _: NoInput) -> Result<Checked, Error> {
    // A maintenance can end while the nodes are checked.
    let directives = visible_directives(&call);
    // Without the permission, each request would be logged as a denial, and would appear as a
    // refused client.
    let state = if call.allows_on_cluster(Describe) {
        State::read_nodes(&call.client().await?).await?
    } else {
        let image = call.ctx.image();
        let with_state = |is_fenced: bool| -> Vec<i32> {
            let brokers = image
                .brokers
                .values()
                .filter(|broker| broker.fenced == is_fenced);
            brokers.map(|broker| broker.id).collect()
        };
        State {
            brokers: with_state(false),
            fenced: with_state(true),
            is_quorum_denied: true,
            ..State::default()
        }
    };
    call.blocking(move |call| {
        evaluate(
            call,
            State {
                directives,
                ..state
            },
        )
    })
    .await
}

fn visible_directives(call: &Call) -> BTreeSet<Directive> {
    if !call.allows_on_cluster(DescribeConfigs) {
        return BTreeSet::new();
    }
    directives(&own_configs(call).into_iter().collect(), call.ctx.now_ms())
}

fn evaluate(call: &Call, mut state: State) -> Checked {
    let image = call.ctx.image();
    let defaults = effective(&call.ctx, &image);
    state.topics = topics_with(call, &image, Describe);
    state.has_hidden_topics = state.topics.len() < image.topics.iter().count();
    for topic in &state.topics {
        if call.allows(DescribeConfigs, Resource::Topic, &topic.name) {
            let own = dynamic_configs(&image, &ConfigResource::topic(topic.name.as_str()));
            let min_insync = defaults.topic(own).get(keys::topic::MIN_INSYNC_REPLICAS);
            state
                .min_insync
                .insert(topic.name.clone(), usize::try_from(min_insync).unwrap_or(1));
        }
    }
    for status in state.repairs.values_mut() {
        status
            .damage
            .retain(|damage| call.allows(Describe, Resource::Topic, &damage.offsets.topic));
        status
            .remote_topics
            .retain(|remote| call.allows(Describe, Resource::Topic, &remote.topic));
    }
    state.directives.extend(visible_directives(call));
    // The reassignments must be of the same time as the ISRs.
    state.reassignments.clear();
    for topic in image.topics.iter() {
        for (index, partition) in topic
            .partitions
            .iter()
            .filter(|(_, one)| !one.adding.is_empty())
        {
            let change = Reassignment {
                replicas: partition.replicas.clone(),
                adding: partition.adding.clone(),
                removing: partition.removing.clone(),
            };
            state
                .reassignments
                .insert(TopicPartition::new(topic.name.clone(), *index), change);
        }
    }
    let health = Health::of(&state);
    Checked {
        brokers: health.brokers,
        fenced_brokers: state.fenced.len(),
        topics: state
            .topics
            .iter()
            .filter(|topic| !topic.is_internal)
            .count(),
        partitions: health.partitions,
        problems: health
            .problems
            .into_iter()
            .chain(health.warnings)
            .map(ProblemRow::from)
            .collect(),
        required_nodes: health.required_nodes,
        unchecked: health.unchecked,
    }
}

impl From<Problem> for ProblemRow {
    fn from(problem: Problem) -> Self {
        let mut topics: Vec<&str> = problem.partitions.iter().map(|name| &*name.topic).collect();
        topics.dedup();
        Self {
            kind: problem.kind,
            partitions: problem.partitions.len(),
            more_topics: topics.len().saturating_sub(TOPICS_MAX),
            topics: topics
                .into_iter()
                .take(TOPICS_MAX)
                .map(str::to_owned)
                .collect(),
            message: problem.message,
            nodes: problem.nodes,
            effects: problem.effects.into_iter().map(Self::from).collect(),
        }
    }
}
