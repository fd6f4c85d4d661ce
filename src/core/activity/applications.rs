//! Applications, and the topics that they write and read, as they appear in a report.
//!
//! Each broker reports only the connections that it serves. [`Application::merge`] combines the
//! reports of several brokers. [`application_id`] decides which client ids form one application.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::telemetry::TELEMETRY_INSTANCES_MAX;
use crate::{Refetch, SAMPLE_INTERVAL_MS, Telemetry, shortened};

/// Maximum number of instances that are listed for an application.
pub(crate) const INSTANCES_MAX: usize = 100;
/// Length of a UUID in its hyphenated form.
const UUID_BYTES: usize = 36;

/// All connections with the same principal and the same client id, apart from a trailing number or
/// UUID. Counts start at `first_seen_ms`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Application {
    /// Authenticated by the broker. `None` for the sum of the principals that did not fit into the
    /// table.
    pub principal: Option<String>,
    /// Chosen by the client, so it proves nothing. `None` for the sum of the client ids that did
    /// not fit into the table.
    pub client_id: Option<String>,
    pub first_seen_ms: i64,
    pub last_seen_ms: i64,
    /// The connected instances and the latest others, at most 100.
    pub instances: Vec<ClientInstance>,
    pub open_connections: u64,
    /// Number of connections, including closed ones.
    pub connections: u64,
    pub requests: u64,
    /// Number of records written to all topics.
    pub records: u64,
    /// Number of InitProducerId requests.
    pub producer_ids: u64,
    /// Total time for which quotas have delayed the application.
    pub throttle_ms: u64,
    /// Number and total duration of the Produce requests that were timed. See
    /// [`Self::produce_latency_ms`].
    pub timed_produce_requests: u64,
    pub produce_time_us: u64,
    /// Oldest version in use, by API name.
    pub oldest_versions: BTreeMap<String, i16>,
    /// Groups in which the application is a member or commits offsets. Only their coordinators know
    /// them.
    pub groups: BTreeSet<String>,
    pub writes: Vec<Writes>,
    pub reads: Vec<Reads>,
    /// Metrics of the 16 instances that have pushed most recently (KIP-714). Empty if the
    /// application sends no telemetry.
    pub telemetry: Vec<Telemetry>,
}

/// One client of an application.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct ClientInstance {
    /// The client id with its trailing number or UUID.
    pub client_id: String,
    pub host: IpAddr,
    pub listener: String,
    /// Name and version of the client library; `None` if the client does not send them.
    pub software: Option<(String, String)>,
}

/// Writes of an application to a topic. Rates cover the last one to two minutes. Settings are those
/// of the latest minute with writes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Writes {
    /// `None` for the sum of the topics that do not exist or did not fit into the table.
    pub topic: Option<String>,
    /// Replication factor; `None` if the topic no longer exists.
    pub replicas: Option<usize>,
    pub last_seen_ms: i64,
    pub batches: u64,
    pub records: u64,
    /// Size of the batches as the producer sent them.
    pub bytes: u64,
    pub records_per_second: f64,
    pub bytes_per_second: f64,
    /// Values of `acks`: 0, 1, or -1 for `all`.
    pub acks: BTreeSet<i16>,
    /// Values of `compression.type`.
    pub compression: BTreeSet<String>,
    pub is_idempotent: bool,
    pub is_transactional: bool,
    /// Batches that the producer has sent again. They are not part of the other counts.
    pub duplicates: u64,
    /// Number of failed batches by error name.
    pub errors: BTreeMap<String, u64>,
    /// Time of the latest of `errors`.
    pub last_error_ms: Option<i64>,
    /// Like `errors`, for those that clients retry after a change of the leader or the coordinator.
    pub retries: BTreeMap<String, u64>,
}

