//! Records of a topic: search, live tail, export, and the changes that write records.
//!
//! All reading and decoding runs on the [`ScanThreads`](crate::scan_threads::ScanThreads).
//!
//! A *scan* is a task that reads and decodes records on one of a few threads that all users share.
//! The *budget* is the console's memory limit. An *omission* tells the user which part of a
//! response is missing and why, so that one failure does not fail the whole request.

mod download;
mod export;
mod input;
mod matcher;
mod produce;
mod search;
mod send_again;
mod tail;
mod view;
mod writer;

use std::collections::BTreeMap;

use axum::http::Method;
use ottla_api::authorizer::{Operation, Resource};
use ottla_client::Isolation;
use ottla_client_operations::records::{Missing, ScanOptions};
use ottla_config::keys;
use ottla_quota::Measured;

pub use self::matcher::{Encodings, Matcher};
pub use self::search::read_each;
use crate::error::{Code, Error, sentence};
use crate::router::{Access, Call, Omission, Route};

/// Limit for the decompressed size of a batch. Each running scan can hold one.
const BATCH_BYTES_MAX: usize = 32 << 20;

pub fn routes() -> Vec<Route> {
    let reads = [
        Route::get(
            "record",
            "Read one record",
            access::<view::Address>(Operation::Read, |address| &address.topic),
            view::get,
        ),
        // A filter and a cursor can exceed the size limit of a URL, so these routes use POST.
        Route::stream(
            Method::POST,
            "records/search",
            "Search the records of a topic",
            access::<search::Query>(Operation::Read, |query| &query.topic),
            search::search,
        ),
        Route::stream(
            Method::POST,
            "records/tail",
            "Follow the new records of a topic",
            access::<search::Query>(Operation::Read, |query| &query.topic),
            tail::tail,
        ),
        Route::audited_stream(
            Method::POST,
            "records/export",
            "Export the results of a search",
            access::<export::Export>(Operation::Read, |export| &export.search.topic),
            export::export,
            export::log_failure,
        ),
        Route::audited_stream(
            Method::POST,
            "records/download",
            "Download a key or a value",
            access::<download::Download>(Operation::Read, |download| &download.topic),
            download::download,
            download::log,
        ),
    ];
    let changes = [
        Route::change::<produce::Produce>(),
        Route::change::<send_again::SendAgain>(),
        Route::change::<send_again::ReturnDeadLetters>(),
    ];

    reads
        .into_iter()
        .chain(changes.into_iter().flatten())
        .collect()
}

/// Requires an operation on a topic, and Describe, which a Kafka client needs to find leaders and
/// offsets.
fn access<I: 'static>(operation: Operation, topic: fn(&I) -> &str) -> Access<I> {
    let requires = |operation| Access::requires(operation, Resource::Topic, topic);
    requires(operation).and(requires(Operation::Describe))
}

/// Fails if records are switched off, or if the user has exceeded the quota.
async fn start_reading(call: &Call) -> Result<(), Error> {
    if !call.state.settings.shows_records {
        let key = keys::OTTLA_CONSOLE_RECORDS_ENABLE;
        let why = format!("Records are switched off by {key}.");
        return Err(Error::new(Code::Disabled, why));
    }

    call.wait_for_quota(Measured::FetchedBytes).await
}

/// Returns the options of a scan whose buffers count towards the user's share of the budget.
pub fn scan_options(call: &Call, includes_uncommitted: bool) -> ScanOptions {
    let isolation = if includes_uncommitted {
        Isolation::ReadUncommitted
    } else {
        Isolation::ReadCommitted
    };

    ScanOptions {
        isolation,
        batch_bytes_max: BATCH_BYTES_MAX,
        memory: call.account.memory(),
        ..ScanOptions::default()
    }
}

/// Returns the error for a partition that cannot be read.
fn unavailable(missing: &Missing) -> Error {
    Error {
        kafka_error: missing.code,
        ..Error::new(Code::Unavailable, sentence(&missing.reason))
    }
}

/// Returns one omission for each leader of the partitions that cannot be read.
fn omissions<'a>(call: &Call, missing: impl Iterator<Item = &'a Missing>) -> Vec<Omission> {
    let mut by_leader = BTreeMap::new();
    for missing in missing {
        let (count, _first) = by_leader.entry(missing.leader).or_insert((0, missing));
        *count += 1;
    }

    by_leader
        .into_values()
        .map(|(count, first)| {
            call.omission("records", first.leader, Some(count), unavailable(first))
        })
        .collect()
}
