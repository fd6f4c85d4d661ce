//! Kafka's replication throttles (KIP-73, KIP-113) for the balancer's moves.
//!
//! A throttle has two parts: the lists of throttled replicas, which are configs of a topic, and the
//! rates, which are configs of a broker ([`Rates`]). The balancer adds and removes only its own
//! entries in the lists, and only sets rates that are unset. All others are *foreign*.
//!
//! The replication of new writes to a listed partition counts towards a rate. The balancer
//! therefore adds these writes to the rate; otherwise a move might never catch up.
//!
//! The balancer recognizes its own entries and rates by *directives*: dynamic broker configs whose
//! names record them. The *ceiling* is the configured speed of the copies, without the writes.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::{TopicIdPartition, Uuid};
use ottla_config::balancer::{Directive, MoveDirective};

use crate::ownership::Ownership;
use crate::planner::model::{Model, Part};
use crate::planner::obstacles::Obstacle;
use crate::planner::{PlannedMove, Planner};
use crate::running::{Running, likely_cause};
use crate::{Action, Cluster, ConfigChange, ConfigOperation, Move, Reason, Topic};

/// Names of the lists of throttled replicas. All pairs of lists in this file have this order.
const LISTS: [&str; 2] = [
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
];
const LEADER_RATE: &str = "leader.replication.throttled.rate";
const FOLLOWER_RATE: &str = "follower.replication.throttled.rate";
const DIR_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
const RATES: [&str; 3] = [LEADER_RATE, FOLLOWER_RATE, DIR_RATE];
/// The rates are configs of type `long`, whose largest value means no throttle.
const RATE_MAX: u64 = i64::MAX as u64 - 1;
/// Number of topics that a warning names.
const TOPICS_NAMED_MAX: usize = 10;

/// Returns the rate at which a broker copies at most. A limit that an operator has requested for
/// the current work replaces the setting.
pub(crate) fn ceiling_bytes_per_s(cluster: &Cluster) -> u64 {
    for directive in &cluster.directives {
        if let Directive::Limit(rate) = directive {
            return *rate;
        }
    }
    cluster.settings.rate
}

/// Returns the directive of a reassignment, with the entries that the lists of its topic lack.
pub(crate) fn directive(part: &Part<'_>, change: &Move) -> MoveDirective {
    let mut directive = MoveDirective {
        partition: part.id(),
        target: change.to.clone(),
        throttled_leaders: Vec::new(),
        throttled_followers: Vec::new(),
    };
    // Without a new replica, nothing is copied that could be throttled.
    if !change.adds_replica() {
        return directive;
    }

    let [leaders, followers] = lists(part.topic);
    let lacks = |list: &str, broker: i32| {
        let entry = entry(change.partition, broker);
        !entries(list).any(|listed| listed == "*" || listed == entry)
    };

    // Any current replica may become the leader.
    for &broker in &change.from {
        if lacks(leaders, broker) {
            directive.throttled_leaders.push(broker);
        }
    }
    for broker in change.added() {
        if lacks(followers, broker) {
            directive.throttled_followers.push(broker);
        }
    }

    directive
}

/// Returns the action that adds the entries of these directives to the lists that lack them.
pub(crate) fn add_entries<'a>(
    cluster: &Cluster,
    directives: impl Iterator<Item = &'a Directive>,
) -> Action {
    alter_lists(cluster, directives, |list, owned| {
        let listed: BTreeSet<&str> = entries(list).collect();
        let missing: Vec<&str> = owned
            .iter()
            .map(String::as_str)
            .filter(|entry| !listed.contains(entry))
            .collect();

        // `*` throttles all replicas already, and cannot be combined with other entries.
        if missing.is_empty() || listed.contains("*") {
            None
        } else {
            Some(ConfigOperation::Append(missing.join(",")))
        }
    })
}

/// Returns the action that removes the entries of these directives, and deletes the lists that have
/// no others.
pub(crate) fn remove_entries<'a>(
    cluster: &Cluster,
    directives: impl Iterator<Item = &'a Directive>,
) -> Action {
    alter_lists(cluster, directives, |list, owned| {
        let (removed, remaining): (Vec<&str>, Vec<&str>) =
            entries(list).partition(|entry| owned.contains(*entry));

        if removed.is_empty() {
            None
        } else if remaining.is_empty() {
            Some(ConfigOperation::Delete)
        } else {
            Some(ConfigOperation::Subtract(removed.join(",")))
        }
    })
}

