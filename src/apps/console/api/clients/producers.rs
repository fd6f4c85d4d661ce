//! The producers of a topic. For a leader without client data, only the ids of idempotent producers
//! are known.
//!
//! *Client data* is what an Ottla broker records about the requests of its clients. Apache Kafka
//! brokers have none. An *application* is all connections with the same principal and client id,
//! apart from a trailing number or UUID that distinguishes its *instances*. A *refusal* is a
//! connection or request that a broker has rejected, for example because of an ACL. An *omission*
//! tells the user which part of a response is missing and why, so that one failure does not fail
//! the whole request.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use futures::future::join_all;
use ottla_api::authorizer::Operation::{Describe, Read};
use ottla_api::authorizer::Resource;
use ottla_base::TopicPartition;
use ottla_client::Client;
use ottla_client_operations::clients::{
    ApplicationWithHints, ClusterActivity, Hint, Query, Writes,
};
use ottla_metadata::image::Topic;
use serde::{Deserialize, Serialize};

use super::refusals::RefusalRow;
use super::{Identity, REFUSALS_MAX};
use crate::api::topics::find;
use crate::error::{Code, Error};
use crate::router::{Access, Call, Omission, Route};

/// Maximum number of partitions whose producer ids are requested.
const PARTITIONS_MAX: usize = 200;
/// Maximum number of rows in each list.
const ROWS_MAX: usize = 1000;

pub(super) fn route() -> Route {
    let access = Access::<Named>::requires(Describe, Resource::Topic, |named| &named.topic)
        .and(Access::filtered_by(Describe, Resource::Cluster))
        .and(Access::filtered_by(Read, Resource::Topic));
    let summary = "List the producers of a topic";
    Route::get("topic/producers", summary, access, list)
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Named {
    topic: String,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Producers {
    /// The latest first.
    producers: Vec<Producer>,
    refusals: Vec<RefusalRow>,
    /// Number of partitions whose leader has no client data.
    unobserved_partitions: usize,
    /// The producers of these partitions, the latest first.
    producer_ids: Vec<ProducerId>,
    omissions: Vec<Omission>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Producer {
    #[serde(flatten)]
    identity: Identity,
    writes: Writes,
    /// These three cover all topics of the application, except for the hints that name one.
    throttle_ms: u64,
    produce_latency_ms: Option<f64>,
    hints: Vec<Hint>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct ProducerId {
    producer_id: i64,
    partitions: Vec<i32>,
    /// Timestamp of the last record, which the producer may have chosen.
    last_timestamp_ms: i64,
    has_open_transaction: bool,
}

impl Producer {
    /// Returns `None` if the application has not written to the topic. The query selects one topic,
    /// so the application has no other writes.
    fn of(entry: ApplicationWithHints) -> Option<Self> {
        let ApplicationWithHints {
            mut application,
            hints,
        } = entry;

        Some(Self {
            writes: application.writes.pop()?,
            identity: Identity::of(&application),
            throttle_ms: application.throttle_ms,
            produce_latency_ms: application.produce_latency_ms(),
            hints,
        })
    }
}

async fn list(call: Call, named: Named) -> Result<Producers, Error> {
    let topic = find(&call.ctx.image(), &named.topic)?;
    let client = call.client().await?;

    let activity_query = Query {
        applications: true,
        refusals: true,
        topic: Some(named.topic),
        ..Query::default()
    };
    let (activity, mut omissions) = call
        .activity_or_omission(&client, &activity_query, "client data")
        .await;

    let unobserved = Unobserved::of(&topic, &activity);
    let (producer_ids, failure) =
        producer_ids(&call, &client, &topic.name, &unobserved.reachable).await;
    if let Some(error) = failure {
        omissions.push(call.omission("producer ids", None, None, error));
    }

    let mut producers: Vec<Producer> = activity
        .applications
        .into_iter()
        .filter_map(Producer::of)
        .collect();
    producers.sort_by_key(|producer| Reverse(producer.writes.last_seen_ms));
    if producers.len() > ROWS_MAX {
        producers.truncate(ROWS_MAX);
        let why = format!("Only the latest {ROWS_MAX} producers are listed.");
        let error = Error::new(Code::Unavailable, why);
        omissions.push(call.omission("producers", None, None, error));
    }

    let refusals = activity
        .refusals
        .into_iter()
        .take(REFUSALS_MAX)
        .map(|refusal| RefusalRow::new(&call, refusal))
        .collect();
    Ok(Producers {
        producers,
        refusals,
        unobserved_partitions: unobserved.partitions,
        producer_ids,
        omissions,
    })
}

/// The partitions of a topic whose leader has no client data.
#[derive(Default)]
struct Unobserved {
    partitions: usize,
    /// The index and the leader of those that can be queried with DescribeProducers.
    reachable: Vec<(i32, i32)>,
}

impl Unobserved {
    fn of(topic: &Topic, activity: &ClusterActivity) -> Self {
        let has_data = |id: i32| activity.brokers.iter().any(|broker| broker.broker == id);
        let has_failed = |id: i32| {
            activity
                .missing
                .iter()
                .any(|missing| missing.broker == id && missing.error.is_some())
        };

        let mut unobserved = Self::default();
        for (&index, partition) in &topic.partitions {
            if has_data(partition.leader) {
                continue;
            }
            unobserved.partitions += 1;

            // A second request to a broker that has failed would only delay the page.
            if partition.has_leader() && !has_failed(partition.leader) {
                unobserved.reachable.push((index, partition.leader));
            }
        }
        unobserved
    }
}

/// Sends DescribeProducers for each pair of partition and leader. The error is a reason why the
/// result is incomplete.
async fn producer_ids(
    call: &Call,
    client: &Client,
    topic: &str,
    leaders: &[(i32, i32)],
) -> (Vec<ProducerId>, Option<Error>) {
    if !leaders.is_empty() && !call.allows(Read, Resource::Topic, topic) {
        let why = "Producer ids need the permission Read on the topic.";
        return (Vec::new(), Some(Error::new(Code::Forbidden, why)));
    }

    let mut requests = Vec::new();
    for &(index, leader) in leaders.iter().take(PARTITIONS_MAX) {
        let partition = TopicPartition::new(topic, index);
        requests.push(async move { (index, client.producers(&partition, Some(leader)).await) });
    }
    let responses = join_all(requests).await;

    let mut by_id = BTreeMap::new();
    let mut failure = None;
    for (index, response) in responses {
        let states = match response {
            Ok(states) => states,
            Err(error) => {
                failure = Some(Error::from(error));
                continue;
            }
        };

        for state in states {
            let row = by_id.entry(state.producer_id.0).or_insert(ProducerId {
                producer_id: state.producer_id.0,
                partitions: Vec::new(),
                last_timestamp_ms: state.last_timestamp,
                has_open_transaction: false,
            });
            row.partitions.push(index);
            row.last_timestamp_ms = row.last_timestamp_ms.max(state.last_timestamp);
            // The offset is -1 if the producer has no open transaction.
            row.has_open_transaction |= state.current_txn_start_offset >= 0;
        }
    }

    if leaders.len() > PARTITIONS_MAX || by_id.len() > ROWS_MAX {
        let why = format!(
            "Only the latest {ROWS_MAX} producer ids of the first {PARTITIONS_MAX} partitions are \
             listed."
        );
        failure.get_or_insert(Error::new(Code::Unavailable, why));
    }

    let mut ids: Vec<ProducerId> = by_id.into_values().collect();
    ids.sort_by_key(|id| Reverse(id.last_timestamp_ms));
    ids.truncate(ROWS_MAX);
    (ids, failure)
}
