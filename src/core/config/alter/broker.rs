//! Validation of dynamic broker configuration changes. The broker that receives the request
//! validates the change against its own `server.properties` before the controller writes it. As in
//! Kafka, invalid broker settings are rejected with InvalidRequest, and invalid topic settings with
//! InvalidConfig.
//!
//! [`validate_broker_op`] checks a single operation of a request. [`validate_broker`] then checks
//! the resulting set of values in four steps:
//!
//! 1. Each value on its own.
//! 2. The rules that also apply at startup.
//! 3. Kafka's rules for dynamic changes.
//! 4. Ottla's own rules for dynamic changes.
//!
//! Each rule of the last two steps is a function `*_problem`, which returns the reason for
//! rejecting the change, or `None`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Change, Op};
use crate::allowed_delay;
use crate::check;
use crate::def::{Kind, UpdateMode};
use crate::defs::{self, Scope};
use crate::effective::EffectiveConfig;
use crate::error::ConfigError;
use crate::group_rules;
use crate::keys::{self, Key};
use crate::settings::{Settings, log_retention_ms};
use crate::synonyms::listener_base;
use crate::tiered::SAME_AS_TOTAL_RETENTION;
use crate::value::parse_value;
use crate::vendors;

/// Part of the error messages about a violated rule for dynamic changes.
const INVALID_CHANGE: &str = "Invalid dynamic configuration";

/// Checks that the operation is allowed for the key.
pub fn validate_broker_op(change: &Change) -> Result<(), ConfigError> {
    match change.op {
        Op::Set => {
            let value = change.value.as_deref().unwrap_or_default();
            allowed_delay::validate(&change.key, value)?;
            check_vendor(&change.key, value)
        }
        Op::Delete => Ok(()),
        Op::Append => check_is_list(&change.key, "append"),
        Op::Subtract => check_is_list(&change.key, "subtract"),
    }
}

/// Checks that the key has the type LIST. `operation` is used in the error message.
fn check_is_list(key: &str, operation: &str) -> Result<(), ConfigError> {
    let Some(def) = defs::broker().find(|def| def.name == key) else {
        return Err(ConfigError::invalid(format!("Unknown config name: {key}")));
    };
    if def.kind != Kind::List {
        return Err(ConfigError::invalid(format!(
            "Config value {operation} is not allowed for config key: {key}"
        )));
    }

    Ok(())
}

/// Rejects settings of other distributions that prevent a start. Once stored, such a setting would
/// make the next start fail, and it cannot be deleted while the cluster is stopped.
fn check_vendor(key: &str, value: &str) -> Result<(), ConfigError> {
    match vendors::refusal(key, value) {
        Some(why) => Err(ConfigError::bad_request(format!("{key}: {why}"))),
        None => Ok(()),
    }
}

/// Validates each dynamic value on its own. Unlike [`validate_broker`], this does not depend on the
/// configuration file.
pub fn validate_broker_values(
    values: &BTreeMap<&str, &str>,
    is_per_broker: bool,
) -> Result<(), ConfigError> {
    reject_keys(
        values,
        is_read_only,
        "Cannot update these configs dynamically",
    )?;
    reject_keys(
        values,
        is_security_key,
        "These security configs can be dynamically updated only per-listener using the listener \
         prefix",
    )?;

    for (name, text) in values {
        validate_value(name, text).map_err(|error| ConfigError::bad_request(error.message))?;
    }

    if !is_per_broker {
        let why =
            "Cannot update these configs at default cluster level, broker id must be specified";
        reject_keys(values, is_per_broker_key, why)?;
    }

    Ok(())
}

