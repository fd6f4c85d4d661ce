//! Rules that involve several keys, and rejection of values that Ottla does not support.
//!
//! A value that merely has no effect causes a startup warning. A value that would endanger data if
//! it were ignored, such as an unsupported authorizer or storage plugin, prevents the start.

use super::authorizer;
use super::broker::{BrokerConfig, definition};
use super::classes;
use super::error::SettingError;
use super::group_rules;
use super::java_restrictions;
use super::keys::{self, Key};
use super::providers::check_resolved;
use super::settings::{Settings, log_retention_ms, log_roll_jitter_ms, log_roll_ms};
use super::tiered::TieredSettings;
use super::value::{parse_value, split_list};

/// Validates the startup configuration as a whole. Individual values are already validated.
pub(super) fn rules(config: &BrokerConfig) -> Vec<SettingError> {
    let mut problems = value_rules(config);
    node_ids(config, &mut problems);
    quorum(config, &mut problems);
    problems.extend(cordoned(config, config));
    problems.extend(group_rules::problems(config));
    problems.extend(group_rules::tags_problem(config));
    problems
}

/// The rules that also apply to dynamic changes.
pub(super) fn value_rules(config: &impl Settings) -> Vec<SettingError> {
    let mut problems = Vec::new();
    numbers(config, &mut problems);
    connections(config, &mut problems);
    problems
}

fn require(holds: bool, key: &'static str, why: &str, problems: &mut Vec<SettingError>) {
    if !holds {
        problems.push(SettingError::new(key, why));
    }
}

fn node_ids(config: &BrokerConfig, problems: &mut Vec<SettingError>) {
    let same = config.get(keys::BROKER_ID) == config.node_id;
    require(
        same,
        "broker.id",
        "`node.id` and `broker.id` must be set to the same value. `broker.id` is deprecated, \
         please use `node.id` instead.",
        problems,
    );
}

fn numbers(config: &impl Settings, problems: &mut Vec<SettingError>) {
    let retention_ms = log_retention_ms(config);
    let threads = i64::from(config.get(keys::LOG_CLEANER_THREADS).max(1));
    let fetch_wait_ms = i64::from(config.get(keys::REPLICA_FETCH_WAIT_MAX_MS));
    let protocols = config.get(keys::GROUP_COORDINATOR_REBALANCE_PROTOCOLS);
    let lag_fits = config.get(keys::LOG_CLEANER_MIN_COMPACTION_LAG_MS)
        <= config.get(keys::LOG_CLEANER_MAX_COMPACTION_LAG_MS);
    let rules = [
        (
            log_roll_ms(config) >= 1,
            "log.roll.ms",
            "log.roll.ms must be greater than or equal to 1",
        ),
        (
            log_roll_jitter_ms(config) >= 0,
            "log.roll.jitter.ms",
            "log.roll.jitter.ms must be greater than or equal to 0",
        ),
        (
            retention_ms >= 1 || retention_ms == -1,
            "log.retention.ms",
            "log.retention.ms must be unlimited (-1) or, greater than or equal to 1",
        ),
        (
            config.get(keys::LOG_CLEANER_DEDUPE_BUFFER_SIZE) / threads > 1024 * 1024,
            "log.cleaner.dedupe.buffer.size",
            "log.cleaner.dedupe.buffer.size must be at least 1MB per cleaner thread.",
        ),
        (
            fetch_wait_ms <= i64::from(config.get(keys::REPLICA_SOCKET_TIMEOUT_MS)),
            "replica.socket.timeout.ms",
            "replica.socket.timeout.ms should always be at least replica.fetch.wait.max.ms",
        ),
        (
            fetch_wait_ms <= config.get(keys::REPLICA_LAG_TIME_MAX_MS),
            "replica.fetch.wait.max.ms",
            "replica.fetch.wait.max.ms should always be less than or equal to \
             replica.lag.time.max.ms",
        ),
        (
            lag_fits,
            "log.cleaner.min.compaction.lag.ms",
            "log.cleaner.min.compaction.lag.ms must not be more than \
             log.cleaner.max.compaction.lag.ms",
        ),
        (
            protocols.iter().any(|protocol| protocol == "classic"),
            "group.coordinator.rebalance.protocols",
            "Disabling the 'CLASSIC' protocol is not supported.",
        ),
    ];
    for (holds, key, why) in rules {
        require(holds, key, why, problems);
    }
}

fn quorum(config: &BrokerConfig, problems: &mut Vec<SettingError>) {
    const VOTERS: &str = "controller.quorum.voters";
    if config.voters.is_empty() && config.bootstrap_controllers.is_empty() {
        let why = "either controller.quorum.bootstrap.servers must contain the set of bootstrap \
                   controllers or controller.quorum.voters must contain a parseable set of \
                   controllers";
        problems.push(SettingError::new(VOTERS, why));
    }
    let is_voter = config.voters.iter().any(|voter| voter.id == config.node_id);
    if config.is_controller && !config.voters.is_empty() && !is_voter {
        let why = format!(
            "the node id {} must be included in the set of voters",
            config.node_id
        );
        problems.push(SettingError::new(VOTERS, why));
    }
    if !config.is_controller && is_voter {
        let why = format!(
            "the node id {} must not be included in the set of voters",
            config.node_id
        );
        problems.push(SettingError::new(VOTERS, why));
    }
    let joins = config.get(keys::CONTROLLER_QUORUM_AUTO_JOIN_ENABLE) && !config.is_controller;
    let why = "is only supported when process.roles contains the 'controller' role";
    require(!joins, "controller.quorum.auto.join.enable", why, problems);
}

