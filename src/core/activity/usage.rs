//! Totals by principal and client id, for Prometheus.
//!
//! The table of applications cannot provide them: its rows for single topics expire, so their sums
//! can decrease.

use std::collections::BTreeMap;

use crate::DAY_MS;
use crate::counters::Counts;

/// Maximum numbers of principals, of all their client ids, and of the client ids of one principal.
const PRINCIPALS_MAX: usize = 1_000;
const CLIENT_IDS_MAX: usize = 5_000;
const CLIENT_IDS_PER_PRINCIPAL_MAX: usize = 100;

/// Name of the sum of the principals or client ids above a limit.
const OTHER: &str = "(other)";

/// Totals that only grow, until they expire after a day without requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub requests: u64,
    pub records_in: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// Number of failed batches and failed fetches of a partition.
    pub errors: u64,
    pub throttle_ms: u64,
    last_seen_ms: i64,
}

/// The totals of a principal. `total` also includes its client ids that have expired.
#[derive(Clone, Debug, Default)]
pub struct PrincipalUsage {
    pub total: Usage,
    /// The client ids have no trailing number or UUID.
    pub by_client_id: BTreeMap<String, Usage>,
}

#[derive(Default)]
pub(crate) struct UsageTable {
    pub principals: BTreeMap<String, PrincipalUsage>,
    /// Number of client ids over all principals.
    client_ids: usize,
}

impl UsageTable {
    pub fn add(&mut self, principal: &str, client_id: &str, counts: &Counts, now_ms: i64) {
        let has_room = self.principals.len() < PRINCIPALS_MAX;
        let usage = entry(&mut self.principals, principal, has_room);
        usage.total.add(counts, now_ms);

        let ids_before = usage.by_client_id.len();
        let has_room =
            ids_before < CLIENT_IDS_PER_PRINCIPAL_MAX && self.client_ids < CLIENT_IDS_MAX;
        entry(&mut usage.by_client_id, client_id, has_room).add(counts, now_ms);
        self.client_ids += usage.by_client_id.len() - ids_before;
    }

    /// Removes the client ids that were unused for a day, and the principals that have none left.
    pub fn expire(&mut self, now_ms: i64) {
        for principal in self.principals.values_mut() {
            principal
                .by_client_id
                .retain(|_, usage| now_ms - usage.last_seen_ms < DAY_MS);
        }
        self.principals
            .retain(|_, principal| !principal.by_client_id.is_empty());

        self.client_ids = self
            .principals
            .values()
            .map(|principal| principal.by_client_id.len())
            .sum();
    }
}

/// Returns the entry for `name`, or that for [`OTHER`] if the name is new and there is no room.
fn entry<'a, T: Default>(
    map: &'a mut BTreeMap<String, T>,
    name: &str,
    has_room: bool,
) -> &'a mut T {
    let name = if has_room || map.contains_key(name) {
        name
    } else {
        OTHER
    };
    map.entry(name.to_owned()).or_default()
}

impl Usage {
    fn add(&mut self, counts: &Counts, now_ms: i64) {
        self.last_seen_ms = now_ms;
        self.requests += counts.requests;
        self.throttle_ms += counts.throttle_ms;

        for write in &counts.writes {
            self.records_in += write.records;
            self.bytes_in += write.bytes;
        }
        self.bytes_out += counts.reads.iter().map(|read| read.bytes).sum::<u64>();

        let topics = counts.writes.iter().chain(&counts.reads);
        self.errors += topics.flat_map(|topic| topic.errors.values()).sum::<u64>();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_survive_the_limits_and_the_expiry_of_client_ids() {
        let mut table = UsageTable::default();
        let counts = Counts {
            requests: 1,
            ..Counts::default()
        };

        for n in 0..2000 {
            table.add("User:a", &format!("{n}x"), &counts, 0);
            table.add(&format!("User:{n}"), "x", &counts, 0);
        }

        let by_client_id = &table.principals["User:a"].by_client_id;
        assert_eq!(
            (by_client_id.len(), by_client_id[OTHER].requests),
            (101, 1900)
        );
        assert_eq!(
            (
                table.principals.len(),
                table.principals[OTHER].total.requests
            ),
            (1001, 1001)
        );

        table.add("User:a", "0x", &counts, 1);
        table.expire(DAY_MS);
        assert_eq!((table.principals.len(), table.client_ids), (1, 1));
        assert_eq!(table.principals["User:a"].total.requests, 2001);
    }
}
