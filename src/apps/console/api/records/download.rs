//! Download of the bytes of one key or value. It counts as an export: the same setting switches it
//! off, and it has the same line in the audit log.
//!
//! A *scan* is a task that reads and decodes records on one of a few threads that all users share.
//! The *budget* is the console's memory limit.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures::{StreamExt as _, stream};
use ottla_base::TopicPartition;
use ottla_client::Position;
use ottla_client_operations::records::{Bound, FoundRecord, Order, SearchRequest};
use serde::Deserialize;

use super::export::{attempt, start_exporting};
use super::search::read_matches;
use super::{Encodings, Matcher, scan_options};
use crate::audit::{Attempt, Outcome};
use crate::error::{Code, Error};
use crate::json::Long;
use crate::router::{Call, Items};

/// A multiple of three, so that only the last chunk has base64 padding.
const CHUNK_BYTES: usize = 192 << 10;

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Download {
    pub topic: String,
    partition: i32,
    offset: Long,
    /// Selects the key instead of the value.
    #[serde(default)]
    is_key: bool,
}

/// Sends the bytes in chunks, each in base64. A null key or value has no chunks.
pub async fn download(call: Call, download: Download) -> Result<Items<String>, Error> {
    let found = read(&call, &download).await;

    let outcome = match &found {
        Ok(_) => Outcome::Succeeded,
        Err(error) if error.is_denial() => Outcome::Refused(error),
        Err(error) => Outcome::Failed(error),
    };
    log(&attempt(&call, outcome), &download);

    let found = found?;
    let is_key = download.is_key;
    Ok(Items::new(|encode| {
        // The closure keeps the whole record alive, including its reservation, so the record
        // counts towards the budget until the last chunk is sent.
        let chunks = (0..).map_while(move |index| {
            let text = chunk(&found, is_key, index)?;
            Some(encode(&call, &text))
        });
        stream::iter(chunks).boxed()
    }))
}

/// Returns one chunk of the key or the value in base64, or `None` after the last one.
fn chunk(found: &FoundRecord, is_key: bool, index: usize) -> Option<String> {
    let record = &found.consumed.record;
    let part = if is_key { &record.key } else { &record.value };
    let bytes = part.as_ref()?.chunks(CHUNK_BYTES).nth(index)?;
    Some(BASE64.encode(bytes))
}

/// Writes the audit line of a download.
pub fn log(attempt: &Attempt<'_>, download: &Download) {
    let part = if download.is_key { "key" } else { "value" };
    let range = format!("{part} of [{}:{}]", download.partition, download.offset.0);
    attempt.log_export(&download.topic, "", &range);
}

/// Reads the record at exactly the requested offset.
async fn read(call: &Call, download: &Download) -> Result<FoundRecord, Error> {
    start_exporting(call).await?;

    let partition = TopicPartition::new(download.topic.as_str(), download.partition);
    let Long(offset) = download.offset;
    let includes_uncommitted = true;
    let request = SearchRequest {
        from: Bound::At(Position::Offset(offset)),
        until: Bound::At(Position::Offset(offset.saturating_add(1))),
        order: Order::OldestFirst,
        options: scan_options(call, includes_uncommitted),
        ..SearchRequest::new(vec![partition.clone()], 1)
    };

    let encodings = Encodings::new(&call.state, &download.topic, None, None);
    let mut match_all = Matcher::new(call, "", encodings)?;
    let client = Arc::new(call.client().await?);
    let scan = async move { read_matches(client, request, &mut match_all).await };
    let mut records = call.scan(scan).await?;

    records.pop().ok_or_else(|| {
        let why = format!("{partition} has no record at offset {offset}.");
        Error::new(Code::NotFound, why)
    })
}
