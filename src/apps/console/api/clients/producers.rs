//! The producers of a topic. For a leader without client data, only the ids of idempotent producers
//! are known.

use std::collections::BTreeMap;

use futures::future::join_all;
use ottla_api::authorizer::Operation::{Describe, Read};
use ottla_api::authorizer::Resource;
use ottla_base::TopicPartition;
use ottla_client::Client;
use ottla_client_operations::clients::{ApplicationWithHints, Hint, Query, Writes};
use serde::{Deserialize, Serialize};

use super::refusals::RefusalRow;
use super::{Identity, REFUSALS_MAX};
use crate::api::topics::find;
use crate::error::{Code, Error};
use crate::router::{Access, Call, Omission, Route};

/// Maximum number of partitions whose producer ids are requested, and of the rows of each list.
const PARTITIONS_MAX: usize = 200;
const ROWS_MAX: usize = 1000;

pub(super) fn route() -> Route {
    let access = Access::<Named>::requires(Describe, Resource::Topic, |named| &named.topic)
        .and(Access::filtered_by(Describe, Resource::Cluster))
        .and(Access::filtered_by(Read, Resource::Topic));
    Route::get(
        "topic/producers",
        "List the producers of a topic",
        access,
        list,
    )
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
    fn of(
        ApplicationWithHints {
            mut application,
            hints,
        }: ApplicationWithHints,
    ) -> Option<Self> {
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
    let (topic, client) = (find(&call.ctx.image(), &named.topic)?, call.client().await?);
    let wanted = Query {
        applications: true,
        refusals: true,
        topic: Some(named.topic),
        ..Query::default()
    };
    let (activity, mut omissions) = call
        .activity_or_omission(&client, &wanted, "client data")
        .await;
    let has_data = |id: i32| activity.brokers.iter().any(|broker| broker.broker == id);
    // A second request to a broker that has failed would only delay the page.
    let has_failed = |id: i32| {
        activity
            .missing
            .iter()
            .any(|one| one.broker == id && one.error.is_some())
    };
    let unobserved = topic
        .partitions
        .iter()
        .filter(|(_, state)| !has_data(state.leader));
    let reachable = unobserved
        .clone()
        .filter(|(_, state)| state.has_leader() && !has_failed(state.leader));
    let leaders: Vec<(i32, i32)> = reachable
        .map(|(index, state)| (*index, state.leader))
        .collect();
    let unobserved_partitions = unobserved.count();
    let (producer_ids, failure) = producer_ids(&call, &client, &topic.name, &leaders).await;
    omissions.extend(failure.map(|error| call.omission("producer ids", None, None, error)));
    let mut producers: Vec<Producer> = activity
        .applications
        .into_iter()
        .filter_map(Producer::of)
        .collect();
    producers.sort_by_key(|producer| std::cmp::Reverse(producer.writes.last_seen_ms));
    if producers.len() > ROWS_MAX {
        producers.truncate(ROWS_MAX);
        let error = Error::new(
            Code::Unavailable,
            format!("Only the latest {ROWS_MAX} producers are listed."),
        );
        omissions.push(call.omission("producers", None, None, error));
    }
    let refusals = activity.refusals.into_iter().take(REFUSALS_MAX);
    Ok(Producers {
        producers,
        refusals: refusals.map(|one| RefusalRow::new(&call, one)).collect(),
        unobserved_partitions,
        producer_ids,
        omissions,
    })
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
    let (mut by_id, mut failure) = (BTreeMap::new(), None);
    for (index, response) in join_all(requests).await {
        for state in response
            .map_err(|error| failure = Some(Error::from(error)))
            .unwrap_or_default()
        {
            let known = by_id.entry(state.producer_id.0).or_insert(ProducerId {
                producer_id: state.producer_id.0,
                partitions: Vec::new(),
                last_timestamp_ms: state.last_timestamp,
                has_open_transaction: false,
            });
            known.partitions.push(index);
            known.last_timestamp_ms = known.last_timestamp_ms.max(state.last_timestamp);
            known.has_open_transaction |= state.current_txn_start_offset >= 0;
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
    ids.sort_by_key(|id| std::cmp::Reverse(id.last_timestamp_ms));
    ids.truncate(ROWS_MAX);
    (ids, failure)
}
