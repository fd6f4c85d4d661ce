//! Consistency rules for group settings. They prevent configurations in which members always miss
//! their session timeout, such as a heartbeat interval of 60 s with a session timeout of 30 s. They
//! also check the lists of assignors and client tags.

use std::collections::{BTreeMap, HashSet};

use super::broker::BrokerConfig;
use super::error::SettingError;
use super::keys::{self, Key};
use super::settings::Settings;
use super::value::split_list;

/// Keys with configurable bounds, each followed by the keys of its minimum and its maximum.
const RANGES: &[[Key<i32>; 3]] = &[
    [
        keys::GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_CONSUMER_MIN_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_CONSUMER_MAX_HEARTBEAT_INTERVAL_MS,
    ],
    [
        keys::GROUP_CONSUMER_SESSION_TIMEOUT_MS,
        keys::GROUP_CONSUMER_MIN_SESSION_TIMEOUT_MS,
        keys::GROUP_CONSUMER_MAX_SESSION_TIMEOUT_MS,
    ],
    [
        keys::GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS,
        keys::GROUP_CONSUMER_MIN_ASSIGNMENT_INTERVAL_MS,
        keys::GROUP_CONSUMER_MAX_ASSIGNMENT_INTERVAL_MS,
    ],
    [
        keys::GROUP_SHARE_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_SHARE_MIN_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_SHARE_MAX_HEARTBEAT_INTERVAL_MS,
    ],
    [
        keys::GROUP_SHARE_SESSION_TIMEOUT_MS,
        keys::GROUP_SHARE_MIN_SESSION_TIMEOUT_MS,
        keys::GROUP_SHARE_MAX_SESSION_TIMEOUT_MS,
    ],
    [
        keys::GROUP_SHARE_ASSIGNMENT_INTERVAL_MS,
        keys::GROUP_SHARE_MIN_ASSIGNMENT_INTERVAL_MS,
        keys::GROUP_SHARE_MAX_ASSIGNMENT_INTERVAL_MS,
    ],
    [
        keys::GROUP_SHARE_DELIVERY_COUNT_LIMIT,
        keys::GROUP_SHARE_MIN_DELIVERY_COUNT_LIMIT,
        keys::GROUP_SHARE_MAX_DELIVERY_COUNT_LIMIT,
    ],
    [
        keys::GROUP_SHARE_PARTITION_MAX_RECORD_LOCKS,
        keys::GROUP_SHARE_MIN_PARTITION_MAX_RECORD_LOCKS,
        keys::GROUP_SHARE_MAX_PARTITION_MAX_RECORD_LOCKS,
    ],
    [
        keys::GROUP_SHARE_RECORD_LOCK_DURATION_MS,
        keys::GROUP_SHARE_MIN_RECORD_LOCK_DURATION_MS,
        keys::GROUP_SHARE_MAX_RECORD_LOCK_DURATION_MS,
    ],
    [
        keys::GROUP_STREAMS_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_STREAMS_MIN_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_STREAMS_MAX_HEARTBEAT_INTERVAL_MS,
    ],
    [
        keys::GROUP_STREAMS_SESSION_TIMEOUT_MS,
        keys::GROUP_STREAMS_MIN_SESSION_TIMEOUT_MS,
        keys::GROUP_STREAMS_MAX_SESSION_TIMEOUT_MS,
    ],
    [
        keys::GROUP_STREAMS_ASSIGNMENT_INTERVAL_MS,
        keys::GROUP_STREAMS_MIN_ASSIGNMENT_INTERVAL_MS,
        keys::GROUP_STREAMS_MAX_ASSIGNMENT_INTERVAL_MS,
    ],
];

/// Keys that are bounded on one side only. The first key of a pair must be at least the second.
const ORDERED_PAIRS: &[(Key<i32>, Key<i32>)] = &[
    (
        keys::GROUP_SHARE_MAX_SHARE_SESSIONS,
        keys::GROUP_SHARE_MAX_SIZE,
    ),
    (
        keys::GROUP_STREAMS_MAX_STANDBY_REPLICAS,
        keys::GROUP_STREAMS_NUM_STANDBY_REPLICAS,
    ),
    (
        keys::GROUP_STREAMS_MAX_WARMUP_REPLICAS,
        keys::GROUP_STREAMS_NUM_WARMUP_REPLICAS,
    ),
    (
        keys::GROUP_STREAMS_TASK_OFFSET_INTERVAL_MS,
        keys::GROUP_STREAMS_MIN_TASK_OFFSET_INTERVAL_MS,
    ),
];

/// The heartbeat interval and the session timeout of each type of group.
const HEARTBEATS: &[(Key<i32>, Key<i32>)] = &[
    (
        keys::GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_CONSUMER_SESSION_TIMEOUT_MS,
    ),
    (
        keys::GROUP_SHARE_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_SHARE_SESSION_TIMEOUT_MS,
    ),
    (
        keys::GROUP_STREAMS_HEARTBEAT_INTERVAL_MS,
        keys::GROUP_STREAMS_SESSION_TIMEOUT_MS,
    ),
];

