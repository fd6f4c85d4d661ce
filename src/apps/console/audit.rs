//! The audit log: one line for each change and each export. Log levels do not apply to it.
//!
//! A client without any permission can cause refusals and choose their texts, so their number and
//! size are limited.
//!
//! A *refusal* is an attempt that has ended before it was authorized. Refusals are counted by
//! owner. An *owner* is the principal of a logged-in user, or else the network of the client.

use std::borrow::Cow;
use std::collections::HashMap;
use std::mem::take;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ottla_api::configs::loggers::AUDIT_TARGET;
use ottla_http::Owner;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::sleep;

use crate::error::Error;

/// Limit for a text after escaping.
const TEXT_BYTES_MAX: usize = 2000;
/// Replaces [`TEXT_BYTES_MAX`] in the line of a refused attempt.
const REFUSED_TEXT_BYTES_MAX: usize = 300;

/// Number of an owner's refusals that are logged in each period. The others are counted.
const REFUSAL_LINES_MAX: u64 = 10;
const REFUSAL_PERIOD: Duration = Duration::from_secs(60);

/// A client can easily use many addresses. Once this many owners have a count, all further networks
/// share the count of [`OTHER_NETWORKS`].
const OWNERS_MAX: usize = 20;
const OTHER_NETWORKS: Owner = Owner::Network(IpAddr::V6(Ipv6Addr::UNSPECIFIED));

/// A changed value. `None` means that it is not set, or that the user may not see it.
#[derive(Clone, Debug, Hash, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Difference {
    pub name: String,
    pub old: Option<String>,
    pub new: Option<String>,
}

impl Difference {
    fn to_audit_text(&self) -> String {
        let old = self.old.as_deref().unwrap_or("(none)");
        let new = self.new.as_deref().unwrap_or("(none)");
        format!("{}: {old} -> {new}", self.name)
    }
}

/// An attempt to make a change or to export records, with its user and its outcome.
///
/// Texts from the client are logged in the `Debug` format, which escapes control characters, so a
/// name cannot forge a line.
pub struct Attempt<'a> {
    pub refusals: &'a Arc<RefusalCounts>,
    pub owner: &'a Owner,
    pub principal: &'a str,
    pub address: IpAddr,
    pub outcome: Outcome<'a>,
}

#[derive(Clone, Copy)]
pub enum Outcome<'a> {
    Succeeded,
    /// The attempt was authorized.
    Failed(&'a Error),
    /// The attempt has ended before it was authorized, and had no effect.
    Refused(&'a Error),
}

impl Attempt<'_> {
    /// Logs a change. `resource` is the type and the name, as in `topic/orders`.
    pub fn log_change(&self, change: &str, resource: &str, differences: &[Difference]) {
        if !self.claim_line() {
            return;
        }

        let values: Vec<String> = differences.iter().map(Difference::to_audit_text).collect();
        tracing::info!(
            target: AUDIT_TARGET,
            number = next_number(),
            change,
            principal = ?self.principal,
            address = %self.address,
            resource = ?self.shortened(resource),
            values = ?values,
            result = ?self.result("applied"),
            "change requested in the console"
        );
    }

    /// Logs an export. `range` describes its offsets if it has started.
    pub fn log_export(&self, topic: &str, filter: &str, range: &str) {
        if !self.claim_line() {
            return;
        }

        // The filter of an export that has started is valid, which limits its size.
        let filter = match self.outcome {
            Outcome::Succeeded => filter.into(),
            _ => self.shortened(filter),
        };
        tracing::info!(
            target: AUDIT_TARGET,
            number = next_number(),
            principal = ?self.principal,
            address = %self.address,
            resource = ?format!("topic/{}", self.shortened(topic)),
            filter = ?filter,
            result = ?self.result("started"),
            range = ?range,
            "export requested in the console"
        );
    }

    /// Counts a refusal. Returns whether the attempt gets a line of its own.
    fn claim_line(&self) -> bool {
        match self.outcome {
            Outcome::Succeeded | Outcome::Failed(_) => true,
            Outcome::Refused(_) => self.refusals.add(self.owner) <= REFUSAL_LINES_MAX,
        }
    }

    fn result(&self, success: &'static str) -> Cow<'_, str> {
        match self.outcome {
            Outcome::Succeeded => success.into(),
            Outcome::Failed(error) | Outcome::Refused(error) => self.shortened(&error.message),
        }
    }

    /// Cuts a text so that its escaped form stays within the limit for this outcome.
    fn shortened<'t>(&self, text: &'t str) -> Cow<'t, str> {
        let bytes_max = match self.outcome {
            Outcome::Refused(_) => REFUSED_TEXT_BYTES_MAX,
            _ => TEXT_BYTES_MAX,
        };

        let mut escaped_bytes = 0;
        for (index, character) in text.char_indices() {
            escaped_bytes += character.escape_debug().map(char::len_utf8).sum::<usize>();
            if escaped_bytes > bytes_max {
                return format!("{}...", &text[..index]).into();
            }
        }

        text.into()
    }
}

/// The number of refused attempts of each owner in the current period. A period starts with the
/// first refusal of any owner.
#[derive(Default)]
pub struct RefusalCounts(Mutex<HashMap<Owner, u64>>);

impl RefusalCounts {
    /// Counts a refusal, and returns the new count of the owner.
    fn add(self: &Arc<Self>, owner: &Owner) -> u64 {
        let mut counts = self.0.lock();

        if counts.is_empty() {
            self.start_period();
        }

        let is_network = matches!(owner, Owner::Network(_));
        let has_room = counts.len() < OWNERS_MAX || counts.contains_key(owner);
        let owner = if is_network && !has_room {
            OTHER_NETWORKS
        } else {
            owner.clone()
        };

        let count = counts.entry(owner).or_default();
        *count += 1;
        *count
    }

    /// Spawns the timer that ends the period.
    fn start_period(self: &Arc<Self>) {
        let refusals = Arc::downgrade(self);
        tokio::spawn(async move {
            sleep(REFUSAL_PERIOD).await;
            if let Some(refusals) = refusals.upgrade() {
                refusals.end_period();
            }
        });
    }

    /// Resets the counts, and logs for each owner how many refusals had no line of their own.
    fn end_period(&self) {
        let counts = take(&mut *self.0.lock());

        for (owner, count) in counts {
            if count <= REFUSAL_LINES_MAX {
                continue;
            }

            let client = match owner {
                _ if owner == OTHER_NETWORKS => "other addresses".to_owned(),
                Owner::Network(network) => network.to_string(),
                Owner::Principal(principal) => principal.to_string(),
            };
            tracing::info!(
                target: AUDIT_TARGET,
                number = next_number(),
                client = ?client,
                count = count - REFUSAL_LINES_MAX,
                "further changes and exports refused in the console"
            );
        }
    }
}

impl Drop for RefusalCounts {
    fn drop(&mut self) {
        // Logs the counts of the unfinished period, which would otherwise be lost at shutdown.
        self.end_period();
    }
}

/// Makes each line unique, because the log suppresses repeated lines.
fn next_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn further_addresses_share_one_count_until_the_period_ends() {
        let refusals = Arc::<RefusalCounts>::default();

        for _ in 0..2 {
            let counts =
                (0..100).map(|number| refusals.add(&Owner::Network([10, 0, 0, number].into())));
            assert_eq!(counts.max(), Some(80));
            assert_eq!(refusals.add(&Owner::Principal("User:a".into())), 1);

            sleep(REFUSAL_PERIOD * 2).await;
        }
    }
}