/// Validates one value. Unknown keys, and read-only keys with a listener prefix, can have any
/// value.
fn validate_value(name: &str, text: &str) -> Result<(), ConfigError> {
    let def = defs::find(Scope::Broker, listener_base(name).unwrap_or(name));
    let Some(def) = def.filter(|def| !def.is_read_only()) else {
        return Ok(());
    };

    parse_value(def, text)?;

    // Ottla loads no Java classes, and always builds principals like Kafka's default class.
    let is_principal_builder = def.name == keys::PRINCIPAL_BUILDER_CLASS.name();
    if is_principal_builder && def.default.value() != Some(text) {
        let why = format!("Class {text} could not be found.");
        return Err(ConfigError::invalid_value(name, text, &why));
    }

    Ok(())
}

/// Validates the complete set of dynamic values of one broker, or of the cluster-wide default, and
/// returns the resulting effective configuration. `before` is the current effective configuration.
pub fn validate_broker(
    values: &BTreeMap<&str, &str>,
    is_per_broker: bool,
    before: &EffectiveConfig,
) -> Result<EffectiveConfig, ConfigError> {
    validate_broker_values(values, is_per_broker)?;

    let pairs = values.iter().map(|(name, text)| (*name, *text));
    let file = Arc::clone(before.node());
    let after = if is_per_broker {
        EffectiveConfig::unchecked(file, before.cluster_pairs(), pairs)
    } else {
        EffectiveConfig::unchecked(file, pairs, before.broker_pairs())
    };

    check_startup_rules(&after)?;
    check_kafka_change_rules(before, &after)?;
    check_ottla_change_rules(before, &after)?;

    Ok(after)
}

/// Checks the rules that also apply at startup.
fn check_startup_rules(after: &EffectiveConfig) -> Result<(), ConfigError> {
    let mut problems = check::value_rules(after);
    problems.extend(check::cordoned(after.node(), after));
    if let Some(error) = problems.first() {
        let why = &error.problem;
        return Err(ConfigError::bad_request(format!(
            "requirement failed: {why}"
        )));
    }

    match group_rules::problems(after).into_iter().next() {
        Some(error) => Err(ConfigError::bad_request(error.problem)),
        None => Ok(()),
    }
}

/// Checks Kafka's rules for dynamic changes.
fn check_kafka_change_rules(
    before: &EffectiveConfig,
    after: &EffectiveConfig,
) -> Result<(), ConfigError> {
    let problem = thread_pools_problem(before, after)
        .or_else(|| local_retention_problem(after))
        .or_else(|| remote_copy_lag_problem(after))
        .or_else(|| connection_limit_problem(before, after))
        .or_else(|| reporters_problem(before, after));
    let Some(why) = problem else { return Ok(()) };

    // Kafka's message contains the name of a Java exception. Ottla returns the same text,
    // because scripts may search for it.
    Err(ConfigError::bad_request(format!(
        "Invalid value org.apache.kafka.common.config.ConfigException: {why} for configuration \
         {INVALID_CHANGE}"
    )))
}

/// Checks the rules for dynamic changes that only Ottla has.
fn check_ottla_change_rules(
    before: &EffectiveConfig,
    after: &EffectiveConfig,
) -> Result<(), ConfigError> {
    match listeners_problem(before, after).or_else(|| next_start_problem(before, after)) {
        Some(why) => Err(ConfigError::bad_request(format!("{INVALID_CHANGE}: {why}"))),
        None => Ok(()),
    }
}

/// Returns an error that lists all forbidden keys, if there are any.
fn reject_keys(
    values: &BTreeMap<&str, &str>,
    is_forbidden: fn(&str) -> bool,
    why: &str,
) -> Result<(), ConfigError> {
    let names: Vec<&str> = values
        .keys()
        .copied()
        .filter(|name| is_forbidden(name))
        .collect();
    if names.is_empty() {
        return Ok(());
    }

    let message = format!("{why}: [{}]", names.join(", "));
    Err(ConfigError::bad_request(message))
}

fn is_read_only(name: &str) -> bool {
    defs::find(Scope::Broker, name).is_some_and(|def| def.is_read_only())
}

