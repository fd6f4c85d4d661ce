//! Elections of leaders, and reassignments. They concern only the topics that the user may
//! describe.
//!
//! An *omission* tells the user which part of a response is missing and why, so that one failure
//! does not fail the whole request.
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use ottla_api::authorizer::Operation::{Alter, Describe};
use ottla_api::authorizer::Resource;
use ottla_base::TopicPartition;
use ottla_client::{Client, count, join};
use ottla_client_operations::reassignment::{self, Moving};
use ottla_client_operations::{elections, log_dirs};
use ottla_metadata::Image;
use serde::{Deserialize, Serialize};

use super::{on_cluster, topics_with};
use crate::api::topics::find;
use crate::error::{Code, Error, sentence};
use crate::router::{Access, Call, Change, Difference, NoInput, Omission, Preview, Route, command};

/// Maximum number of partitions that a preview and its audit line list.
const DIFFERENCES_MAX: usize = 200;

pub fn routes() -> Vec<Route> {
    let access = on_cluster(Describe).and(Access::filtered_by(Describe, Resource::Topic));
    let summary = "List the reassignments in progress";
    let mut routes = vec![Route::get("cluster/reassignments", summary, access, list)];
    routes.extend(Route::change::<ElectLeaders>());
    routes.extend(Route::change::<Cancel>());
    routes
}

/// Returns the checks of an election or a cancellation.
fn may_change<I: 'static>() -> Access<I> {
    on_cluster(Alter)
        .and(Access::filtered_by(Describe, Resource::Cluster))
        .and(Access::filtered_by(Describe, Resource::Topic))
}

/// The topic that a change concerns. `None` stands for all topics.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Scope(Option<String>);

impl Scope {
    /// Returns the topic as a list, which is empty for all topics. Fails if the user may not
    /// describe it.
    fn check(&self, call: &Call) -> Result<&[String], Error> {
        if let Some(topic) = &self.0 {
            call.require(Describe, Resource::Topic, topic)?;
            find(&call.ctx.image(), topic)?;
        }
        Ok(self.0.as_slice())
    }

    fn resource(&self) -> String {
        match &self.0 {
            Some(topic) => format!("topic/{topic}"),
            None => "cluster".to_owned(),
        }
    }

    fn command(&self, verb: &str) -> String {
        match &self.0 {
            Some(topic) => command(verb, topic, &[]),
            None => format!("ottla {verb}"),
        }
    }
}

