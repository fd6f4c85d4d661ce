//! Validation of new values of the balancer's keys.
//!
//! A key is either a setting or a directive. A directive holds state, such as a request to drain a
//! broker. Its data is in its name, so its value is only `true`. The directive that permits
//! stopping a node for maintenance has its expiry time as the value.

use ottla_pattern::{JavaPattern, Limits};

use super::{BalancerSettings, Directive, Maintenance};
use crate::error::ConfigError;

/// Validates a value that a request sets for one broker or for the cluster-wide default. The error
/// is INVALID_CONFIG.
///
/// Stored values are never validated, because Apache Kafka's controller accepts any.
pub fn validate(name: &str, value: &str, is_per_broker: bool) -> Result<(), ConfigError> {
    let directive = Directive::parse(name);
    let checked = match &directive {
        Some(directive) => check_directive_value(directive, value),
        None => check_setting(name, value),
    };
    checked.map_err(|why| ConfigError::invalid_value(name, value, &why))?;

    // These directives record a throttle or a cordoned log directory that the balancer has set on
    // one broker, and are stored with that broker. All other keys apply to the whole cluster.
    let is_broker_key = matches!(
        directive,
        Some(Directive::OwnsRate(..) | Directive::OwnsCordon(_))
    );
    if is_broker_key && !is_per_broker {
        let why = format!("{name} can only be set for a single broker.");
        return Err(ConfigError::invalid(why));
    }
    if !is_broker_key && is_per_broker {
        let why = format!("{name} can only be set as the default of all brokers.");
        return Err(ConfigError::invalid(why));
    }

    Ok(())
}

fn check_directive_value(directive: &Directive, value: &str) -> Result<(), String> {
    if matches!(directive, Directive::Maintenance(_)) {
        if Maintenance::parse(value).is_none() {
            return Err("expected the expiry time in milliseconds since 1970".to_owned());
        }
    } else if value != Directive::VALUE {
        return Err("expected true; delete the key to remove its effect".to_owned());
    }

    Ok(())
}

fn check_setting(name: &str, value: &str) -> Result<(), String> {
    let mut settings = BalancerSettings::default();
    settings.set(name, value)?;

    // `set` validates all settings except `exclude.topics`, which it stores without compiling it.
    // If another setting was set, the pattern is still the empty default, which is valid.
    match JavaPattern::whole(&settings.exclude_topics, Limits::NAMES) {
        Ok(_) => Ok(()),
        Err(error) => Err(format!("not a regular expression: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balancer::PREFIX;

    #[test]
    fn names_values_and_resources_are_validated() {
        for (name, value, is_per_broker, error) in [
            ("drain.4", "true", false, ""),
            ("auto", "disks, racks", false, ""),
            ("exclude.topics", "(?!test-).*", false, ""),
            ("maintenance.4", "17", false, ""),
            ("maintenance.4", "17,allow-unavailable", false, ""),
            ("owns.cordon.2a", "true", true, ""),
            (
                "owns.cordon.2a",
                "true",
                false,
                "only be set for a single broker",
            ),
            ("drain.4", "true", true, "only be set as the default"),
            ("rate", "5", true, "only be set as the default"),
            ("paused", "false", false, "delete the key"),
            ("maintenance.4", "1h", false, "expiry time"),
            ("drain.four", "true", false, "no such setting"),
            ("rate", "0", false, "expected a number"),
            ("exclude.topics", "(", false, "not a regular expression"),
        ] {
            let result = validate(&format!("{PREFIX}{name}"), value, is_per_broker);
            if error.is_empty() {
                assert_eq!(result, Ok(()), "{name}={value}");
            } else {
                let message = result.expect_err(name).message;
                assert!(message.contains(error), "{name}={value}: {message}");
            }
        }
    }
}
