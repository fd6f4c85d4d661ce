//! Open and hanging transactions.
//!
//! A transaction *hangs* if it is open in a partition but no coordinator will end it (KIP-664). It
//! then holds back the last stable offset. An *omission* tells the user which part of a response is
//! missing and why, so that one failure does not fail the whole request.
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text.

use std::time::Duration;

use ottla_api::authorizer::Operation::{Alter, Describe, Read, Write};
use ottla_api::authorizer::Resource;
use ottla_base::TopicPartition;
use ottla_base::ids::TRANSACTION_STATE_TOPIC;
use ottla_client::transactions::AbortTarget;
use ottla_client_operations::OperationError;
use ottla_client_operations::transactions::{self, HANGING_AGE_MIN};
use serde::{Deserialize, Serialize};

use super::{on_cluster, topics_with};
use crate::api::partition_figures::offline_coordinators;
use crate::error::{Code, Error};
use crate::json::Long;
use crate::router::{Access, Call, Change, Difference, NoInput, Omission, Preview, Route, command};

pub fn routes() -> Vec<Route> {
    let open_access = Access::filtered_by(Describe, Resource::TransactionalId)
        .and(Access::filtered_by(Describe, Resource::Topic));
    let hanging_access = Access::filtered_by(Read, Resource::Topic)
        .and(Access::filtered_by(Describe, Resource::TransactionalId));

    let mut routes = vec![
        Route::get(
            "cluster/transactions",
            "List the open transactions",
            open_access,
            open,
        ),
        Route::get(
            "cluster/transactions/hanging",
            "List the transactions that no coordinator will end",
            hanging_access,
            hanging,
        ),
    ];
    routes.extend(Route::change::<Abort>());
    routes.extend(Route::change::<AbortHanging>());
    routes
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
struct List<T> {
    transactions: Vec<T>,
    omissions: Vec<Omission>,
}

/// Returns an omission for each broker that has failed, and one if a coordinator is offline.
fn omissions(
    call: &Call,
    subject: &'static str,
    failures: Vec<(i32, OperationError)>,
) -> Vec<Omission> {
    failures
        .into_iter()
        .map(|(broker, error)| call.omission(subject, Some(broker), None, error.into()))
        .chain(coordinator_omission(call))
        .collect()
}

/// Returns an omission if a transaction coordinator is offline. ListTransactions reports no error
/// for its transactions.
fn coordinator_omission(call: &Call) -> Option<Omission> {
    let message = "A transaction coordinator is offline. Its transactions can seem to hang, but \
                   it may still commit them.";
    offline_coordinators(call, TRANSACTION_STATE_TOPIC, "transactions", message)
}

#[derive(Serialize)]
#[cfg_attr(
    test,
    derive(schemars::JsonSchema),
    schemars(rename = "TransactionRow")
)]
struct Open {
    transactional_id: String,
    state: String,
    producer_id: i64,
    coordinator: i32,
    open_for_ms: Option<i64>,
    timeout_ms: i32,
    partitions: Vec<Partition>,
    may_abort: bool,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct Partition {
    topic: String,
    partition: i32,
}

impl From<&TopicPartition> for Partition {
    fn from(name: &TopicPartition) -> Self {
        Self {
            topic: name.topic.to_string(),
            partition: name.partition,
        }
    }
}

async fn open(call: Call, _: NoInput) -> Result<List<Open>, Error> {
    let is_visible = |id: &str| call.allows(Describe, Resource::TransactionalId, id);
    let listing = transactions::open(&call.client().await?, &is_visible).await;

    let now_ms = call.ctx.node.clock.now_ms();
    let mut rows = Vec::with_capacity(listing.items.len());
    for (id, transaction) in listing.items {
        let may_abort = call.allows(Write, Resource::TransactionalId, &id);
        let partitions = transaction
            .partitions
            .iter()
            .filter(|partition| call.allows(Describe, Resource::Topic, &partition.topic))
            .map(Partition::from)
            .collect();
        // The start time comes from the clock of the coordinator, which can be ahead of this
        // node's.
        let open_for_ms = transaction
            .start_ms
            .map(|start_ms| now_ms.saturating_sub(start_ms).max(0));

        rows.push(Open {
            transactional_id: id,
            state: transaction.state,
            producer_id: transaction.producer_id,
            coordinator: transaction.coordinator,
            open_for_ms,
            timeout_ms: transaction.timeout_ms,
            partitions,
            may_abort,
        });
    }

    Ok(List {
        transactions: rows,
        omissions: omissions(&call, "open transactions", listing.failures),
    })
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct HangingQuery {
    min_age_ms: Option<u32>,
}

#[derive(Serialize)]
#[cfg_attr(
    test,
    derive(schemars::JsonSchema),
    schemars(rename = "HangingTransaction")
)]
struct Hanging {
    #[serde(flatten)]
    partition: Partition,
    start_offset: i64,
    producer_id: i64,
    last_record_ms: i64,
}