fn is_per_broker_key(name: &str) -> bool {
    match listener_base(name) {
        Some(base) => !is_cluster_listener_key(base),
        None => defs::find(Scope::Broker, name)
            .is_some_and(|def| def.update_mode == UpdateMode::PerBroker),
    }
}

/// Returns whether a listener key can be set in the cluster-wide default configuration.
pub(crate) fn is_cluster_listener_key(base: &str) -> bool {
    matches!(
        base,
        "max.connections" | "max.connection.creation.rate" | "num.network.threads"
    )
}

/// Returns whether the key can only be changed dynamically with a listener prefix.
pub(crate) fn is_security_key(name: &str) -> bool {
    matches!(
        name,
        "ssl.keystore.type"
            | "ssl.keystore.location"
            | "ssl.keystore.password"
            | "ssl.keystore.certificate.chain"
            | "ssl.keystore.key"
            | "ssl.key.password"
            | "ssl.truststore.type"
            | "ssl.truststore.location"
            | "ssl.truststore.password"
            | "ssl.truststore.certificates"
    )
}

/// As in Kafka, a single change can at most double or halve the size of a thread pool.
fn thread_pools_problem(before: &EffectiveConfig, after: &EffectiveConfig) -> Option<String> {
    const NETWORK: Key<i32> = keys::NUM_NETWORK_THREADS;
    let pools = [
        keys::NUM_IO_THREADS,
        NETWORK,
        keys::NUM_REPLICA_FETCHERS,
        keys::NUM_RECOVERY_THREADS_PER_DATA_DIR,
        keys::BACKGROUND_THREADS,
        keys::LOG_CLEANER_THREADS,
        keys::REMOTE_LOG_READER_THREADS,
        keys::REMOTE_LOG_MANAGER_COPIER_THREAD_POOL_SIZE,
        keys::REMOTE_LOG_MANAGER_EXPIRATION_THREAD_POOL_SIZE,
        keys::REMOTE_LOG_MANAGER_FOLLOWER_THREAD_POOL_SIZE,
    ];

    for key in pools {
        if let Some(why) = resize_problem(key, before.get(key), after.get(key)) {
            return Some(why);
        }
    }

    // Each listener has its own pool of network threads.
    after.node().listeners.all.iter().find_map(|listener| {
        let old = before.of_listener(&listener.name, NETWORK);
        let new = after.of_listener(&listener.name, NETWORK);
        resize_problem(NETWORK, old, new)
    })
}

fn resize_problem(key: Key<i32>, old: i32, new: i32) -> Option<String> {
    let violation = ResizeViolation::of(old, new)?;

    // Kafka words the errors of the log cleaner differently.
    if key.name() == keys::LOG_CLEANER_THREADS.name() {
        return Some(format!(
            "Log cleaner threads {}",
            violation.cleaner_rule(old)
        ));
    }

    let rule = violation.rule(old);
    Some(format!(
        "Dynamic thread count update validation failed for {key}={new}, value {rule}"
    ))
}

/// Reason why a thread pool cannot be resized.
#[derive(Clone, Copy)]
enum ResizeViolation {
    NoThreads,
    LessThanHalf,
    MoreThanDouble,
}

impl ResizeViolation {
    fn of(old: i32, new: i32) -> Option<Self> {
        if new == old {
            return None;
        }

        if new < 1 {
            Some(Self::NoThreads)
        } else if new < old / 2 {
            Some(Self::LessThanHalf)
        } else if new > old.saturating_mul(2) {
            Some(Self::MoreThanDouble)
        } else {
            None
        }
    }

    fn rule(self, old: i32) -> String {
        match self {
            Self::NoThreads => "should be at least 1".to_owned(),
            Self::LessThanHalf => format!("should be at least half the current value {old}"),
            Self::MoreThanDouble => {
                format!("should not be greater than double the current value {old}")
            }
        }
    }