/// Returns the action that changes both lists of each topic that the directives name.
/// `operation_for` receives the value of a list and the directives' entries for it.
fn alter_lists<'a>(
    cluster: &Cluster,
    directives: impl Iterator<Item = &'a Directive>,
    operation_for: impl Fn(&str, &BTreeSet<String>) -> Option<ConfigOperation>,
) -> Action {
    let owned_by_topic = owned_entries(directives);

    let mut topics = Vec::new();
    for topic in &cluster.topics {
        let Some(owned) = owned_by_topic.get(&topic.id) else {
            continue;
        };

        let mut changes = Vec::new();
        for (index, list) in lists(topic).into_iter().enumerate() {
            if let Some(operation) = operation_for(list, &owned[index]) {
                let name = LISTS[index].to_owned();
                changes.push(ConfigChange { name, operation });
            }
        }
        if !changes.is_empty() {
            topics.push((topic.name.clone(), changes));
        }
    }

    Action::AlterTopics(topics)
}

/// Returns the entries that the directives record for the two lists of each topic.
fn owned_entries<'a>(
    directives: impl Iterator<Item = &'a Directive>,
) -> BTreeMap<Uuid, [BTreeSet<String>; 2]> {
    let mut by_topic: BTreeMap<Uuid, [BTreeSet<String>; 2]> = BTreeMap::new();

    for directive in directives {
        let Directive::Move(directive) = directive else {
            continue;
        };

        let TopicIdPartition {
            topic_id,
            partition,
        } = directive.partition;
        let entry_of = |broker: &i32| entry(partition, *broker);
        let [leaders, followers] = by_topic.entry(topic_id).or_default();
        leaders.extend(directive.throttled_leaders.iter().map(entry_of));
        followers.extend(directive.throttled_followers.iter().map(entry_of));
    }

    by_topic
}

/// Returns a warning about the topics with foreign throttled replicas, because the balancer's rates
/// apply to them too.
pub(crate) fn warning(cluster: &Cluster) -> Option<String> {
    let owned_by_topic = owned_entries(cluster.directives.iter());
    let none_owned = Default::default();
    let has_foreign_entries = |topic: &&Topic| {
        let owned = owned_by_topic.get(&topic.id).unwrap_or(&none_owned);
        lists(topic)
            .into_iter()
            .zip(owned)
            .any(|(list, owned)| entries(list).any(|entry| !owned.contains(entry)))
    };

    let mut names: Vec<&str> = cluster
        .topics
        .iter()
        .filter(has_foreign_entries)
        .map(|topic| topic.name.as_str())
        .collect();
    if names.is_empty() {
        return None;
    }

    let more = if names.len() > TOPICS_NAMED_MAX {
        " and others"
    } else {
        ""
    };
    names.truncate(TOPICS_NAMED_MAX);
    let named = names.join(", ");
    Some(format!(
        "Another tool has listed throttled replicas of {named}{more}. The rates of these moves \
         also apply to them."
    ))
}

/// Describes the effects of a new [`Directive::Limit`] that the operator may not expect. Each of
/// `moves` has the replicas before and after it.
pub fn rate_warnings<'a>(
    cluster: &Cluster,
    moves: impl Iterator<Item = (&'a [i32], &'a [i32])>,
    rate_bytes_per_s: u64,
) -> Vec<String> {
    let mut warnings = Vec::new();

    for directive in &cluster.directives {
        if let Directive::Limit(old) = directive
            && *old != rate_bytes_per_s
        {
            warnings.push(format!(
                "The rate of {rate_bytes_per_s} bytes per second replaces that of {old} for all \
                 moves of the balancer, including running ones."
            ));
        }
    }

    let mut needed_rates = BTreeSet::new();
    for (from, to) in moves {
        for added in to.iter().filter(|id| !from.contains(id)) {
            needed_rates.insert((*added, FOLLOWER_RATE));
            needed_rates.extend(from.iter().map(|id| (*id, LEADER_RATE)));
        }
    }

    for (broker, key) in needed_rates {
        if let Some(rate) = foreign_rate(cluster, broker, key) {
            warnings.push(format!(
                "Broker {broker} keeps {key}={rate}, which an operator has set. It applies \
                 instead of {rate_bytes_per_s}."
            ));
        }
    }

    warnings
}

/// Returns the values of the configs in [`LISTS`].
fn lists(topic: &Topic) -> [&str; 2] {
    [&topic.throttled_leaders, &topic.throttled_followers]
}

fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split(',')
        .map(str::trim)
        .filter(|entry| !entry.is_empty())
}

fn entry(partition: i32, broker: i32) -> String {
    format!("{partition}:{broker}")
}