/// Returns the reassignments of the topics that the user may describe. An empty list selects all
/// topics.
async fn visible_moves(
    call: &Call,
    client: &Client,
    topics: &[String],
) -> Result<Vec<Moving>, Error> {
    let mut moves = reassignment::in_progress(client, topics).await?;
    moves.retain(|moving| call.allows(Describe, Resource::Topic, &moving.topic));
    Ok(moves)
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Reassignments {
    moves: Vec<Progress>,
    omissions: Vec<Omission>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Reassignment"))]
struct Progress {
    #[serde(flatten)]
    moving: Moving,
    /// Size of the leader's replica.
    size_bytes: Option<i64>,
    /// Size of the smallest new replica.
    copied_bytes: Option<i64>,
}

impl Progress {
    fn new(moving: Moving, image: &Image, sizes: &ReplicaSizes) -> Self {
        let size_on = |broker: i32| {
            let key = (moving.topic.clone(), moving.partition, broker);
            sizes.get(&key).copied()
        };

        let partition = image.partition(&moving.topic, moving.partition);
        let size_bytes = partition.and_then(|partition| size_on(partition.leader));
        // An unknown size is the minimum, because `None` sorts first.
        let copied_bytes = moving.adding.iter().map(|id| size_on(*id)).min().flatten();

        Self {
            moving,
            size_bytes,
            copied_bytes,
        }
    }
}

async fn list(call: Call, _: NoInput) -> Result<Reassignments, Error> {
    let client = call.client().await?;
    let image = call.ctx.image();
    let moves = visible_moves(&call, &client, &[]).await?;
    let (sizes, omissions) = replica_sizes(&call, &client, &moves).await;

    let moves = moves
        .into_iter()
        .map(|moving| Progress::new(moving, &image, &sizes));

    Ok(Reassignments {
        moves: moves.collect(),
        omissions,
    })
}

/// The size of each replica in bytes, by topic, partition and broker.
type ReplicaSizes = BTreeMap<(String, i32, i32), i64>;

/// Reads the sizes from the brokers that take part in the moves. Each broker gets its own request,
/// so that a failure omits only its replicas.
async fn replica_sizes(
    call: &Call,
    client: &Client,
    moves: &[Moving],
) -> (ReplicaSizes, Vec<Omission>) {
    let brokers: BTreeSet<i32> = moves
        .iter()
        .flat_map(|moving| &moving.replicas)
        .copied()
        .collect();
    let requests: Vec<_> = brokers
        .iter()
        .map(|id| log_dirs::usage(client, std::slice::from_ref(id), &[]))
        .collect();
    let responses = join_all(requests).await;

    let mut sizes = ReplicaSizes::new();
    let mut omissions = Vec::new();
    for (&broker, response) in brokers.iter().zip(responses) {
        match response {
            Ok((_, replicas)) => {
                for replica in replicas.into_iter().filter(|replica| !replica.future) {
                    sizes.insert((replica.topic, replica.partition, broker), replica.bytes);
                }
            }
            Err(error) => omissions.push(call.omission("sizes", Some(broker), None, error.into())),
        }
    }
    (sizes, omissions)
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct ElectLeaders {
    topic: Scope,
}

impl Change for ElectLeaders {
    const NAME: &'static str = "elect-leaders";
    const SUMMARY: &'static str = "Elect the preferred leaders of partitions";
    type Plan = Vec<TopicPartition>;

    fn access() -> Access<Self> {
        may_change()
    }

    fn resource(&self) -> String {
        self.topic.resource()
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Self::Plan), Error> {
        let selected = self.topic.check(call)?;

        let find_candidates =
            |call: &Call| elections::candidates(&topics_with(call, &call.ctx.image(), Describe));
        let mut candidates = call.blocking(find_candidates).await?;
        if let [topic] = selected {
            candidates.retain(|candidate| *candidate.partition.topic == **topic);
        }
        // Only a replica in the ISR can become the leader. Offline partitions are skipped too.
        let (electable, skipped): (Vec<_>, Vec<_>) = candidates
            .into_iter()
            .partition(|candidate| candidate.is_in_sync && candidate.leader.is_some());

        let differences = electable
            .iter()
            .take(DIFFERENCES_MAX)
            .map(|candidate| Difference {
                name: format!("leader of {}", candidate.partition),
                old: candidate.leader.map(|id| id.to_string()),
                new: Some(candidate.preferred.to_string()),
            });

        let consequences = election_consequences(electable.len(), skipped.len());

        let preview = Preview {
            summary: format!(
                "Elect the preferred leaders of {}",
                count(electable.len(), "partition")
            ),
            differences: differences.collect(),
            consequences,
            command: self.topic.command("topic elect-leaders"),
            confirm: None,
        };
        let partitions = electable.into_iter().map(|candidate| candidate.partition);
        Ok((preview, partitions.collect()))
    }

    async fn apply(&self, call: &Call, partitions: Self::Plan) -> Result<(), Error> {
        if partitions.is_empty() {
            return Ok(());
        }

        let outcome = elections::elect(&call.client().await?, Some(&partitions)).await?;
        let Some(first) = outcome.failures.first() else {
            return Ok(());
        };

        let failed = outcome.failures.len();
        let total = count(partitions.len(), "election");
        let message = format!("{failed} of {total} failed, such as {first}");
        Err(Error::new(Code::Unavailable, sentence(&message)))
    }
}

/// Describes an election, from its numbers of electable and of skipped partitions.
fn election_consequences(electable: usize, skipped: usize) -> Vec<String> {
    let effect = if electable == 0 {
        "No partition gets another leader."
    } else {
        "Clients of these partitions retry their requests on the new leaders."
    };

    let mut consequences = vec![effect.to_owned()];
    if skipped > 0 {
        let partitions = count(skipped, "partition");
        consequences.push(format!(
            "Skips {partitions} whose preferred leader is not in sync."
        ));
    }
    consequences
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct Cancel {
    topic: Scope,
}

impl Change for Cancel {
    const NAME: &'static str = "cancel-reassignment";
    const SUMMARY: &'static str = "Cancel the reassignments of a topic, or all";
    type Plan = Vec<Moving>;

    fn access() -> Access<Self> {
        may_change()
    }

    fn resource(&self) -> String {
        self.topic.resource()
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Self::Plan), Error> {
        let client = call.client().await?;
        let selected = self.topic.check(call)?;
        let moves = visible_moves(call, &client, selected).await?;

        let differences = moves.iter().take(DIFFERENCES_MAX).map(|moving| {
            let previous_replicas = moving
                .replicas
                .iter()
                .filter(|id| !moving.adding.contains(id));
            Difference {
                name: format!("replicas of {}-{}", moving.topic, moving.partition),
                old: Some(join(&moving.replicas, ", ")),
                new: Some(join(previous_replicas, ", ")),
            }
        });
        let effect = if moves.is_empty() {
            "No partition is being moved."
        } else {
            "The partitions stay on their previous brokers. The incomplete copies are deleted. The \
             balancer starts its own moves again, unless you stop it."
        };

        let preview = Preview {
            summary: format!(
                "Cancel the reassignment of {}",
                count(moves.len(), "partition")
            ),
            differences: differences.collect(),
            consequences: vec![effect.to_owned()],
            command: self.topic.command("reassign cancel"),
            confirm: None,
        };
        Ok((preview, moves))
    }

    async fn apply(&self, call: &Call, moves: Self::Plan) -> Result<(), Error> {
        if !moves.is_empty() {
            reassignment::cancel(&call.client().await?, &moves).await?;
        }
        Ok(())
    }
}