    fn cleaner_rule(self, old: i32) -> String {
        match self {
            Self::NoThreads => self.rule(old),
            Self::LessThanHalf => {
                format!("cannot be reduced to less than half the current value {old}")
            }
            Self::MoreThanDouble => {
                format!("cannot be increased to more than double the current value {old}")
            }
        }
    }
}

/// Local retention must not exceed total retention.
fn local_retention_problem(after: &EffectiveConfig) -> Option<String> {
    let limits = [
        (
            keys::LOG_LOCAL_RETENTION_MS,
            keys::LOG_RETENTION_MS.name(),
            log_retention_ms(after),
        ),
        (
            keys::LOG_LOCAL_RETENTION_BYTES,
            keys::LOG_RETENTION_BYTES.name(),
            after.get(keys::LOG_RETENTION_BYTES),
        ),
    ];

    for (key, total_key, total) in limits {
        let local = after.get(key);
        let is_total_unlimited = total < 0;
        if is_total_unlimited || local == SAME_AS_TOTAL_RETENTION {
            continue;
        }

        // -1 means unlimited, which exceeds any limited total.
        let why = if local == -1 {
            format!("Value must not be -1 as {total_key} value is set as {total}.")
        } else if local > total {
            format!("Value must not be more than {total_key} property value: {total}")
        } else {
            continue;
        };
        return Some(format!(
            "Invalid value {local} for configuration {key}: {why}"
        ));
    }

    None
}

/// Segments must be copied to remote storage before the local retention ends (KIP-1241).
fn remote_copy_lag_problem(after: &EffectiveConfig) -> Option<String> {
    let retentions = [
        (
            keys::LOG_REMOTE_COPY_LAG_MS,
            keys::LOG_LOCAL_RETENTION_MS,
            log_retention_ms(after),
        ),
        (
            keys::LOG_REMOTE_COPY_LAG_BYTES,
            keys::LOG_LOCAL_RETENTION_BYTES,
            after.get(keys::LOG_RETENTION_BYTES),
        ),
    ];

    for (key, local_key, total) in retentions {
        let lag = after.get(key);
        let local = match after.get(local_key) {
            SAME_AS_TOTAL_RETENTION => total,
            local => local,
        };

        let is_local_limited = local >= 0;
        if is_local_limited && lag > local {
            return Some(format!(
                "Invalid value {lag} for configuration {key}: Value must not exceed {local_key} \
                 (effective value: {local})"
            ));
        }
    }

    None
}

/// Rejects connection limits of 0, because no client could connect to revert the change.
fn connection_limit_problem(before: &EffectiveConfig, after: &EffectiveConfig) -> Option<String> {
    for key in [keys::MAX_CONNECTIONS, keys::MAX_CONNECTION_CREATION_RATE] {
        for listener in &after.node().listeners.all {
            let old_limit = before.of_listener(&listener.name, key);
            let new_limit = after.of_listener(&listener.name, key);
            if new_limit == 0 && old_limit != 0 {
                return Some(format!("Invalid {key} 0"));
            }
        }
    }

    None
}

/// Ottla loads no Java classes, so any reporter other than the default is rejected as a class that
/// cannot be found.
fn reporters_problem(before: &EffectiveConfig, after: &EffectiveConfig) -> Option<String> {
    const KEY: Key<Vec<String>> = keys::METRIC_REPORTERS;

    let old = before.get(KEY);
    let new = after.get(KEY);
    let is_unknown = |name: &String| {
        name != "org.apache.kafka.common.metrics.JmxReporter" && !old.contains(name)
    };

    // The repeated word "class" is deliberate: Java prints a class as `class <name>`.
    new.iter().any(is_unknown).then(|| {
        format!(
            "Validation of dynamic config update of Set({KEY}) failed with class class \
             kafka.server.DynamicMetricsReporters"
        )
    })
}

