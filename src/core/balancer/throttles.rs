//! Kafka's replication throttles (KIP-73, KIP-113) for the balancer's moves.
//!
//! The balancer adds and removes only its own entries in the lists of throttled replicas, and only
//! sets rates that are unset. Writes to the listed partitions count towards a rate, so it adds
//! them; otherwise a move might never catch up.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::{TopicIdPartition, Uuid};
use ottla_config::balancer::{Directive, MoveDirective};

use crate::ownership::Ownership;
use crate::planner::Planner;
use crate::planner::model::{Model, Part};
use crate::running::{Running, likely_cause};
use crate::{Action, Cluster, ConfigChange, ConfigOperation, Move, Reason, Topic};

const LISTS: [&str; 2] = [
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
];
const LEADER_RATE: &str = "leader.replication.throttled.rate";
const FOLLOWER_RATE: &str = "follower.replication.throttled.rate";
const DIR_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
const TOPICS_NAMED_MAX: usize = 10;

/// Returns the rate at which a broker copies at most.
pub(crate) fn ceiling_bytes_per_s(cluster: &Cluster) -> u64 {
    let limit = cluster
        .directives
        .iter()
        .find_map(|directive| match directive {
            Directive::Limit(rate) => Some(*rate),
            _ => None,
        });
    limit.unwrap_or(cluster.settings.rate)
}

/// Returns the directive of a reassignment, with the entries that the lists of its topic lack.
pub(crate) fn directive(part: &Part<'_>, change: &Move) -> MoveDirective {
    let [leaders, followers] = lists(part.topic);
    let is_copy = change.added().next().is_some();
    let lacks = |list: &str, broker: i32| {
        let entry = entry(change.partition, broker);
        is_copy && !entries(list).any(|listed| listed == "*" || listed == entry)
    };
    MoveDirective {
        partition: part.id(),
        target: change.to.clone(),
        // Any current replica may become the leader.
        throttled_leaders: change
            .from
            .iter()
            .copied()
            .filter(|broker| lacks(leaders, *broker))
            .collect(),
        throttled_followers: change
            .added()
            .filter(|broker| lacks(followers, *broker))
            .collect(),
    }
}

/// Adds the entries of these directives that the lists of their topics lack.
pub(crate) fn add_entries<'a>(
    cluster: &Cluster,
    directives: impl Iterator<Item = &'a Directive>,
) -> Action {
    alter_lists(cluster, directives, |list, own| {
        let listed: BTreeSet<&str> = entries(list).collect();
        let missing: Vec<&str> = own
            .iter()
            .map(String::as_str)
            .filter(|entry| !listed.contains(entry))
            .collect();
        (!missing.is_empty() && !listed.contains("*"))
            .then(|| ConfigOperation::Append(missing.join(",")))
    })
}

pub(crate) fn remove_entries<'a>(
    cluster: &Cluster,
    directives: impl Iterator<Item = &'a Directive>,
) -> Action {
    alter_lists(cluster, directives, |list, own| {
        let (own, others): (Vec<&str>, Vec<&str>) =
            entries(list).partition(|entry| own.contains(*entry));
        match (own.is_empty(), others.is_empty()) {
            (true, _) => None,
            (false, true) => Some(ConfigOperation::Delete),
            (false, false) => Some(ConfigOperation::Subtract(own.join(","))),
        }
    })
}

/// `operation` receives the value of a list and the directives' entries for it.
fn alter_lists<'a>(
    cluster: &Cluster,
    directives: impl Iterator<Item = &'a Directive>,
    operation: impl Fn(&str, &BTreeSet<String>) -> Option<ConfigOperation>,
) -> Action {
    let own = own_entries(directives);
    let topics = cluster.topics.iter().filter_map(|topic| {
        let lists = LISTS.into_iter().zip(lists(topic)).zip(own.get(&topic.id)?);
        let changes = lists.filter_map(|((name, list), own)| {
            Some(ConfigChange {
                name: name.to_owned(),
                operation: operation(list, own)?,
            })
        });
        let changes: Vec<_> = changes.collect();
        (!changes.is_empty()).then(|| (topic.name.clone(), changes))
    });
    Action::AlterTopics(topics.collect())
}

fn own_entries<'a>(
    directives: impl Iterator<Item = &'a Directive>,
) -> BTreeMap<Uuid, [BTreeSet<String>; 2]> {
    let mut own: BTreeMap<Uuid, [BTreeSet<String>; 2]> = BTreeMap::new();
    for directive in directives {
        if let Directive::Move(directive) = directive {
            let TopicIdPartition {
                topic_id,
                partition,
            } = directive.partition;
            let brokers = [&directive.throttled_leaders, &directive.throttled_followers];
            for (list, brokers) in own.entry(topic_id).or_default().iter_mut().zip(brokers) {
                list.extend(brokers.iter().map(|broker| entry(partition, *broker)));
            }
        }
    }
    own
}