/// Reads of an application from a topic. The rate covers the last one to two minutes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Reads {
    /// `None` for the sum of the topics that do not exist or did not fit into the table.
    pub topic: Option<String>,
    pub last_seen_ms: i64,
    pub bytes: u64,
    pub bytes_per_second: f64,
    /// Values of `isolation.level`. Empty for share groups, whose isolation level is a setting of
    /// the group.
    pub isolation: BTreeSet<String>,
    pub is_share_group: bool,
    /// Largest distance in offsets between a fetch and the end of its partition, during the latest
    /// 10 seconds with fetches. `None` for share groups, and if all fetches failed.
    pub lag_max: Option<u64>,
    /// Number of failed fetches of a partition by error name.
    pub errors: BTreeMap<String, u64>,
    /// Time of the latest of `errors`.
    pub last_error_ms: Option<i64>,
    /// Like `errors`, for those that clients retry after a change of the leader or the coordinator.
    pub retries: BTreeMap<String, u64>,
    pub refetches: Vec<Refetch>,
}

impl Application {
    /// Returns the mean duration of Produce requests in the broker, including the wait for
    /// replicas.
    pub fn produce_latency_ms(&self) -> Option<f64> {
        let requests = self.timed_produce_requests;
        (requests > 0).then(|| self.produce_time_us as f64 / requests as f64 / 1000.0)
    }

    /// Adds the figures of the same application on another broker.
    pub fn merge(&mut self, other: Self) {
        self.first_seen_ms = self.first_seen_ms.min(other.first_seen_ms);
        self.last_seen_ms = self.last_seen_ms.max(other.last_seen_ms);

        self.instances.extend(other.instances);
        self.instances.sort();
        self.instances.dedup();
        self.instances.truncate(INSTANCES_MAX);

        add(&mut self.open_connections, other.open_connections);
        add(&mut self.connections, other.connections);
        add(&mut self.requests, other.requests);
        add(&mut self.records, other.records);
        add(&mut self.producer_ids, other.producer_ids);
        add(&mut self.throttle_ms, other.throttle_ms);
        add(
            &mut self.timed_produce_requests,
            other.timed_produce_requests,
        );
        add(&mut self.produce_time_us, other.produce_time_us);

        for (api, version) in other.oldest_versions {
            let oldest = self.oldest_versions.entry(api).or_insert(version);
            *oldest = version.min(*oldest);
        }

        self.groups.extend(other.groups);
        self.merge_telemetry(other.telemetry);
        merge_rows(
            &mut self.writes,
            other.writes,
            |row| &row.topic,
            Writes::merge,
        );
        merge_rows(&mut self.reads, other.reads, |row| &row.topic, Reads::merge);
    }

    /// Keeps the latest push of each instance, for the instances that have pushed most recently.
    fn merge_telemetry(&mut self, other: Vec<Telemetry>) {
        self.telemetry.extend(other);
        self.telemetry
            .sort_by_key(|instance| Reverse(instance.pushed_ms));

        let mut seen_ids = BTreeSet::new();
        self.telemetry
            .retain(|instance| seen_ids.insert(instance.instance_id.clone()));
        self.telemetry.truncate(TELEMETRY_INSTANCES_MAX);
    }
}

impl Writes {
    fn merge(&mut self, other: Self) {
        self.replicas = self.replicas.max(other.replicas);
        self.last_seen_ms = self.last_seen_ms.max(other.last_seen_ms);

        add(&mut self.batches, other.batches);
        add(&mut self.records, other.records);
        add(&mut self.bytes, other.bytes);
        add(&mut self.duplicates, other.duplicates);
        self.records_per_second += other.records_per_second;
        self.bytes_per_second += other.bytes_per_second;

        self.acks.extend(other.acks);
        self.compression.extend(other.compression);
        self.is_idempotent |= other.is_idempotent;
        self.is_transactional |= other.is_transactional;

        self.last_error_ms = self.last_error_ms.max(other.last_error_ms);
        add_errors(&mut self.retries, other.retries);
        add_errors(&mut self.errors, other.errors);
    }
}