/// Rejects changes of the listeners, which Ottla applies only at startup.
fn listeners_problem(before: &EffectiveConfig, after: &EffectiveConfig) -> Option<String> {
    let keys = [
        keys::LISTENERS.def,
        keys::LISTENER_SECURITY_PROTOCOL_MAP.def,
    ];
    let changed = keys
        .into_iter()
        .find(|key| before.value(key) != after.value(key))?
        .name;
    Some(format!("Ottla cannot change {changed} at runtime"))
}

/// Rejects security settings that would be invalid at the next start, when no client could log in
/// to revert the change. A problem that existed before the change does not block the change.
fn next_start_problem(before: &EffectiveConfig, after: &EffectiveConfig) -> Option<String> {
    let was_invalid = before.validated_start_config().is_err();
    if was_invalid {
        return None;
    }
    if let Err(error) = after.validated_start_config() {
        return Some(error.to_string());
    }

    // The node does start with an unusable dynamic `sasl.mechanism.inter.broker.protocol`, but it
    // ignores the value. A request must not introduce such a value either.
    let was_mechanism_ignored = before.ignored_inter_broker_mechanism().is_some();
    if was_mechanism_ignored {
        return None;
    }
    after
        .ignored_inter_broker_mechanism()
        .map(|error| error.to_string())
}

#[cfg(test)]
pub(super) mod tests {
    use ottla_base::ErrorCode;

    use super::*;
    use crate::broker::{BrokerConfig, Source};

    /// Effective configuration of a node with these values in its `server.properties`.
    pub(in crate::alter) fn effective(properties: &[(&str, &str)]) -> EffectiveConfig {
        let properties: Vec<_> = properties
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect();
        let source = Source {
            file: None,
            overrides: &properties,
            environment: &|_| None,
        };
        EffectiveConfig::of_file(Arc::new(BrokerConfig::load(&source).expect("a good file")))
    }

    fn refusal(own: &[(&str, &str)], is_per_broker: bool) -> String {
        let own = own.iter().copied().collect();
        let error = validate_broker(&own, is_per_broker, &effective(&[])).expect_err("a refusal");
        assert_eq!(error.code, ErrorCode::InvalidRequest);
        error.message
    }

    #[test]
    fn valid_changes_are_accepted() {
        let own = BTreeMap::from([
            ("log.retention.ms", "1000"),
            ("num.io.threads", "16"),
            ("my.own.key", "x"),
        ]);
        validate_broker(&own, false, &effective(&[])).expect("good");

        let own = BTreeMap::from([
            ("cordoned.log.dirs", "*"),
            ("listener.name.plaintext.ssl.keystore.location", "/k"),
        ]);
        validate_broker(&own, true, &effective(&[])).expect("good for one broker");
    }

    #[test]
    fn refusals() {
        assert_eq!(
            refusal(&[("num.partitions", "3"), ("node.id", "1")], true),
            "Cannot update these configs dynamically: [node.id, num.partitions]"
        );
        assert_eq!(
            refusal(&[("ssl.keystore.location", "/k")], true),
            "These security configs can be dynamically updated only per-listener using the \
             listener prefix: [ssl.keystore.location]"
        );
        assert_eq!(
            refusal(&[("log.retention.ms", "soon")], false),
            "Invalid value soon for configuration log.retention.ms: Not a number of type LONG"
        );
        assert_eq!(
            refusal(&[("cordoned.log.dirs", "*")], false),
            "Cannot update these configs at default cluster level, broker id must be specified: \
             [cordoned.log.dirs]"
        );
        assert_eq!(
            refusal(&[("num.io.threads", "17")], false),
            "Invalid value org.apache.kafka.common.config.ConfigException: Dynamic thread count \
             update validation failed for num.io.threads=17, value should not be greater than \
             double the current value 8 for configuration Invalid dynamic configuration"
        );
        assert!(
            refusal(&[("cordoned.log.dirs", "/nowhere")], true).contains("Missing entry: /nowhere")
        );
        assert!(
            refusal(&[("log.retention.ms", "0")], false)
                .starts_with("requirement failed: log.retention.ms must be")
        );
        assert_eq!(
            refusal(&[("principal.builder.class", "a.B")], true),
            "Invalid value a.B for configuration principal.builder.class: Class a.B could not be \
             found."
        );
        assert!(
            refusal(&[("listeners", "PLAINTEXT://:1")], true)
                .contains("cannot change listeners at runtime")
        );
    }