/// One of Kafka's built-in assignors. Kafka also accepts custom classes, which Ottla cannot load.
struct Assignor {
    name: &'static str,
    class: &'static str,
}

const CONSUMER_ASSIGNORS: &[Assignor] = &[
    Assignor {
        name: "uniform",
        class: "org.apache.kafka.coordinator.group.assignor.UniformAssignor",
    },
    Assignor {
        name: "range",
        class: "org.apache.kafka.coordinator.group.assignor.RangeAssignor",
    },
];
const STREAMS_ASSIGNORS: &[Assignor] = &[Assignor {
    name: "sticky",
    class: "org.apache.kafka.coordinator.group.streams.assignor.StickyTaskAssignor",
}];

/// Checks that values are within their configured bounds, and that each heartbeat interval is
/// shorter than its session timeout.
pub(super) fn problems(config: &impl Settings) -> Vec<SettingError> {
    let mut problems = Vec::new();

    for &[key, min, max] in RANGES {
        problems.extend(order_problem(config, max, min));
        problems.extend(order_problem(config, key, min));
        problems.extend(order_problem(config, max, key));
    }
    for &(upper, lower) in ORDERED_PAIRS {
        problems.extend(order_problem(config, upper, lower));
    }

    for &(heartbeat, session) in HEARTBEATS {
        if config.get(heartbeat) >= config.get(session) {
            let why = format!("{heartbeat} must be less than {session}");
            problems.push(SettingError::new(heartbeat, why));
        }
    }

    problems
}

/// Checks that the value of `upper` is at least that of `lower`.
fn order_problem(config: &impl Settings, upper: Key<i32>, lower: Key<i32>) -> Option<SettingError> {
    if config.get(upper) >= config.get(lower) {
        return None;
    }

    let why = format!("{upper} must be greater than or equal to {lower}");
    Some(SettingError::new(upper, why))
}

/// Rejects duplicates in the broker's list of required client tags.
pub(super) fn tags_problem(config: &BrokerConfig) -> Option<SettingError> {
    let key = "group.streams.rack.aware.assignment.tags";
    let why = duplicate_tags(key, config.raw_value(key)?)?;
    Some(SettingError::new(key, why))
}

/// Returns an error message if a list of client tags has duplicates. Takes the unparsed value,
/// because parsing a list removes duplicates.
pub(super) fn duplicate_tags(key: &str, text: &str) -> Option<String> {
    let tags = split_list(text);
    let distinct: HashSet<&String> = tags.iter().collect();
    (distinct.len() < tags.len()).then(|| format!("{key} must not contain duplicate tag keys."))
}

/// Rejects assignors that Ottla does not have, and assignors that are listed both by name and by
/// class.
pub(super) fn assignor_problems(config: &impl Settings) -> Vec<SettingError> {
    let mut problems = Vec::new();
    for (key, assignors) in [
        (keys::GROUP_CONSUMER_ASSIGNORS, CONSUMER_ASSIGNORS),
        (keys::GROUP_STREAMS_ASSIGNORS, STREAMS_ASSIGNORS),
    ] {
        let mut seen = HashSet::new();
        for entry in config.get(key) {
            let Some(name) = assignor_name(assignors, &entry) else {
                problems.push(SettingError::new(
                    key,
                    unsupported_assignor(assignors, &entry),
                ));
                continue;
            };

            let is_new = seen.insert(name);
            if !is_new {
                let why = format!("the assignor {name} is listed twice; remove one of the entries");
                problems.push(SettingError::new(key, why));
            }
        }
    }

    problems
}

fn unsupported_assignor(supported: &[Assignor], entry: &str) -> String {
    let names: Vec<&str> = supported.iter().map(|assignor| assignor.name).collect();
    format!(
        "unsupported assignor {entry}; Ottla supports {}",
        names.join(" and ")
    )
}

/// Returns an error message if the values of a group select a task assignor that the broker does
/// not list.
pub(super) fn unknown_streams_assignor(
    overrides: &BTreeMap<&str, &str>,
    broker: &impl Settings,
) -> Option<String> {
    let key = keys::group::STREAMS_ASSIGNOR_NAME.name();
    let name = overrides.get(key)?.trim();

    let entries = broker.get(keys::GROUP_STREAMS_ASSIGNORS);
    let names: Vec<&str> = entries
        .iter()
        .filter_map(|entry| assignor_name(STREAMS_ASSIGNORS, entry))
        .collect();
    if names.contains(&name) {
        return None;
    }

    let names = names.join(", ");
    Some(format!(
        "{key} '{name}' is not a registered task assignor. Registered assignors are: [{names}]."
    ))
}

/// Returns the name of the assignor that an entry selects by its name or by its class.
fn assignor_name(assignors: &[Assignor], entry: &str) -> Option<&'static str> {
    assignors
        .iter()
        .find(|assignor| entry == assignor.name || entry == assignor.class)
        .map(|assignor| assignor.name)
}