/// The rates that the running and the starting moves need.
#[derive(Default)]
pub(crate) struct Rates {
    /// Has an entry for each rate that a move needs, by broker id and config name. The value is the
    /// replication of new writes that counts towards that rate, in bytes per second. An entry of 0
    /// still means that the rate is needed.
    written: BTreeMap<(i32, &'static str), u64>,
}

impl Rates {
    pub fn of(
        model: &Model<'_>,
        running: &Running,
        ownership: &Ownership<'_>,
        started: &[PlannedMove],
    ) -> Self {
        let mut rates = Self::default();

        for part in running.owned_parts(model) {
            if ownership.owns_reassignment(part) {
                let added = part.adding().map(|replica| replica.broker);
                rates.add_reassignment(part, added);
            }
            for replica in &part.current.replicas {
                if ownership.owns_dir_move(part, replica.broker) {
                    rates.add_dir_move(part, replica.broker);
                }
            }
        }

        for (index, change) in started {
            let part = &model.parts[*index];
            rates.add_reassignment(part, change.added());
            for broker in change.dir_moves() {
                rates.add_dir_move(part, broker);
            }
        }

        if !rates.written.is_empty() {
            rates.add_foreign_entries(model, ownership);
        }
        rates
    }

    /// Adds the rates for copies of a partition to the `added` brokers.
    fn add_reassignment(&mut self, part: &Part<'_>, added: impl Iterator<Item = i32>) {
        let added: Vec<i32> = added.collect();
        if added.is_empty() {
            return;
        }

        // Any current replica may become the leader, so each needs the rate. Only the current
        // leader sends the writes, once to each follower.
        let produced = part.traffic.produced_bytes_per_s;
        let followers = (part.originals().count() + added.len() - 1) as u64;
        for replica in part.originals() {
            let is_leader = part.current.leader == Some(replica.broker);
            let sent = if is_leader { produced * followers } else { 0 };
            self.add_need(replica.broker, LEADER_RATE, sent);
        }

        for broker in added {
            self.add_need(broker, FOLLOWER_RATE, produced);
        }
    }

    /// Adds the rate for a move between the log directories of `broker`.
    fn add_dir_move(&mut self, part: &Part<'_>, broker: i32) {
        self.add_need(broker, DIR_RATE, part.traffic.produced_bytes_per_s);
    }

    /// Records that a move needs a rate, and adds the writes that count towards it.
    fn add_need(&mut self, broker: i32, key: &'static str, written_bytes_per_s: u64) {
        *self.written.entry((broker, key)).or_default() += written_bytes_per_s;
    }

    /// Makes room in the needed rates for the replicas that other tools have listed as throttled.
    ///
    /// A broker has one rate for all of its throttled replicas. Once the balancer sets that rate,
    /// the writes to the foreign replicas count towards it too, and would leave less for the moves.
    fn add_foreign_entries(&mut self, model: &Model<'_>, ownership: &Ownership<'_>) {
        let lists_by_topic: Vec<[BTreeSet<&str>; 2]> = model
            .cluster
            .topics
            .iter()
            .map(|topic| lists(topic).map(|list| entries(list).collect()))
            .collect();

        for part in &model.parts {
            let [leaders, followers] = &lists_by_topic[part.topic_index];
            let has_entries = !leaders.is_empty() || !followers.is_empty();
            // The writes of the balancer's own reassignments have been added already.
            if !has_entries || ownership.owns_reassignment(part) {
                continue;
            }

            for replica in &part.current.replicas {
                // A leader sends each write to all followers. A follower receives it once.
                let (list, key, copies) = if part.current.leader == Some(replica.broker) {
                    (leaders, LEADER_RATE, part.current.replicas.len() as u64 - 1)
                } else {
                    (followers, FOLLOWER_RATE, 1)
                };

                let is_listed = list.contains("*")
                    || list.contains(entry(part.current.index, replica.broker).as_str());
                if is_listed && let Some(written) = self.written.get_mut(&(replica.broker, key)) {
                    *written += copies * part.traffic.produced_bytes_per_s;
                }
            }
        }
    }

    /// Returns whether the moves need any rate on a broker.
    pub fn involves(&self, broker: i32) -> bool {
        RATES
            .into_iter()
            .any(|key| self.written.contains_key(&(broker, key)))
    }

    /// Returns the changes of one broker's configs: its rates, and the directives that record them.
    pub fn changes(&self, cluster: &Cluster, broker: i32) -> Vec<ConfigChange> {
        let Some(configs) = broker_configs(cluster, broker) else {
            return Vec::new();
        };

        let mut changes = Vec::new();
        for key in RATES {
            let current = owned_rate(configs, key);
            let wanted = self.wanted_rate(cluster, broker, key, current);

            changes.extend(obsolete_directives(configs, key, wanted).map(ConfigChange::delete));

            if wanted == current {
                continue;
            }
            if let Some(rate) = wanted {
                let directive = Directive::OwnsRate(key.to_owned(), rate);
                changes.push(ConfigChange::set(key, rate));
                changes.push(ConfigChange::mark(&directive));
            } else {
                changes.push(ConfigChange::delete(key));
            }
        }

        changes
    }