    #[test]
    fn refusals_of_kafkas_dynamic_parts() {
        // Error messages of Apache Kafka.
        for (key, value, expected) in [
            (
                "remote.log.reader.threads",
                "3",
                "value should be at least half the current value 10",
            ),
            (
                "remote.log.manager.follower.thread.pool.size",
                "5",
                "double the current value 2",
            ),
            (
                "listener.name.plaintext.num.network.threads",
                "100",
                "for num.network.threads=100, value",
            ),
            (
                "log.cleaner.threads",
                "5",
                "Log cleaner threads cannot be increased to more than double the current value 1",
            ),
            (
                "log.local.retention.ms",
                "-1",
                "for configuration log.local.retention.ms: Value must not be -1 as \
                 log.retention.ms value is set as 604800000.",
            ),
            ("max.connections", "0", "Invalid max.connections 0"),
            (
                "listener.name.plaintext.max.connections",
                "0",
                "Invalid max.connections 0",
            ),
            (
                "max.connection.creation.rate",
                "0",
                "Invalid max.connection.creation.rate 0",
            ),
            (
                "metric.reporters",
                "a.b.C",
                "update of Set(metric.reporters) failed",
            ),
        ] {
            let message = refusal(&[(key, value)], false);
            assert!(message.contains(expected), "{message}");
        }

        let jmx = BTreeMap::from([(
            "metric.reporters",
            "org.apache.kafka.common.metrics.JmxReporter",
        )]);
        validate_broker(&jmx, false, &effective(&[])).expect("the default");
    }

    #[test]
    fn the_remote_copy_lag_must_not_exceed_the_local_retention() {
        let too_late = refusal(&[("log.remote.copy.lag.ms", "604800001")], false);
        assert!(
            too_late
                .contains("must not exceed log.local.retention.ms (effective value: 604800000)")
        );

        let lag = ("log.remote.copy.lag.bytes", "10");
        let too_large = refusal(&[lag, ("log.local.retention.bytes", "9")], false);
        assert!(
            too_large.contains("must not exceed log.local.retention.bytes (effective value: 9)")
        );

        for retention in ["-2", "-1", "10"] {
            let own = BTreeMap::from([lag, ("log.local.retention.bytes", retention)]);
            validate_broker(&own, false, &effective(&[])).expect(retention);
        }
    }

    #[test]
    fn errors_do_not_reveal_the_values_of_config_providers() {
        let provider = [
            ("config.providers", "env"),
            (
                "config.providers.env.class",
                "org.apache.kafka.common.config.provider.EnvVarConfigProvider",
            ),
        ];
        let own = provider
            .into_iter()
            .chain([("log.retention.ms", "${env:PATH}")])
            .collect();

        let error = validate_broker(&own, true, &effective(&provider)).expect_err("not a number");
        assert!(
            error
                .message
                .starts_with("Invalid value ${env:PATH} for configuration log.retention.ms")
        );
    }

    #[test]
    fn lists_only_may_be_appended_to() {
        let op = |key: &str| {
            validate_broker_op(&Change {
                key: key.to_owned(),
                op: Op::Append,
                value: None,
            })
        };

        op("log.cleanup.policy").expect("a list");
        assert_eq!(
            op("nothing").expect_err("unknown").message,
            "Unknown config name: nothing"
        );
        assert_eq!(
            op("log.retention.ms").expect_err("not a list").message,
            "Config value append is not allowed for config key: log.retention.ms"
        );
    }
}