impl Reads {
    fn merge(&mut self, other: Self) {
        // After a leader change, the former leader keeps reporting the lag of the last fetch that
        // it served. The lag of a row that is more than two samples older than the other row is
        // therefore ignored. If both rows are about equally recent, the larger lag wins.
        let newer_by_ms = other.last_seen_ms.saturating_sub(self.last_seen_ms);
        if newer_by_ms > 2 * SAMPLE_INTERVAL_MS {
            self.lag_max = other.lag_max;
        } else if newer_by_ms >= -2 * SAMPLE_INTERVAL_MS {
            self.lag_max = self.lag_max.max(other.lag_max);
        }

        self.last_seen_ms = self.last_seen_ms.max(other.last_seen_ms);
        add(&mut self.bytes, other.bytes);
        self.bytes_per_second += other.bytes_per_second;

        self.isolation.extend(other.isolation);
        self.is_share_group |= other.is_share_group;

        self.last_error_ms = self.last_error_ms.max(other.last_error_ms);
        add_errors(&mut self.retries, other.retries);
        add_errors(&mut self.errors, other.errors);
        self.refetches.extend(other.refetches);
    }
}

/// Adds without overflow, because the figures of other brokers are not trusted.
fn add(sum: &mut u64, amount: u64) {
    *sum = sum.saturating_add(amount);
}

fn add_errors(errors: &mut BTreeMap<String, u64>, more: BTreeMap<String, u64>) {
    for (name, count) in more {
        add(errors.entry(name).or_default(), count);
    }
}

/// Adds `more` to `rows`, and merges the rows of the same topic. The result is sorted by topic.
fn merge_rows<T>(
    rows: &mut Vec<T>,
    more: Vec<T>,
    topic: fn(&T) -> &Option<String>,
    merge: fn(&mut T, T),
) {
    let mut by_topic = BTreeMap::new();
    for row in rows.drain(..).chain(more) {
        if let Some(existing) = by_topic.get_mut(topic(&row)) {
            merge(existing, row);
        } else {
            by_topic.insert(topic(&row).clone(), row);
        }
    }

    rows.extend(by_topic.into_values());
}

/// Returns the client id without the trailing numbers and UUIDs with which libraries distinguish
/// their instances.
pub fn application_id(client_id: &str) -> &str {
    let mut id = shortened(client_id);
    loop {
        let rest = strip_uuid(id).unwrap_or_else(|| strip_number(id));
        if rest.len() == id.len() {
            return id;
        }

        id = rest.trim_end_matches(['-', '_', '.', '#', ':']);
    }
}

fn strip_number(id: &str) -> &str {
    id.trim_end_matches(|c: char| c.is_ascii_digit())
}

/// Returns `id` without its trailing UUID, or `None` if it does not end with one.
fn strip_uuid(id: &str) -> Option<&str> {
    let uuid_start = id.len().checked_sub(UUID_BYTES)?;
    let (rest, uuid) = id.split_at_checked(uuid_start)?;

    let is_uuid = uuid.bytes().enumerate().all(|(index, byte)| match index {
        8 | 13 | 18 | 23 => byte == b'-',
        _ => byte.is_ascii_hexdigit(),
    });

    is_uuid.then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailing_numbers_and_uuids_are_removed() {
        for (client_id, expected) in [
            ("producer-1", "producer"),
            ("rdkafka#consumer-12", "rdkafka#consumer"),
            ("billing-3f2504e0-4f89-11d3-9a0c-0305e82c3301-7", "billing"),
            ("s3-sink", "s3-sink"),
            ("ends-with-", "ends-with-"),
            ("17", ""),
        ] {
            assert_eq!(application_id(client_id), expected);
        }
        assert_eq!(application_id(&"€".repeat(1000)), "€".repeat(85));
    }

    #[test]
    fn brokers_are_merged_by_topic() {
        let application = |topics: &[&str], bytes| Application {
            writes: Vec::from_iter(topics.iter().map(|topic| Writes {
                topic: Some((*topic).to_owned()),
                bytes,
                ..Writes::default()
            })),
            ..Application::default()
        };

        let mut merged = application(&["b", "c"], 1);
        merged.merge(application(&["a", "b"], 10));
        merged.merge(application(&["c"], u64::MAX));

        let bytes: Vec<u64> = merged.writes.iter().map(|row| row.bytes).collect();
        assert_eq!(bytes, [10, 11, u64::MAX]);
    }
}
