//! Activity of a broker: which applications write and read, which requests are refused, and the
//! history of the last day (decision 23). It has no I/O and no clock; the caller passes the time.
//!
//! ```text
//! request -> ConnectionCounters -> Clients::collect -> table of applications --+
//!                                        +-----------> History ----------------+--> Report
//! refused request ---------------------------------> Refusals ----------------+
//! ```
//!
//! Clients choose most of the names in these tables, so each table limits the number and the length
//! of its entries.

mod applications;
mod clients;
mod counters;
mod hints;
mod history;
mod membership;
mod progress;
mod rebalances;
mod refetches;
mod refusals;
mod report;
mod telemetry;
mod usage;

pub use applications::{Application, ClientInstance, Reads, Writes, application_id};
pub use clients::{Clients, Totals, Traffic};
pub use counters::{ClientFlags, ConnectionCounters};
pub use hints::{Hint, HintKind, hints};
pub use history::{
    History, Metric, Range, SAMPLE_INTERVAL_MS, Sample, Series, SeriesName, Subject,
};
pub use membership::{Departure, DepartureCause, Membership};
pub use progress::{Backlog, GroupProgress, OffsetSums, Position, Progress};
pub use rebalances::{Rebalance, Rebalances};
pub use refetches::Refetch;
pub use refusals::{Cause, Refusal, Refusals, RefusedClient};
pub use report::{
    BalancerActivity, Certificate, Obstacle, PartitionTraffic, Query, Report, ResourceKind,
};
pub use telemetry::Telemetry;
pub use usage::{PrincipalUsage, Usage};

/// Maximum length of a client id, a group id or a reason.
const NAME_BYTES_MAX: usize = 256;
/// Time after which a table forgets an entry.
const DAY_MS: i64 = 24 * 60 * 60 * 1000;

/// Returns the first `NAME_BYTES_MAX` bytes of a text, without splitting a character.
pub fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(NAME_BYTES_MAX)]
}

/// Shortens a text, and frees the rest of its memory.
fn shorten(text: &mut String) {
    if text.len() > NAME_BYTES_MAX {
        *text = shortened(text).to_owned();
    }
}