/// Validates `cordoned.log.dirs`, which can be changed dynamically, against the node's log
/// directories, which cannot.
pub(super) fn cordoned(node: &BrokerConfig, config: &impl Settings) -> Option<SettingError> {
    const KEY: Key<Vec<String>> = keys::CORDONED_LOG_DIRS;
    let cordoned = config.get(KEY);
    let is_listed = |dir: &String| {
        node.log_dirs
            .iter()
            .any(|log_dir| log_dir.as_os_str() == dir.as_str())
    };
    if cordoned.iter().any(|dir| dir == "*") {
        let why = format!("When {KEY} is set to *, it must not contain other values");
        return (cordoned.len() > 1).then(|| SettingError::new(KEY, why));
    }
    let dir = cordoned.iter().find(|dir| !is_listed(dir))?;
    Some(SettingError::new(
        KEY,
        format!(
            "All entries in {KEY} must be present in log.dirs or log.dir. Missing entry: {dir}"
        ),
    ))
}

fn connections(config: &impl Settings, problems: &mut Vec<SettingError>) {
    const OVERRIDES: Key<String> = keys::MAX_CONNECTIONS_PER_IP_OVERRIDES;
    let overrides = split_list(&config.get(OVERRIDES));
    let fits = |entry: &&String| {
        entry
            .rsplit_once(':')
            .is_some_and(|(_, count)| count.trim().parse::<i32>().is_ok())
    };
    if let Some(entry) = overrides.iter().find(|entry| !fits(entry)) {
        problems.push(SettingError::new(
            OVERRIDES,
            format!("'{entry}' is not of the form address:count"),
        ));
    }
    let none_allowed = config.get(keys::MAX_CONNECTIONS_PER_IP) == 0 && overrides.is_empty();
    let why = "max.connections.per.ip can be set to zero only if max.connections.per.ip.overrides \
               property is set.";
    require(!none_allowed, "max.connections.per.ip", why, problems);
    let queued_bytes = config.get(keys::QUEUED_MAX_REQUEST_BYTES);
    let queue_fits =
        queued_bytes <= 0 || queued_bytes >= i64::from(config.get(keys::SOCKET_REQUEST_MAX_BYTES));
    let why = "queued.max.request.bytes must be larger or equal to socket.request.max.bytes";
    require(queue_fits, "queued.max.request.bytes", why, problems);
    let idle_ms = config.get(keys::CONNECTIONS_MAX_IDLE_MS);
    let delay_fits = idle_ms < 0
        || i64::from(config.get(keys::CONNECTION_FAILED_AUTHENTICATION_DELAY_MS)) < idle_ms;
    let why = "should always be less than connections.max.idle.ms";
    require(
        delay_fits,
        "connection.failed.authentication.delay.ms",
        why,
        problems,
    );
}

/// Validates the authorizer settings. Only Kafka's StandardAuthorizer is supported; other classes
/// are rejected. As in Kafka, a super user without a principal type is an error.
fn authorizer(config: &BrokerConfig) -> Option<SettingError> {
    const STANDARD: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let class = config.get(keys::AUTHORIZER_CLASS_NAME);
    if class.is_empty() {
        return None;
    }
    if class != STANDARD {
        return Some(classes::unsupported(
            keys::AUTHORIZER_CLASS_NAME,
            &class,
            STANDARD,
        ));
    }
    let user = authorizer::super_users(config).find(|user| !user.contains(':'))?;
    let why = format!("expected type:name, as in User:admin, but got {user}");
    Some(SettingError::new(authorizer::SUPER_USERS, why))
}

fn migration(config: &BrokerConfig) -> Option<SettingError> {
    const KEY: &str = "zookeeper.metadata.migration.enable";
    let why = "Ottla cannot copy changes to ZooKeeper. Keep the controllers on Apache Kafka until \
               the migration is finalized";
    (config.is_controller && config.raw_value(KEY)?.trim().eq_ignore_ascii_case("true"))
        .then(|| SettingError::new(KEY, why))
}

/// Validates the values of listeners with a dot in their name, whose keys cannot be recognized
/// without that name.
fn values_of_dotted_listeners(config: &BrokerConfig) -> Vec<SettingError> {
    let mut problems = Vec::new();
    for listener in config
        .listeners
        .all
        .iter()
        .filter(|listener| listener.name.contains('.'))
    {
        let prefix = format!("listener.name.{}.", listener.name.to_lowercase());
        problems.extend(config.raw_values().filter_map(|(key, value)| {
            let def = definition(&format!("listener.name.any.{}", key.strip_prefix(&prefix)?))?;
            Some(SettingError::new(key, parse_value(def, value).err()?))
        }));
    }
    problems
}

fn token_secret(config: &BrokerConfig) -> Option<SettingError> {
    const KEY: Key<Option<String>> = keys::DELEGATION_TOKEN_SECRET_KEY;
    check_resolved(config, KEY.name(), &config.get(KEY)?).err()
}

/// Rejects settings that would be dangerous to accept and ignore.
pub(super) fn refusals(config: &BrokerConfig) -> Vec<SettingError> {
    let mut problems = classes::problems(config);
    problems.extend(values_of_dotted_listeners(config));
    problems.extend(java_restrictions::problems(config));
    problems.extend(token_secret(config));
    problems.extend(authorizer(config));
    problems.extend(migration(config));
    problems.extend(config.vendor_refusals());
    problems.extend(group_rules::assignor_problems(config));
    problems.extend(TieredSettings::of(config).err());
    problems
}
