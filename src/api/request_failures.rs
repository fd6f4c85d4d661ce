//! Counts of error codes in responses, of throttled requests and of failed logins.
//!
//! Only failed and throttled requests take the locks. The keys come from fixed sets, so clients cannot make the maps grow.

use std::collections::BTreeMap;

use ottla_base::ErrorCode;
use ottla_wire::schema::error_codes;
use parking_lot::Mutex;

use super::Response;
use super::table::{self, Row};

/// Counters since the start of the node.
#[derive(Default)]
pub struct RequestFailures {
    /// By API key and error code.
    errors: Mutex<BTreeMap<(i16, i16), u64>>,
    /// By API name.
    throttled: Mutex<BTreeMap<&'static str, Throttled>>,
    /// By listener name.
    failed_logins: Mutex<BTreeMap<String, u64>>,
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
        *self.errors.lock().entry((api_key, error.code())).or_default() += 1;
    }

    /// Counts the error codes in an encoded response. The handlers of Produce and Fetch call [`Self::record_error`] instead,
    /// so that their successful requests do not pay for this.
    pub(super) fn record_response(&self, row: &Row, version: i16, response: &Response) {
        let chunk = response
            .body
            .as_ref()
            .and_then(|body| body.chunks().first()?.memory());
        let codes = chunk.map(|body| error_codes(row.key, version, body));
        for code in codes.into_iter().flatten() {
            if let Some(error) = ErrorCode::from_code(code) {
                self.record_error(row.key, error);
            }
        }
    }

    pub(super) fn record_throttled(&self, row: &Row, time_ms: u64) {
        let mut all = self.throttled.lock();
        let throttled = all.entry(row.name).or_default();
        throttled.requests += 1;
        throttled.time_ms = throttled.time_ms.saturating_add(time_ms);
    }

    pub(super) fn record_failed_login(&self, listener: &str) {
        *self.failed_logins.lock().entry(listener.to_owned()).or_default() += 1;
    }

    /// Returns the number of errors by API name and error code.
    pub fn errors(&self) -> Vec<(&'static str, ErrorCode, u64)> {
        let errors = self.errors.lock().clone().into_iter();
        errors
            .filter_map(|((key, code), count)| {
                Some((table::row(key)?.name, ErrorCode::from_code(code)?, count))
            })
            .collect()
    }

    /// Returns the throttled requests by API name.
    pub fn throttled(&self) -> BTreeMap<&'static str, Throttled> {
        self.throttled.lock().clone()
    }

    /// Returns the number of failed SASL authentications on a listener.
    pub fn failed_logins(&self, listener: &str) -> u64 {
        self.failed_logins.lock().get(listener).copied().unwrap_or(0)
    }
}
