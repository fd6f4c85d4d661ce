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
    problems.extend(node_id_problem(config));
    check_quorum(config, &mut problems);
    problems.extend(cordoned(config, config));
    problems.extend(group_rules::problems(config));
    problems.extend(group_rules::tags_problem(config));
    problems
}

/// The rules that also apply to dynamic changes.
pub(super) fn value_rules(config: &impl Settings) -> Vec<SettingError> {
    let mut problems = Vec::new();
    check_log(config, &mut problems);
    check_replica_fetch(config, &mut problems);
    check_compaction_lag(config, &mut problems);
    check_rebalance_protocols(config, &mut problems);
    check_connections(config, &mut problems);
    problems
}

fn node_id_problem(config: &BrokerConfig) -> Option<SettingError> {
    if config.get(keys::BROKER_ID) == config.node_id {
        return None;
    }

    let why = "`node.id` and `broker.id` must be set to the same value. `broker.id` is deprecated, \
               please use `node.id` instead.";
    Some(SettingError::new("broker.id", why))
}

fn check_log(config: &impl Settings, problems: &mut Vec<SettingError>) {
    const UNLIMITED: i64 = -1;
    const MIB: i64 = 1024 * 1024;

    if log_roll_ms(config) < 1 {
        let why = "log.roll.ms must be greater than or equal to 1";
        problems.push(SettingError::new("log.roll.ms", why));
    }

    if log_roll_jitter_ms(config) < 0 {
        let why = "log.roll.jitter.ms must be greater than or equal to 0";
        problems.push(SettingError::new("log.roll.jitter.ms", why));
    }

    let retention_ms = log_retention_ms(config);
    if retention_ms < 1 && retention_ms != UNLIMITED {
        let why = "log.retention.ms must be unlimited (-1) or, greater than or equal to 1";
        problems.push(SettingError::new("log.retention.ms", why));
    }

    // The cleaner threads share the buffer. The minimum of 1 avoids a division by zero.
    let cleaner_threads = i64::from(config.get(keys::LOG_CLEANER_THREADS).max(1));
    if config.get(keys::LOG_CLEANER_DEDUPE_BUFFER_SIZE) / cleaner_threads <= MIB {
        let why = "log.cleaner.dedupe.buffer.size must be at least 1MB per cleaner thread.";
        problems.push(SettingError::new("log.cleaner.dedupe.buffer.size", why));
    }
}

/// A follower's fetch that waits for records must not run into the socket timeout, or make the
/// follower drop out of the ISR.
fn check_replica_fetch(config: &impl Settings, problems: &mut Vec<SettingError>) {
    let fetch_wait_ms = i64::from(config.get(keys::REPLICA_FETCH_WAIT_MAX_MS));

    if fetch_wait_ms > i64::from(config.get(keys::REPLICA_SOCKET_TIMEOUT_MS)) {
        let why = "replica.socket.timeout.ms should always be at least replica.fetch.wait.max.ms";
        problems.push(SettingError::new("replica.socket.timeout.ms", why));
    }

    if fetch_wait_ms > config.get(keys::REPLICA_LAG_TIME_MAX_MS) {
        let why = "replica.fetch.wait.max.ms should always be less than or equal to \
                   replica.lag.time.max.ms";
        problems.push(SettingError::new("replica.fetch.wait.max.ms", why));
    }
}

fn check_compaction_lag(config: &impl Settings, problems: &mut Vec<SettingError>) {
    let lag_min_ms = config.get(keys::LOG_CLEANER_MIN_COMPACTION_LAG_MS);
    let lag_max_ms = config.get(keys::LOG_CLEANER_MAX_COMPACTION_LAG_MS);
    if lag_min_ms > lag_max_ms {
        let why = "log.cleaner.min.compaction.lag.ms must not be more than \
                   log.cleaner.max.compaction.lag.ms";
        problems.push(SettingError::new("log.cleaner.min.compaction.lag.ms", why));
    }
}

fn check_rebalance_protocols(config: &impl Settings, problems: &mut Vec<SettingError>) {
    const KEY: Key<Vec<String>> = keys::GROUP_COORDINATOR_REBALANCE_PROTOCOLS;

    if !config.get(KEY).iter().any(|protocol| protocol == "classic") {
        let why = "Disabling the 'CLASSIC' protocol is not supported.";
        problems.push(SettingError::new(KEY, why));
    }
}

/// Checks that the node can find the controller quorum, and that its role matches the voters.
fn check_quorum(config: &BrokerConfig, problems: &mut Vec<SettingError>) {
    const VOTERS: &str = "controller.quorum.voters";

    if config.voters.is_empty() && config.bootstrap_controllers.is_empty() {
        let why = "either controller.quorum.bootstrap.servers must contain the set of bootstrap \
                   controllers or controller.quorum.voters must contain a parseable set of \
                   controllers";
        problems.push(SettingError::new(VOTERS, why));
    }

    // With a dynamic quorum, the list is empty and the voters are stored in the metadata log.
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

    if config.get(keys::CONTROLLER_QUORUM_AUTO_JOIN_ENABLE) && !config.is_controller {
        let why = "is only supported when process.roles contains the 'controller' role";
        problems.push(SettingError::new("controller.quorum.auto.join.enable", why));
    }
}

