//! Consistency rules for group settings. They prevent configurations in which members always miss their session
//! timeout, such as a heartbeat interval of 60 s with a session timeout of 30 s. They also check the lists of
//! assignors and client tags.

use std::collections::{BTreeMap, HashSet};

use super::broker::BrokerConfig;
use super::error::SettingError;
use super::settings::Settings;
use super::value::split_list;

const PROTOCOLS: [&str; 3] = ["consumer", "share", "streams"];

/// Name and Java class of one of Kafka's built-in assignors. Kafka also accepts custom classes, which Ottla cannot load.
type Assignor = (&'static str, &'static str);

const CONSUMER_ASSIGNORS: &[Assignor] = &[
    (
        "uniform",
        "org.apache.kafka.coordinator.group.assignor.UniformAssignor",
    ),
    (
        "range",
        "org.apache.kafka.coordinator.group.assignor.RangeAssignor",
    ),
];
const STREAMS_ASSIGNORS: &[Assignor] = &[(
    "sticky",
    "org.apache.kafka.coordinator.group.streams.assignor.StickyTaskAssignor",
)];

pub(super) fn problems(config: &impl Settings) -> Vec<SettingError> {
    let mut problems = Vec::new();
    let mut at_least = |key: String, least: String| {
        if config.i32(&key) < config.i32(&least) {
            let why = format!("{key} must be greater than or equal to {least}");
            problems.push(SettingError::new(key, why));
        }
    };
    for protocol in PROTOCOLS {
        for what in [
            "heartbeat.interval.ms",
            "session.timeout.ms",
            "assignment.interval.ms",
        ] {
            let key = |bound: &str| format!("group.{protocol}.{bound}{what}");
            at_least(key("max."), key("min."));
            at_least(key(""), key("min."));
            at_least(key("max."), key(""));
        }
    }
    at_least(
        "group.streams.max.standby.replicas".to_owned(),
        "group.streams.num.standby.replicas".to_owned(),
    );
    at_least(
        "group.streams.max.warmup.replicas".to_owned(),
        "group.streams.num.warmup.replicas".to_owned(),
    );
    at_least(
        "group.streams.task.offset.interval.ms".to_owned(),
        "group.streams.min.task.offset.interval.ms".to_owned(),
    );
    for protocol in PROTOCOLS {
        let heartbeat = format!("group.{protocol}.heartbeat.interval.ms");
        let session = format!("group.{protocol}.session.timeout.ms");
        if config.i32(&heartbeat) >= config.i32(&session) {
            let why = format!("{heartbeat} must be less than {session}");
            problems.push(SettingError::new(heartbeat, why));
        }
    }
    problems
}

/// Rejects duplicates in the broker's list of required client tags.
pub(super) fn tags_problem(config: &BrokerConfig) -> Option<SettingError> {
    let key = "group.streams.rack.aware.assignment.tags";
    duplicate_tags(key, config.raw_value(key)?).map(|why| SettingError::new(key, why))
}

/// Returns an error message if a list of client tags has duplicates. Takes the unparsed value, because parsing a list
/// removes duplicates.
pub(super) fn duplicate_tags(key: &str, text: &str) -> Option<String> {
    let mut seen = HashSet::new();
    let is_distinct = split_list(text).into_iter().all(|tag| seen.insert(tag));
    (!is_distinct).then(|| format!("{key} must not contain duplicate tag keys."))
}

/// Rejects assignors that Ottla does not have, and assignors that are listed both by name and by class.
pub(super) fn assignor_problems(config: &impl Settings) -> Vec<SettingError> {
    let mut problems = Vec::new();
    for (key, known) in [
        ("group.consumer.assignors", CONSUMER_ASSIGNORS),
        ("group.streams.assignors", STREAMS_ASSIGNORS),
    ] {
        let mut seen = HashSet::new();
        for entry in config.list(key) {
            let why = match assignor_name(known, &entry) {
                Some(name) if seen.insert(name) => continue,
                Some(name) => format!("the assignor {name} is listed twice; remove one of the entries"),
                None => {
                    let names: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
                    format!(
                        "unsupported assignor {entry}; Ottla supports {}",
                        names.join(" and ")
                    )
                }
            };
            problems.push(SettingError::new(key, why));
        }
    }
    problems
}

/// Returns an error message if the values of a group select a task assignor that the broker does not list.
pub(super) fn unknown_streams_assignor(own: &BTreeMap<&str, &str>, broker: &impl Settings) -> Option<String> {
    let key = "streams.assignor.name";
    let name = own.get(key)?.trim();
    let entries = broker.list("group.streams.assignors");
    let names: Vec<&str> = entries
        .iter()
        .filter_map(|entry| assignor_name(STREAMS_ASSIGNORS, entry))
        .collect();
    (!names.contains(&name)).then(|| {
        let names = names.join(", ");
        format!("{key} '{name}' is not a registered task assignor. Registered assignors are: [{names}].")
    })
}

fn assignor_name(known: &[Assignor], entry: &str) -> Option<&'static str> {
    let found = known
        .iter()
        .find(|(name, class)| entry == *name || entry == *class);
    found.map(|(name, _)| *name)
}
