//! Elections of leaders, and reassignments. They concern only the topics that the user may
//! describe.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use ottla_api::authorizer::Operation::{Alter, Describe};
use ottla_api::authorizer::Resource;
use ottla_base::TopicPartition;
use ottla_client::{Client, count, join};
use ottla_client_operations::reassignment::{self, Moving};
use ottla_client_operations::{elections, log_dirs};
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
        self.0
            .as_ref()
            .map_or("cluster".to_owned(), |topic| format!("topic/{topic}"))
    }

    fn command(&self, verb: &str) -> String {
        self.0
            .as_ref()
            .map_or(format!("ottla {verb}"), |topic| command(verb, topic, &[]))
    }
}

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

async fn list(call: Call, _: NoInput) -> Result<Reassignments, Error> {
    let (client, image) = (call.client().await?, call.ctx.image());
    let moves = visible_moves(&call, &client, &[]).await?;
    let brokers: BTreeSet<[i32; 1]> = moves
        .iter()
        .flat_map(|moving| &moving.replicas)
        .map(|id| [*id])
        .collect();
    let requests: Vec<_> = brokers
        .iter()
        .map(|id| log_dirs::usage(&client, id, &[]))
        .collect();
    let (mut sizes, mut omissions) = (BTreeMap::new(), Vec::new());
    for (&[broker], usage) in brokers.iter().zip(join_all(requests).await) {
        match usage {
            Ok((_, replicas)) => {
                let current = replicas.into_iter().filter(|replica| !replica.future);
                sizes.extend(current.map(|one| ((one.topic, one.partition, broker), one.bytes)));
            }
            Err(error) => omissions.push(call.omission("sizes", Some(broker), None, error.into())),
        }
    }
    let moves = moves.into_iter().map(|moving| {
        let size = |broker: i32| {
            sizes
                .get(&(moving.topic.clone(), moving.partition, broker))
                .copied()
        };
        let partition = image.partition(&moving.topic, moving.partition);
        Progress {
            size_bytes: partition.and_then(|partition| size(partition.leader)),
            // An unknown size is the minimum, because `None` sorts first.
            copied_bytes: moving.adding.iter().map(|id| size(*id)).min().flatten(),
            moving,
        }
    });
    Ok(Reassignments {
        moves: moves.collect(),
        omissions,
    })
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
        let names = self.topic.check(call)?;
        let all =
            |call: &Call| elections::candidates(&topics_with(call, &call.ctx.image(), Describe));
        let mut found = call.blocking(all).await?;
        found.retain(|one| names.iter().all(|name| **name == *one.partition.topic));
        let (electable, behind): (Vec<_>, Vec<_>) = found
            .into_iter()
            .partition(|one| one.is_in_sync && one.leader.is_some());
        let differences = electable
            .iter()
            .take(DIFFERENCES_MAX)
            .map(|one| Difference {
                name: format!("leader of {}", one.partition),
                old: one.leader.map(|id| id.to_string()),
                new: Some(one.preferred.to_string()),
            });
        let mut consequences = vec![match electable.len() {
            0 => "No partition gets another leader.".to_owned(),
            _ => "Clients of these partitions retry their requests on the new leaders.".to_owned(),
        }];
        if !behind.is_empty() {
            let partitions = count(behind.len(), "partition");
            consequences.push(format!(
                "Skips {partitions} whose preferred leader is not in sync."
            ));
        }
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
        Ok((
            preview,
            electable.into_iter().map(|one| one.partition).collect(),
        ))
    }

    async fn apply(&self, call: &Call, partitions: Self::Plan) -> Result<(), Error> {
        if partitions.is_empty() {
            return Ok(());
        }
        let outcome = elections::elect(&call.client().await?, Some(&partitions)).await?;
        let Some(first) = outcome.failures.first() else {
            return Ok(());
        };
        let (failed, all) = (outcome.failures.len(), count(partitions.len(), "election"));
        let message = format!("{failed} of {all} failed, such as {first}");
        Err(Error::new(Code::Unavailable, sentence(&message)))
    }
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
        let moves = visible_moves(call, &call.client().await?, self.topic.check(call)?).await?;
        let differences = moves.iter().take(DIFFERENCES_MAX).map(|moving| Difference {
            name: format!("replicas of {}-{}", moving.topic, moving.partition),
            old: Some(join(&moving.replicas, ", ")),
            new: Some(join(
                moving
                    .replicas
                    .iter()
                    .filter(|id| !moving.adding.contains(id)),
                ", ",
            )),
        });
        let consequences = vec![match moves.len() {
            0 => "No partition is being moved.".to_owned(),
            _ => "The partitions stay on their previous brokers. The incomplete copies are \
                  deleted. The balancer starts its own moves again, unless you stop it."
                .to_owned(),
        }];
        let preview = Preview {
            summary: format!(
                "Cancel the reassignment of {}",
                count(moves.len(), "partition")
            ),
            differences: differences.collect(),
            consequences,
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
