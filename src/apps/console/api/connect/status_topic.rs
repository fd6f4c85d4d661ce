//! States of connectors from the status topic of a Connect cluster whose URL is not configured.

use std::sync::Arc;
use std::time::Duration;

use ottla_api::authorizer::{Operation, Resource};
use ottla_base::TopicPartition;
use ottla_client_connect::{Connector, ConnectorType, Settings, StatusRecordError, StatusTopic};
use ottla_client_operations::records::{FoundRecord, Order, SearchRequest};
use ottla_peers::Reservation;
use ottla_quota::Measured;
use serde::Deserialize;
use tokio::time::timeout;

use super::list::Summary;
use super::{Items, view};
use crate::api::records::{Encodings, Matcher, read_each, scan_options};
use crate::api::topics::find;
use crate::error::{Code, Error, sentence};
use crate::router::{Access, Call, Route};

/// Limits of the work for one request. A status topic is compacted, and therefore small.
const READ_TIME_MAX: Duration = Duration::from_secs(5);
const INVALID_RECORDS_MAX: usize = 100;

pub fn route() -> Route {
    let read =
        Access::<TopicQuery>::requires(Operation::Read, Resource::Topic, |query| &query.topic);
    let describe =
        Access::<TopicQuery>::requires(Operation::Describe, Resource::Topic, |query| &query.topic);
    Route::get(
        "connect/status-topic",
        "List the connectors in a status topic",
        view().and(read).and(describe),
        list,
    )
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct TopicQuery {
    topic: String,
}

async fn list(call: Call, TopicQuery { topic }: TopicQuery) -> Result<Items<Summary>, Error> {
    let scan = call.scan(read(call.clone(), topic.clone()));
    let (states, _reservation) = timeout(READ_TIME_MAX, scan).await.map_err(|_| {
        let why = format!(
            "Failed to read topic {topic} within {} s.",
            READ_TIME_MAX.as_secs()
        );
        Error::new(Code::Unavailable, why)
    })??;
    call.blocking(move |call| {
        let items = states.into_connectors().into_iter().map(|recorded| {
            let connector = Connector {
                name: recorded.name,
                kind: ConnectorType::Unknown,
                status: Some(recorded.status),
                settings: Settings::new(),
                consumer_group: None,
                dead_letter_topic: None,
            };
            Summary::of(call, &topic, &connector, &recorded.topics)
        });
        let items = items.collect();
        Items { items }
    })
    .await
}

async fn read(call: Call, name: String) -> Result<(StatusTopic, Reservation), Error> {
    call.wait_for_quota(Measured::FetchedBytes).await?;
    let topic = find(&call.ctx.image(), &name)?;
    let indexes = topic.partitions.keys();
    let partitions = indexes.map(|index| TopicPartition::new(name.as_str(), *index));
    let request = SearchRequest {
        order: Order::OldestFirst,
        options: scan_options(&call, true),
        ..SearchRequest::new(partitions.collect(), usize::MAX)
    };
    let other_topic = || {
        Error::invalid(format!(
            "Topic {name} is not the status.storage.topic of a Connect cluster."
        ))
    };
    let (mut states, mut valid, mut invalid) = (StatusTopic::default(), 0_usize, 0_usize);
    let mut reservation = call.account.reserve(0)?;
    let apply = |found: FoundRecord| {
        let record = found.consumed.record;
        match states.apply(
            record.key.as_deref().unwrap_or_default(),
            record.value.as_deref(),
        ) {
            Ok(()) => valid += 1,
            Err(error @ StatusRecordError::TooLarge) => {
                return Err(Error::invalid(sentence(&error.to_string())));
            }
            Err(_) if invalid == INVALID_RECORDS_MAX => return Err(other_topic()),
            Err(_) => invalid += 1,
        }
        Ok(reservation.grow(states.size_bytes().saturating_sub(reservation.bytes()))?)
    };
    let encodings = Encodings::new(&call.state, &name, None, None);
    let mut all = Matcher::new(&call, "", encodings)?;
    read_each(Arc::new(call.client().await?), request, &mut all, apply).await?;
    if invalid > valid {
        return Err(other_topic());
    }
    Ok((states, reservation))
}