/// Names the topics with throttled replicas that are not the balancer's, because its rates apply to
/// them too.
pub(crate) fn warning(cluster: &Cluster) -> Option<String> {
    let own = own_entries(cluster.directives.iter());
    let is_foreign = |topic: &&Topic| {
        let is_own = |list: usize, entry| {
            own.get(&topic.id)
                .is_some_and(|own| own[list].contains(entry))
        };
        let mut lists = lists(topic).into_iter().enumerate();
        lists.any(|(index, list)| entries(list).any(|entry| !is_own(index, entry)))
    };
    let names: Vec<&str> = cluster
        .topics
        .iter()
        .filter(is_foreign)
        .map(|topic| topic.name.as_str())
        .collect();
    let named = names.get(..TOPICS_NAMED_MAX).unwrap_or(&names).join(", ");
    let more = if names.len() > TOPICS_NAMED_MAX {
        " and others"
    } else {
        ""
    };
    (!names.is_empty()).then(|| {
        format!(
            "Another tool has listed throttled replicas of {named}{more}. The rates of these \
             moves also apply to them."
        )
    })
}

/// Describes the effects of a new [`Directive::Limit`] that the operator may not expect. Each of
/// `moves` has the replicas before and after it.
pub fn rate_warnings<'a>(
    cluster: &Cluster,
    moves: impl Iterator<Item = (&'a [i32], &'a [i32])>,
    rate_bytes_per_s: u64,
) -> Vec<String> {
    let mut needed = BTreeSet::new();
    for (from, to) in moves {
        for added in to.iter().filter(|id| !from.contains(id)) {
            needed.insert((*added, FOLLOWER_RATE));
            needed.extend(from.iter().map(|id| (*id, LEADER_RATE)));
        }
    }
    let replaced = cluster
        .directives
        .iter()
        .filter_map(|directive| match directive {
            Directive::Limit(old) if *old != rate_bytes_per_s => Some(format!(
                "The rate of {rate_bytes_per_s} bytes per second replaces that of {old} for all \
                 moves of the balancer, including running ones."
            )),
            _ => None,
        });
    let foreign = needed.into_iter().filter_map(|(broker, key)| {
        let rate = foreign_rate(cluster, broker, key)?;
        Some(format!(
            "Broker {broker} keeps {key}={rate}, which an operator has set. It applies instead of \
             {rate_bytes_per_s}."
        ))
    });
    replaced.chain(foreign).collect()
}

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