    /// Returns the value that the balancer should set for a rate, or `None` if it should set none.
    /// `current` is the value that it has set earlier.
    ///
    /// It avoids changes, because Apache Kafka logs its whole configuration after each one.
    fn wanted_rate(
        &self,
        cluster: &Cluster,
        broker: i32,
        key: &'static str,
        current: Option<u64>,
    ) -> Option<u64> {
        if foreign_rate(cluster, broker, key).is_some() {
            return None;
        }

        let Some(&written) = self.written.get(&(broker, key)) else {
            // No move needs this rate now. While other moves are running, the next one may need it
            // again, so it stays. A draining broker loses it at once, because the broker is about
            // to be stopped.
            let is_draining = cluster.directives.contains(&Directive::Drain(broker));
            let keeps_unused = !self.written.is_empty() && !is_draining;
            return if keeps_unused { current } else { None };
        };

        Some(rate_for_writes(
            ceiling_bytes_per_s(cluster),
            written,
            current,
        ))
    }

    /// Reports the moves that cannot catch up, because an operator's rate is below the writes.
    pub fn report_starved(&self, planner: &mut Planner<'_>, running: &Running) {
        let model = &planner.model;

        for part in running.owned_parts(model) {
            let destinations = part.adding().map(|replica| (replica.broker, FOLLOWER_RATE));
            let source = part.current.leader.map(|leader| (leader, LEADER_RATE));
            let obstacle = destinations
                .chain(source)
                .find_map(|(broker, key)| self.starvation(model.cluster, broker, key));

            if let Some(obstacle) = obstacle {
                let cause = likely_cause(model, part);
                planner.obstacles.add(cause, obstacle, Some(part));
            }
        }
    }

    /// Returns an obstacle if the writes alone use up a rate that an operator has set.
    fn starvation(&self, cluster: &Cluster, broker: i32, key: &'static str) -> Option<Obstacle> {
        let rate = foreign_rate(cluster, broker, key)?;
        let written = *self.written.get(&(broker, key))?;
        if written < rate {
            return None;
        }

        let message = format!(
            "The writes exceed {key}={rate}, which an operator has set for broker {broker}. Raise \
             or delete it."
        );
        Some((Reason::WriteRate, message))
    }
}

/// Returns a rate that covers the speed of the copies (`ceiling`) and the writes, all in bytes per
/// second.
///
/// The writes fluctuate, so a new rate allows for 25 % more. The `current` rate stays while it
/// allows for one to two times the writes, give or take a tenth of the ceiling.
fn rate_for_writes(ceiling: u64, written: u64, current: Option<u64>) -> u64 {
    let with_copies = |written: u64| ceiling.saturating_add(written).min(RATE_MAX);
    let lowest = with_copies(written.saturating_sub(ceiling / 10));
    let highest = with_copies(2 * written + ceiling / 10);

    match current {
        Some(rate) if (lowest..=highest).contains(&rate) => rate,
        _ => with_copies(written + written / 4),
    }
}

/// Returns the directives that record another value than `wanted` for the rate `key`. The value is
/// part of a directive's name, so a new value does not overwrite them.
fn obsolete_directives(
    configs: &BTreeMap<String, String>,
    key: &str,
    wanted: Option<u64>,
) -> impl Iterator<Item = Directive> {
    configs
        .keys()
        .filter_map(|name| Directive::parse(name))
        .filter(move |directive| match directive {
            Directive::OwnsRate(name, rate) => name == key && Some(*rate) != wanted,
            _ => false,
        })
}

/// Returns the dynamic configs of a broker, or `None` if it is not registered or has not responded.
fn broker_configs(cluster: &Cluster, broker: i32) -> Option<&BTreeMap<String, String>> {
    cluster.brokers.get(&broker)?.configs.as_ref()
}

/// Returns a rate if the balancer has set it, which means that a directive records its current
/// value.
fn owned_rate(configs: &BTreeMap<String, String>, key: &str) -> Option<u64> {
    let rate = configs.get(key)?.trim().parse().ok()?;
    let directive = Directive::OwnsRate(key.to_owned(), rate);
    configs.contains_key(&directive.to_string()).then_some(rate)
}

/// Returns the rate that an operator has set for this broker or for all.
fn foreign_rate(cluster: &Cluster, broker: i32, key: &str) -> Option<u64> {
    let configs = broker_configs(cluster, broker)?;
    // A rate of the balancer does not hide a cluster-wide default. If an operator sets one later,
    // the balancer sees it here and removes its own rate.
    let value = match configs.get(key) {
        Some(value) if owned_rate(configs, key).is_none() => value,
        _ => cluster.defaults.get(key)?,
    };

    // A value that cannot be parsed is still the operator's and must not be overwritten. It counts
    // as unlimited, so that no move is reported as too slow because of it.
    Some(value.trim().parse().unwrap_or(u64::MAX))
}