async fn hanging(call: Call, query: HangingQuery) -> Result<List<Hanging>, Error> {
    let topics = call
        .blocking(|call| topics_with(call, &call.ctx.image(), Read))
        .await?;
    let age_min = match query.min_age_ms {
        Some(age_ms) => Duration::from_millis(age_ms.into()),
        None => HANGING_AGE_MIN,
    };
    let listing = transactions::hanging(&call.client().await?, &topics, age_min).await;

    let transactions = listing
        .items
        .iter()
        .map(|open| Hanging {
            partition: Partition::from(&open.partition),
            start_offset: open.producer.current_txn_start_offset,
            producer_id: open.producer.producer_id.0,
            last_record_ms: open.producer.last_timestamp,
        })
        .collect();

    let mut omissions = omissions(&call, "hanging transactions", listing.failures);
    let offline = topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .filter(|partition| partition.leader.is_none())
        .count();
    if offline > 0 {
        let why = "Partitions without a leader were not searched.";
        let error = Error::new(Code::Unavailable, why);
        omissions.push(call.omission("hanging transactions", None, Some(offline), error));
    }

    Ok(List {
        transactions,
        omissions,
    })
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct Abort {
    transactional_id: String,
}

impl Change for Abort {
    const NAME: &'static str = "abort-transaction";
    const SUMMARY: &'static str = "Abort an open transaction and fence its producer";
    type Plan = ();

    fn access() -> Access<Self> {
        let requires = |operation| {
            Access::<Self>::requires(operation, Resource::TransactionalId, |change| {
                &change.transactional_id
            })
        };
        requires(Write).and(requires(Describe))
    }

    fn resource(&self) -> String {
        format!("transactional-id/{}", self.transactional_id)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, ()), Error> {
        let id = &self.transactional_id;
        let transaction = call.client().await?.describe_transaction(id).await?;
        if transaction.state != "Ongoing" {
            let why = format!(
                "{id} has no transaction that can be aborted. Its state is {}.",
                transaction.state
            );
            return Err(Error::new(Code::Conflict, why));
        }

        let preview = Preview {
            summary: format!("Abort the transaction of {id}"),
            differences: vec![Difference {
                name: "state".to_owned(),
                old: Some(transaction.state),
                new: Some("CompleteAbort".to_owned()),
            }],
            consequences: vec![
                "Consumers with read_committed never see its records.".to_owned(),
                "The producer is fenced, and must be restarted.".to_owned(),
            ],
            command: command("txn abort", id, &[]),
            confirm: Some(id.clone()),
        };
        Ok((preview, ()))
    }

    async fn apply(&self, call: &Call, _plan: ()) -> Result<(), Error> {
        let client = call.client().await?;
        Ok(client.terminate_transaction(&self.transactional_id).await?)
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct AbortHanging {
    topic: String,
    partition: i32,
    start_offset: Long,
}

impl Change for AbortHanging {
    const NAME: &'static str = "abort-hanging-transaction";
    const SUMMARY: &'static str = "Abort a transaction in one partition, without its coordinator";
    type Plan = AbortTarget;

    fn access() -> Access<Self> {
        let requires = |operation| {
            Access::<Self>::requires(operation, Resource::Topic, |change| &change.topic)
        };
        on_cluster(Alter)
            .and(requires(Read))
            .and(requires(Describe))
            .and(Access::filtered_by(Describe, Resource::TransactionalId))
    }

    fn resource(&self) -> String {
        format!("topic/{}", self.topic)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, AbortTarget), Error> {
        let partition = TopicPartition::new(self.topic.as_str(), self.partition);
        let Long(offset) = self.start_offset;

        // While a coordinator is offline, its transactions can seem to hang.
        if let Some(omission) = coordinator_omission(call) {
            return Err(Error::new(omission.code, omission.message));
        }

        let client = call.client().await?;
        let open = transactions::starting_at(&client, partition, offset).await?;
        let target = AbortTarget::from(&open);

        // The coordinator could still commit a transaction that does not hang, and its records in
        // this partition would be lost.
        if client.retain_hanging(vec![open]).await?.is_empty() {
            let why = "This transaction does not hang. Its coordinator will end it, or you can \
                       abort it by its transactional id.";
            return Err(Error::new(Code::Conflict, why));
        }

        let partition = &target.partition;
        let producer = target.producer_id;
        let preview = Preview {
            summary: format!("Abort the transaction of producer {producer} in {partition}"),
            differences: vec![Difference {
                name: format!("transaction from offset {offset} of {partition}"),
                old: Some("open".to_owned()),
                new: Some("aborted".to_owned()),
            }],
            consequences: vec![
                "Consumers with read_committed skip its records and continue.".to_owned(),
                "Its records in other partitions may have been committed.".to_owned(),
            ],
            // The partition exists, so its name needs no quotes.
            command: format!("ottla txn abort --partition={partition} --start-offset {offset}"),
            confirm: Some(self.topic.clone()),
        };
        Ok((preview, target))
    }

    async fn apply(&self, call: &Call, target: AbortTarget) -> Result<(), Error> {
        Ok(call.client().await?.abort_transaction(&target).await?)
    }
}