/// The rates that the moves need: for each broker and config, the writes that count towards it, in
/// bytes per second.
pub(crate) struct Rates(BTreeMap<(i32, &'static str), u64>);

impl Rates {
    pub fn of(
        model: &Model<'_>,
        running: &Running,
        ownership: &Ownership<'_>,
        started: &[(usize, Move)],
    ) -> Self {
        let mut rates = Self(BTreeMap::new());
        for part in running.own.iter().map(|part| &model.parts[*part]) {
            let replicas = part.current.replicas.iter();
            let is_own = ownership.owns_reassignment(part);
            let added = replicas
                .clone()
                .filter(|replica| replica.is_adding && is_own);
            let moved = replicas.filter(|replica| ownership.owns_dir_move(part, replica.broker));
            rates.add(
                part,
                added.map(|replica| replica.broker),
                moved.map(|replica| replica.broker),
            );
        }
        for (part, change) in started {
            rates.add(&model.parts[*part], change.added(), change.dir_moves());
        }
        if !rates.0.is_empty() {
            rates.add_foreign_entries(model, ownership);
        }
        rates
    }

    fn add(
        &mut self,
        part: &Part<'_>,
        added: impl Iterator<Item = i32>,
        moved: impl Iterator<Item = i32>,
    ) {
        let written = part.traffic.produced_bytes_per_s;
        let added: Vec<i32> = added.collect();
        let originals = part
            .current
            .replicas
            .iter()
            .filter(|replica| !replica.is_adding);
        let followers = (originals.clone().count() + added.len()).saturating_sub(1) as u64;
        for replica in originals.filter(|_| !added.is_empty()) {
            let leads = part.current.leader == Some(replica.broker);
            *self.0.entry((replica.broker, LEADER_RATE)).or_default() +=
                if leads { written * followers } else { 0 };
        }
        let keys = added.into_iter().map(|broker| (broker, FOLLOWER_RATE));
        for key in keys.chain(moved.map(|broker| (broker, DIR_RATE))) {
            *self.0.entry(key).or_default() += written;
        }
    }

    /// Adds the writes of the replicas that other tools have listed.
    fn add_foreign_entries(&mut self, model: &Model<'_>, ownership: &Ownership<'_>) {
        let listing = model
            .cluster
            .topics
            .iter()
            .map(|topic| lists(topic).map(|list| entries(list).collect()));
        let listing: Vec<[BTreeSet<&str>; 2]> = listing.collect();
        for part in &model.parts {
            let [leaders, followers] = &listing[part.topic_index];
            if (leaders.is_empty() && followers.is_empty()) || ownership.owns_reassignment(part) {
                continue;
            }
            for replica in &part.current.replicas {
                let (list, key, copies) = if part.current.leader == Some(replica.broker) {
                    (leaders, LEADER_RATE, part.current.replicas.len() as u64 - 1)
                } else {
                    (followers, FOLLOWER_RATE, 1)
                };
                let is_listed = list.contains("*")
                    || list.contains(entry(part.current.index, replica.broker).as_str());
                if let Some(written) = self.0.get_mut(&(replica.broker, key)).filter(|_| is_listed)
                {
                    *written += copies * part.traffic.produced_bytes_per_s;
                }
            }
        }
    }

    pub fn involves(&self, broker: i32) -> bool {
        self.0
            .range((broker, "")..)
            .next()
            .is_some_and(|(key, _)| key.0 == broker)
    }

    /// Returns the changes of one broker's configs.
    pub fn changes(&self, cluster: &Cluster, broker: i32) -> Vec<ConfigChange> {
        let Some(configs) = cluster
            .brokers
            .get(&broker)
            .and_then(|broker| broker.configs.as_ref())
        else {
            return Vec::new();
        };
        // The next move may need a rate again, and Apache Kafka logs its whole configuration after
        // each change.
        let keeps_unused =
            !self.0.is_empty() && !cluster.directives.contains(&Directive::Drain(broker));
        let mut changes = Vec::new();
        for key in [LEADER_RATE, FOLLOWER_RATE, DIR_RATE] {
            let own = own_rate(configs, key);
            let wanted = match self.0.get(&(broker, key)) {
                _ if foreign_rate(cluster, broker, key).is_some() => None,
                None => own.filter(|_| keeps_unused),
                Some(written) => {
                    let ceiling = ceiling_bytes_per_s(cluster);
                    let with = |added: u64| ceiling.saturating_add(added).min(i64::MAX as u64 - 1);
                    let tolerated = with(written.saturating_sub(ceiling / 10))
                        ..=with(2 * written + ceiling / 10);
                    Some(
                        own.filter(|rate| tolerated.contains(rate))
                            .unwrap_or(with(written + written / 4)),
                    )
                }
            };
            let directive = |rate| Directive::OwnsRate(key.to_owned(), rate);
            let directives = configs.keys().filter_map(|name| Directive::parse(name));
            let is_stale = |found: &Directive| matches!(found, Directive::OwnsRate(name, rate) if name == key && Some(*rate) != wanted);
            changes.extend(directives.filter(is_stale).map(ConfigChange::delete));
            match wanted {
                _ if wanted == own => {}
                Some(rate) => changes.extend([
                    ConfigChange::set(key, rate),
                    ConfigChange::mark(&directive(rate)),
                ]),
                None => changes.push(ConfigChange::delete(key)),
            }
        }
        changes
    }

    /// Reports the moves that cannot catch up, because an operator's rate is below the writes.
    pub fn report_starved(&self, planner: &mut Planner<'_>, running: &Running) {
        let Planner {
            model, obstacles, ..
        } = planner;
        for part in running.own.iter().map(|part| &model.parts[*part]) {
            let adding = part
                .current
                .replicas
                .iter()
                .filter(|replica| replica.is_adding);
            let keys = adding.map(|replica| (replica.broker, FOLLOWER_RATE));
            let mut keys = keys.chain(part.current.leader.map(|leader| (leader, LEADER_RATE)));
            let starved = keys.find_map(|(broker, key)| {
                let rate = foreign_rate(model.cluster, broker, key)?;
                (*self.0.get(&(broker, key))? >= rate).then(|| {
                    format!(
                        "The writes exceed {key}={rate}, which an operator has set for broker \
                         {broker}. Raise or delete it."
                    )
                })
            });
            if let Some(message) = starved {
                obstacles.add(
                    likely_cause(model, part),
                    (Reason::WriteRate, message),
                    Some(part),
                );
            }
        }
    }
}

fn own_rate(configs: &BTreeMap<String, String>, key: &str) -> Option<u64> {
    let rate = configs.get(key)?.trim().parse().ok()?;
    configs
        .contains_key(&Directive::OwnsRate(key.to_owned(), rate).to_string())
        .then_some(rate)
}

/// Returns the rate that an operator has set for this broker or for all.
fn foreign_rate(cluster: &Cluster, broker: i32, key: &str) -> Option<u64> {
    let configs = cluster.brokers.get(&broker)?.configs.as_ref()?;
    let value = configs
        .get(key)
        .filter(|_| own_rate(configs, key).is_none());
    Some(
        value
            .or(cluster.defaults.get(key))?
            .trim()
            .parse()
            .unwrap_or(u64::MAX),
    )
}
