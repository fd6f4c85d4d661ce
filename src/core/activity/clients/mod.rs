//! Open connections of a broker, and the bounded table into which their counters are collected.
//!
//! Requests update only the [`ConnectionCounters`] of their connection. [`Clients::collect`] moves
//! these counts to three places: the table of applications, the [`Traffic`] from which the history
//! is sampled, and the totals by principal.
//!
//! An *application* is the set of connections with the same principal and the same client id, apart
//! from a trailing number or UUID. An *instance* is one of its clients. The *history* is the
//! broker's time series of the last day.

mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use ottla_base::Uuid;

use self::table::Table;
use crate::applications::{INSTANCES_MAX, application_id};
use crate::counters::Counts;
use crate::usage::UsageTable;
use crate::{Application, ClientInstance, ConnectionCounters, PrincipalUsage, shorten, shortened};

/// Maximum number of groups in [`Traffic`].
const ACTIVE_GROUPS_MAX: usize = 10_000;

/// Returns the name of a topic, or `None` if no topic has this id.
type TopicName<'a> = &'a dyn Fn(Uuid) -> Option<Arc<str>>;

/// The clients of a broker.
#[derive(Default)]
pub struct Clients {
    connections: HashMap<u64, Connection>,
    next_id: u64,
    /// Number of topics with their own counters, over all connections.
    topic_count: Arc<AtomicUsize>,

    table: Table,
    traffic: Traffic,
    usage: UsageTable,
}

/// An open connection. `principal` and `application_id` select its row in the table.
struct Connection {
    principal: String,
    application_id: String,
    instance: ClientInstance,
    counters: Arc<ConnectionCounters>,
}

/// Traffic of all clients since the previous sample.
#[derive(Debug, Default)]
pub struct Traffic {
    pub requests: u64,
    pub total: Totals,
    /// Only the topics with traffic.
    pub topics: HashMap<Arc<str>, Totals>,
    /// Groups whose members have sent requests, with the number of requests.
    pub groups: HashMap<String, u64>,
}

/// Amount of data that clients have written and read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub bytes_in: u64,
    pub records_in: u64,
    pub bytes_out: u64,
}

impl Clients {
    /// Adds a connection. Returns its id for [`Self::close`], and its counters.
    pub fn open(
        &mut self,
        principal: &str,
        mut instance: ClientInstance,
        now_ms: i64,
    ) -> (u64, Arc<ConnectionCounters>) {
        shorten(&mut instance.client_id);
        if let Some((name, version)) = &mut instance.software {
            shorten(name);
            shorten(version);
        }

        let counters = Arc::new(ConnectionCounters::new(self.topic_count.clone()));
        let connection = Connection {
            principal: shortened(principal).to_owned(),
            application_id: application_id(&instance.client_id).to_owned(),
            instance,
            counters: counters.clone(),
        };

        self.table.connect(&connection, now_ms);

        self.next_id += 1;
        self.connections.insert(self.next_id, connection);
        (self.next_id, counters)
    }

    /// Collects the counters of a connection for the last time, and removes it.
    pub fn close(&mut self, id: u64, topic_name: TopicName<'_>, now_ms: i64) {
        let Some(connection) = self.connections.remove(&id) else {
            return;
        };
        let Some(counts) = connection.counters.take(topic_name) else {
            return;
        };

        self.traffic.add(&counts);
        self.usage.add(
            &connection.principal,
            &connection.application_id,
            &counts,
            now_ms,
        );
        self.table.add(&connection, counts, now_ms);
    }

    /// Moves the counts of all connections into the table, and removes the rows that were unused
    /// for a day.
    pub fn collect(&mut self, topic_name: TopicName<'_>, now_ms: i64) {
        self.table.expire(now_ms);
        self.usage.expire(now_ms);

        for connection in self.connections.values() {
            let Some(counts) = connection.counters.take(topic_name) else {
                continue;
            };

            self.traffic.add(&counts);
            self.usage.add(
                &connection.principal,
                &connection.application_id,
                &counts,
                now_ms,
            );
            self.table.add(connection, counts, now_ms);
        }
    }

    /// Returns the traffic that was collected since the previous call.
    pub fn take_traffic(&mut self) -> Traffic {
        std::mem::take(&mut self.traffic)
    }

    /// Returns the totals by principal as of the last collection.
    pub fn usage(&self) -> &BTreeMap<String, PrincipalUsage> {
        &self.usage.principals
    }

    /// Returns whether the table was too full for a topic of an application during the last day.
    pub fn has_overflowed(&self, now_ms: i64) -> bool {
        self.table.has_overflowed(now_ms)
    }

    /// Returns all applications as of the last collection. `Writes::replicas` is not set.
    pub fn applications(&self, api_name: fn(i16) -> &'static str, now_ms: i64) -> Vec<Application> {
        let mut applications: BTreeMap<_, _> = self.table.applications(api_name, now_ms).collect();

        // The table keeps only the latest instances, and does not know which connections are open.
        for connection in self.connections.values() {
            let key = self.table.find(connection);
            let Some(application) = key.and_then(|key| applications.get_mut(key)) else {
                continue;
            };

            application.open_connections += 1;
            let instances = &mut application.instances;
            if instances.len() < INSTANCES_MAX && !instances.contains(&connection.instance) {
                instances.push(connection.instance.clone());
            }
        }

        applications.into_values().collect()
    }
}

impl Traffic {
    fn add(&mut self, counts: &Counts) {
        self.requests += counts.requests;

        for write in &counts.writes {
            self.update(&write.topic, |totals| {
                totals.bytes_in += write.bytes;
                totals.records_in += write.records;
            });
        }

        // An idle consumer keeps sending empty fetches, which must not make its topic count as
        // active.
        for read in counts.reads.iter().filter(|read| read.bytes > 0) {
            self.update(&read.topic, |totals| totals.bytes_out += read.bytes);
        }

        for (group, requests) in &counts.groups {
            if self.groups.len() < ACTIVE_GROUPS_MAX {
                *self.groups.entry(group.clone()).or_default() += requests;
            }
        }
    }

    /// Applies `update` to the total, and to the totals of the topic if it has a name.
    fn update(&mut self, topic: &Option<Arc<str>>, update: impl Fn(&mut Totals)) {
        update(&mut self.total);
        if let Some(topic) = topic {
            update(self.topics.entry(topic.clone()).or_default());
        }
    }
}
