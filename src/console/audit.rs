//! The audit log: one line for each change and each export. Log levels do not apply to it.

use std::sync::atomic::{AtomicU64, Ordering};

use ottla_api::configs::loggers::AUDIT_TARGET;

use crate::error::Error;
use crate::router::Difference;

/// Limit for a text in an audit line. A user without any permission can choose the resource and the result.
const TEXT_BYTES_MAX: usize = 2000;

/// The user and the resource of an attempt. The `Debug` format escapes control characters, so a name cannot forge a line.
pub struct Attempt<'a> {
    pub principal: &'a str,
    pub address: std::net::IpAddr,
    /// Type and name, as in `topic/orders`.
    pub resource: &'a str,
    pub error: Option<&'a Error>,
}

impl Attempt<'_> {
    pub fn log_change(&self, change: &str, differences: &[Difference]) {
        let values = differences.iter().map(|Difference { name, old, new }| {
            let [old, new] = [old, new].map(|value| value.as_deref().unwrap_or("(none)"));
            format!("{name}: {old} -> {new}")
        });
        let values: Vec<String> = values.collect();
        tracing::info!(
            target: AUDIT_TARGET,
            number = next_number(),
            change,
            principal = ?self.principal,
            address = %self.address,
            resource = ?shortened(self.resource),
            values = ?values,
            result = ?self.error.map_or("applied", |error| shortened(&error.message)),
            "change requested in the console"
        );
    }

    /// `selection` describes the exported records.
    pub fn log_export(&self, selection: &str) {
        tracing::info!(
            target: AUDIT_TARGET,
            number = next_number(),
            principal = ?self.principal,
            address = %self.address,
            resource = ?shortened(self.resource),
            selection = ?shortened(selection),
            result = ?self.error.map_or("started", |error| shortened(&error.message)),
            "export requested in the console"
        );
    }
}

/// Makes each line unique, because the log suppresses repeated lines.
fn next_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}
