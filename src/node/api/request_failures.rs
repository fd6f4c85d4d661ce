//! Counts of error codes in responses and of throttled requests.
//!
//! Only failed and throttled requests take the locks. The keys come from fixed sets, so clients
//! cannot make the maps grow.

use std::collections::BTreeMap;

use kafka_protocol::messages::ApiKey;
use ottla_base::ErrorCode;
use ottla_tasks::run_blocking;
use ottla_wire::schema::error_codes;
use parking_lot::Mutex;

use super::Response;
use super::table::{self, Row};

/// Maximum size of a response whose error codes are read on a thread that also serves other
/// connections. This takes about a third of a millisecond.
const QUICK_BYTES: usize = 64 << 10;

/// Counters since the start of the node.
#[derive(Default)]
pub struct RequestFailures {
    /// By API key and error code.
    errors: Mutex<BTreeMap<(i16, i16), u64>>,
    /// By API name.
    throttled: Mutex<BTreeMap<&'static str, Throttled>>,
}

/// Requests that exceeded a client quota.
#[derive(Clone, Copy, Debug, Default)]
pub struct Throttled {
    pub requests: u64,
    pub time_ms: u64,
}

impl RequestFailures {
    /// Counts an error of a request, or of one of its partitions.
    #[cold]
    pub(super) fn record_error(&self, api_key: i16, error: ErrorCode) {
        let mut errors = self.errors.lock();
        *errors.entry((api_key, error.code())).or_default() += 1;
    }

    /// Counts the error codes other than NONE.
    pub(super) fn record_codes(&self, api_key: i16, codes: impl IntoIterator<Item = i16>) {
        let failed = codes
            .into_iter()
            .filter(|code| *code != ErrorCode::None.code());
        for error in failed.filter_map(ErrorCode::from_code) {
            self.record_error(api_key, error);
        }
    }

    /// Counts the error codes in an encoded response. Parsing it is too expensive for Produce,
    /// Fetch, Metadata and OffsetFetch, so their handlers count the errors.
    pub(super) fn record_response(&self, row: &Row, version: i16, response: &Response) {
        let is_counted_by_handler = row.class.is_data()
            || [ApiKey::Metadata as i16, ApiKey::OffsetFetch as i16].contains(&row.key);
        if is_counted_by_handler {
            return;
        }

        // The responses that get here are encoded into a single chunk in memory. There is no body
        // if the request has closed the connection without a response.
        let body = response.body.as_ref();
        let Some(body) = body.and_then(|body| body.chunks().first()?.memory()) else {
            return;
        };

        let record = || self.record_codes(row.key, error_codes(row.key, version, body));
        if body.len() > QUICK_BYTES {
            run_blocking(record);
        } else {
            record();
        }
    }

    pub(super) fn record_throttled(&self, row: &Row, time_ms: u64) {
        let mut by_api = self.throttled.lock();
        let throttled = by_api.entry(row.name).or_default();
        throttled.requests += 1;
        throttled.time_ms = throttled.time_ms.saturating_add(time_ms);
    }

    /// Returns the number of errors by API name and error code.
    pub fn errors(&self) -> Vec<(&'static str, ErrorCode, u64)> {
        let errors = self.errors.lock().clone();
        errors
            .into_iter()
            .filter_map(|((key, code), count)| {
                let api = table::row(key)?.name;
                let error = ErrorCode::from_code(code)?;
                Some((api, error, count))
            })
            .collect()
    }

    /// Returns the throttled requests by API name.
    pub fn throttled(&self) -> BTreeMap<&'static str, Throttled> {
        self.throttled.lock().clone()
    }
}
