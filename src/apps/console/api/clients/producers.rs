//! The producers of a topic, from two sources. The client data of the leaders names the
//! applications that write to the topic. A partition whose leader has no client data is
//! *unobserved*. For those, DescribeProducers returns at least the ids of idempotent producers.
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
use kafka_protocol::messages::describe_producers_response::ProducerState;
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
    /// This and the latency cover all topics of the application, as do hints that name no topic.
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

impl ProducerId {
    /// Returns a row to which no partition has been added yet.
    fn new(state: &ProducerState) -> Self {
        Self {
            producer_id: state.producer_id.0,
            partitions: Vec::new(),
            last_timestamp_ms: state.last_timestamp,
            has_open_transaction: false,
        }
    }

    fn add_partition(&mut self, index: i32, state: &ProducerState) {
        self.partitions.push(index);
        self.last_timestamp_ms = self.last_timestamp_ms.max(state.last_timestamp);
        // The offset is -1 if the producer has no open transaction.
        self.has_open_transaction |= state.current_txn_start_offset >= 0;
    }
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

    let unobserved = UnobservedPartitions::of(&topic, &activity);
    let id_listing = read_producer_ids(&call, &client, &topic.name, &unobserved.reachable).await;
    if let Some(error) = id_listing.why_incomplete {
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
        unobserved_partitions: unobserved.count,
        producer_ids: id_listing.rows,
        omissions,
    })
}

/// The partitions of a topic whose leader has no client data.
#[derive(Default)]
struct UnobservedPartitions {
    count: usize,
    /// The partitions that can be queried with DescribeProducers.
    reachable: Vec<PartitionLeader>,
}

struct PartitionLeader {
    index: i32,
    leader: i32,
}

impl UnobservedPartitions {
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
            unobserved.count += 1;

            // A second request to a broker that has failed would only delay the page.
            if partition.has_leader() && !has_failed(partition.leader) {
                unobserved.reachable.push(PartitionLeader {
                    index,
                    leader: partition.leader,
                });
            }
        }
        unobserved
    }
}

/// The idempotent producers of some partitions.
struct IdListing {
    /// The latest first.
    rows: Vec<ProducerId>,
    why_incomplete: Option<Error>,
}

/// Sends DescribeProducers to the leader of each partition, and merges the responses.
async fn read_producer_ids(
    call: &Call,
    client: &Client,
    topic: &str,
    partitions: &[PartitionLeader],
) -> IdListing {
    if !partitions.is_empty() && !call.allows(Read, Resource::Topic, topic) {
        let why = "Producer ids need the permission Read on the topic.";
        return IdListing {
            rows: Vec::new(),
            why_incomplete: Some(Error::new(Code::Forbidden, why)),
        };
    }

    let mut requests = Vec::new();
    for &PartitionLeader { index, leader } in partitions.iter().take(PARTITIONS_MAX) {
        let partition = TopicPartition::new(topic, index);
        requests.push(async move { (index, client.producers(&partition, Some(leader)).await) });
    }

    let mut by_id = BTreeMap::new();
    let mut last_failure = None;
    for (index, response) in join_all(requests).await {
        match response {
            Ok(states) => add_producers(&mut by_id, index, &states),
            Err(error) => last_failure = Some(Error::from(error)),
        }
    }

    let is_truncated = partitions.len() > PARTITIONS_MAX || by_id.len() > ROWS_MAX;
    let mut rows: Vec<ProducerId> = by_id.into_values().collect();
    rows.sort_by_key(|row| Reverse(row.last_timestamp_ms));
    rows.truncate(ROWS_MAX);

    let truncation = is_truncated.then(truncation_error);
    IdListing {
        rows,
        why_incomplete: last_failure.or(truncation),
    }
}

/// Adds the producers of one partition to the rows, which are keyed by producer id.
fn add_producers(rows: &mut BTreeMap<i64, ProducerId>, index: i32, states: &[ProducerState]) {
    for state in states {
        let row = rows
            .entry(state.producer_id.0)
            .or_insert_with(|| ProducerId::new(state));
        row.add_partition(index, state);
    }
}

fn truncation_error() -> Error {
    let why = format!(
        "Only the latest {ROWS_MAX} producer ids of the first {PARTITIONS_MAX} partitions are \
         listed."
    );
    Error::new(Code::Unavailable, why)
}