/// Validates `cordoned.log.dirs`, which can be changed dynamically, against the node's log
/// directories, which cannot.
pub(super) fn cordoned(node: &BrokerConfig, config: &impl Settings) -> Option<SettingError> {
    const KEY: Key<Vec<String>> = keys::CORDONED_LOG_DIRS;

    let cordoned = config.get(KEY);
    if cordoned.iter().any(|dir| dir == "*") {
        let why = format!("When {KEY} is set to *, it must not contain other values");
        return (cordoned.len() > 1).then(|| SettingError::new(KEY, why));
    }

    let is_log_dir = |dir: &String| {
        node.log_dirs
            .iter()
            .any(|log_dir| log_dir.as_os_str() == dir.as_str())
    };
    let dir = cordoned.iter().find(|dir| !is_log_dir(dir))?;
    let why = format!(
        "All entries in {KEY} must be present in log.dirs or log.dir. Missing entry: {dir}"
    );
    Some(SettingError::new(KEY, why))
}

fn check_connections(config: &impl Settings, problems: &mut Vec<SettingError>) {
    const OVERRIDES: Key<String> = keys::MAX_CONNECTIONS_PER_IP_OVERRIDES;
    const DELAY: Key<i32> = keys::CONNECTION_FAILED_AUTHENTICATION_DELAY_MS;

    let overrides = split_list(&config.get(OVERRIDES));
    if let Some(entry) = overrides.iter().find(|entry| !is_address_and_count(entry)) {
        let why = format!("'{entry}' is not of the form address:count");
        problems.push(SettingError::new(OVERRIDES, why));
    }

    if config.get(keys::MAX_CONNECTIONS_PER_IP) == 0 && overrides.is_empty() {
        let why = "max.connections.per.ip can be set to zero only if \
                   max.connections.per.ip.overrides property is set.";
        problems.push(SettingError::new("max.connections.per.ip", why));
    }

    let queued_bytes = config.get(keys::QUEUED_MAX_REQUEST_BYTES);
    let is_queue_limited = queued_bytes > 0;
    if is_queue_limited && queued_bytes < i64::from(config.get(keys::SOCKET_REQUEST_MAX_BYTES)) {
        let why = "queued.max.request.bytes must be larger or equal to socket.request.max.bytes";
        problems.push(SettingError::new("queued.max.request.bytes", why));
    }

    let idle_ms = config.get(keys::CONNECTIONS_MAX_IDLE_MS);
    let has_idle_timeout = idle_ms >= 0;
    if has_idle_timeout && i64::from(config.get(DELAY)) >= idle_ms {
        let why = "should always be less than connections.max.idle.ms";
        problems.push(SettingError::new(DELAY, why));
    }
}

fn is_address_and_count(entry: &str) -> bool {
    entry
        .rsplit_once(':')
        .is_some_and(|(_, count)| count.trim().parse::<i32>().is_ok())
}

/// Validates the authorizer settings. Only Kafka's StandardAuthorizer is supported; other classes
/// are rejected. As in Kafka, a super user without a principal type is an error.
fn authorizer_problem(config: &BrokerConfig) -> Option<SettingError> {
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

/// Rejects a controller that takes part in a migration from ZooKeeper (KIP-866).
fn migration_problem(config: &BrokerConfig) -> Option<SettingError> {
    const KEY: &str = "zookeeper.metadata.migration.enable";

    let is_migrating = config.raw_value(KEY)?.trim().eq_ignore_ascii_case("true");
    if !config.is_controller || !is_migrating {
        return None;
    }

    let why = "Ottla cannot copy changes to ZooKeeper. Keep the controllers on Apache Kafka until \
               the migration is finalized";
    Some(SettingError::new(KEY, why))
}

/// Validates the values of listeners with a dot in their name.
///
/// The general validation assumes that a listener name ends at its first dot. It therefore finds no
/// definition for `listener.name.my.net.ssl.client.auth` of the listener `MY.NET`, and skips the
/// key.
fn dotted_listener_problems(config: &BrokerConfig) -> Vec<SettingError> {
    let mut problems = Vec::new();
    for listener in &config.listeners.all {
        if !listener.name.contains('.') {
            continue;
        }

        let prefix = format!("listener.name.{}.", listener.name.to_lowercase());
        for (key, value) in config.raw_values() {
            // Look up the definition with a placeholder name that has no dot.
            if let Some(base) = key.strip_prefix(&prefix)
                && let Some(def) = definition(&format!("listener.name.any.{base}"))
                && let Err(error) = parse_value(def, value)
            {
                problems.push(SettingError::new(key, error));
            }
        }
    }

    problems
}

/// Rejects a delegation token secret that is an unresolved reference to a config provider. The
/// guessable text of the reference, such as `${env:SECRET}`, would otherwise be the secret.
fn token_secret_problem(config: &BrokerConfig) -> Option<SettingError> {
    const KEY: Key<Option<String>> = keys::DELEGATION_TOKEN_SECRET_KEY;

    let secret = config.get(KEY)?;
    check_resolved(config, KEY.name(), &secret).err()
}

/// Rejects settings that would be dangerous to accept and ignore.
pub(super) fn refusals(config: &BrokerConfig) -> Vec<SettingError> {
    let mut problems = classes::problems(config);
    problems.extend(dotted_listener_problems(config));
    problems.extend(java_restrictions::problems(config));
    problems.extend(token_secret_problem(config));
    problems.extend(authorizer_problem(config));
    problems.extend(migration_problem(config));
    problems.extend(config.vendor_refusals());
    problems.extend(group_rules::assignor_problems(config));
    problems.extend(TieredSettings::of(config).err());
    problems
}
