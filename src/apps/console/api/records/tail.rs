//! Live tail of a topic.
//!
//! The tail streams the new records that match a filter. It shares a few threads with all searches,
//! which take turns on them. An *omission* tells the user which part of a response is missing and
//! why, so that one failure does not fail the whole request.

use std::sync::Arc;

use ottla_client_operations::records::{Tail, TailEvent, TailStatus};
use serde::Serialize;

use super::search::{Query, saturating_i64};
use super::view::{Extent, RecordView};
use super::{omissions, scan_options, start_reading};
use crate::error::Error;
use crate::router::{Call, Items, Omission};

/// Capacity of the queue to the browser: the records of one second. With fewer, a tail that waits
/// for its turn behind searches would fall behind.
const QUEUED_ITEMS_MAX: usize = 100;

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "TailEvent"))]
#[serde(rename_all = "snake_case")]
pub enum Event {
    Record(Box<RecordView>),
    Status(Status),
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "TailStatus"))]
pub struct Status {
    is_ready: bool,
    skipped: i64,
    undecodable: i64,
    lag: i64,
    omissions: Vec<Omission>,
}

impl Status {
    fn new(call: &Call, status: &TailStatus) -> Self {
        Self {
            is_ready: status.is_ready,
            skipped: saturating_i64(status.skipped),
            undecodable: saturating_i64(status.undecodable),
            lag: saturating_i64(status.lag),
            omissions: omissions(call, status.missing.values()),
        }
    }
}

/// Streams the new matches and the status of the tail, until the browser disconnects.
pub async fn tail(call: Call, query: Query) -> Result<Items<Event>, Error> {
    start_reading(&call).await?;
    let mut matcher = query.matcher(&call).await?;
    let client = Arc::new(call.client().await?);

    // An empty list also selects partitions that are added later.
    let mut indexes = Vec::new();
    if !query.is_whole_topic() {
        let partitions = query.partitions(&client).await?;
        indexes.extend(partitions.iter().map(|name| name.partition));
    }

    let options = scan_options(&call, query.includes_uncommitted);
    let mut tail = Tail::start(client, &query.topic, &indexes, options).await?;

    let threads = call.state.scans.clone();
    let owner = call.account.owner().clone();
    Ok(Items::new(|encode| {
        threads.stream(owner, QUEUED_ITEMS_MAX, |sender| async move {
            loop {
                let item = match tail.next(&mut matcher).await? {
                    TailEvent::Match(found) => {
                        let decoder = &call.state.decoder;
                        let row =
                            RecordView::new(decoder, &found, &matcher.encodings, Extent::Row).await;
                        encode(&call, &Event::Record(Box::new(row)))?
                    }
                    TailEvent::Status(status) => {
                        encode(&call, &Event::Status(Status::new(&call, &status)))?
                    }
                };

                if sender.send(item).await.is_err() {
                    return Ok(());
                }
            }
        })
    }))
}
