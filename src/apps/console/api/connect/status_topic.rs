//! States of connectors from the status topic of a Connect cluster whose URL is not configured.
//!
//! Workers write the state of each connector and task to their `status.storage.topic`, so replaying
//! it gives the current states without the REST API. A *reservation* charges these states to the
//! console's memory limit.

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
    let scan = call.scan(replay_topic(call.clone(), topic.clone()));
    let Ok(scanned) = timeout(READ_TIME_MAX, scan).await else {
        let why = format!(
            "Failed to read topic {topic} within {} s.",
            READ_TIME_MAX.as_secs()
        );
        return Err(Error::new(Code::Unavailable, why));
    };
    let (states, _reservation) = scanned?;

    call.blocking(move |call| Items {
        items: summaries(call, &topic, states),
    })
    .await
}

/// Summarizes the connectors in a status topic, whose name stands in for that of the cluster.
fn summaries(call: &Call, topic: &str, states: StatusTopic) -> Vec<Summary> {
    let mut summaries = Vec::new();
    for recorded in states.into_connectors() {
        // A status topic contains neither the type nor the settings of a connector.
        let connector = Connector {
            name: recorded.name,
            kind: ConnectorType::Unknown,
            status: Some(recorded.status),
            settings: Settings::new(),
            consumer_group: None,
            dead_letter_topic: None,
        };
        summaries.push(Summary::of(call, topic, &connector, &recorded.topics));
    }
    summaries
}

/// The result of the records of a status topic that have been read so far.
struct Replay<'a> {
    topic: &'a str,
    states: StatusTopic,
    /// Follows the largest size that the states have had, and never shrinks.
    reservation: Reservation,
    valid_records: usize,
    invalid_records: usize,
}

impl<'a> Replay<'a> {
    fn new(topic: &'a str, reservation: Reservation) -> Self {
        Self {
            topic,
            states: StatusTopic::default(),
            reservation,
            valid_records: 0,
            invalid_records: 0,
        }
    }

    fn apply(&mut self, found: FoundRecord) -> Result<(), Error> {
        let record = found.consumed.record;
        let key = record.key.as_deref().unwrap_or_default();
        match self.states.apply(key, record.value.as_deref()) {
            Ok(()) => self.valid_records += 1,
            Err(StatusRecordError::InvalidKey | StatusRecordError::InvalidValue) => {
                self.invalid_records += 1
            }
            Err(error @ StatusRecordError::TooLarge) => {
                return Err(Error::invalid(sentence(&error.to_string())));
            }
        }

        // Another kind of topic can be large, so the replay gives up early.
        if self.invalid_records > INVALID_RECORDS_MAX {
            return Err(self.not_a_status_topic());
        }

        let growth_bytes = self
            .states
            .size_bytes()
            .saturating_sub(self.reservation.bytes());
        Ok(self.reservation.grow(growth_bytes)?)
    }

    fn finish(self) -> Result<(StatusTopic, Reservation), Error> {
        // A small topic of another kind ends before it reaches `INVALID_RECORDS_MAX`.
        if self.invalid_records > self.valid_records {
            return Err(self.not_a_status_topic());
        }
        Ok((self.states, self.reservation))
    }

    fn not_a_status_topic(&self) -> Error {
        let name = self.topic;
        Error::invalid(format!(
            "Topic {name} is not the status.storage.topic of a Connect cluster."
        ))
    }
}

/// Replays a status topic from its start. Returns the states, and the reservation for their memory.
/// Fails if too many records are not status records.
async fn replay_topic(call: Call, name: String) -> Result<(StatusTopic, Reservation), Error> {
    call.wait_for_quota(Measured::FetchedBytes).await?;

    let topic = find(&call.ctx.image(), &name)?;
    let partitions = topic
        .partitions
        .keys()
        .map(|index| TopicPartition::new(name.as_str(), *index))
        .collect();
    let includes_uncommitted = true;
    let request = SearchRequest {
        order: Order::OldestFirst,
        options: scan_options(&call, includes_uncommitted),
        ..SearchRequest::new(partitions, usize::MAX)
    };

    let reservation = call.account.reserve(0)?;
    let mut replay = Replay::new(&name, reservation);
    let encodings = Encodings::new(&call.state, &name, None, None);
    let mut match_all = Matcher::new(&call, "", encodings)?;
    let client = Arc::new(call.client().await?);

    let apply = |found: FoundRecord| replay.apply(found);
    read_each(client, request, &mut match_all, apply).await?;
    replay.finish()
}
