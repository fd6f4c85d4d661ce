//! Validation of changes to client-metrics subscriptions (KIP-714).

use std::collections::BTreeMap;

use ottla_pattern::{JavaPattern, Limits};

use crate::defs::{self, Scope};
use crate::error::ConfigError;
use crate::value::{Value, parse_value, split_list};

/// Allowed values of `interval.ms`.
const INTERVAL_MS: std::ops::RangeInclusive<i32> = 100..=3_600_000;

/// The properties of a client that an entry of `match` can select.
const PROPERTIES: &[&str] = &[
    "client_instance_id",
    "client_id",
    "client_software_name",
    "client_software_version",
    "client_source_address",
    "client_source_port",
];

/// Limits the work that a telemetry request can cause, because it may have to compile the patterns
/// of all subscriptions.
const PATTERN_LIMITS: Limits = Limits {
    program_bytes: 128 << 10,
    backtracks: 10_000,
};

/// Validates the complete set of values of a subscription.
pub fn validate_client_metrics(
    name: &str,
    values: &BTreeMap<&str, &str>,
) -> Result<(), ConfigError> {
    if name.is_empty() {
        return Err(ConfigError::bad_request("Subscription name can't be empty"));
    }

    // An unknown key is reported before any invalid value.
    for key in values.keys() {
        if defs::find(Scope::ClientMetrics, key).is_none() {
            return Err(ConfigError::bad_request(format!(
                "Unknown client metrics configuration: {key}"
            )));
        }
    }

    for (key, text) in values {
        let Some(def) = defs::find(Scope::ClientMetrics, key) else {
            continue;
        };
        match (*key, parse_value(def, text)?) {
            ("interval.ms", Value::Int(interval_ms)) if !INTERVAL_MS.contains(&interval_ms) => {
                return Err(ConfigError::bad_request(format!(
                    "Invalid value {interval_ms} for interval.ms, interval must be between 100 \
                     and 3600000 (1 hour)"
                )));
            }
            ("match", _) => {
                for entry in split_list(text) {
                    check_pattern(&entry)?;
                }
            }
            _ => {}
        }
    }

    Ok(())
}

/// Compiles the pattern of a `match` entry; it has to match the whole value. `None` if it is
/// invalid or too large.
pub fn pattern_of(text: &str) -> Option<JavaPattern> {
    JavaPattern::whole(text.trim(), PATTERN_LIMITS).ok()
}

/// Checks an entry of `match`, which has the form `property=pattern` with only one equals sign.
fn check_pattern(text: &str) -> Result<(), ConfigError> {
    let (property, pattern) = text.split_once('=').unwrap_or_default();
    let is_valid = PROPERTIES.contains(&property.trim())
        && !pattern.is_empty()
        && !pattern.contains('=')
        && pattern_of(pattern).is_some();

    if is_valid {
        Ok(())
    } else {
        Err(ConfigError::invalid(format!(
            "Illegal client matching pattern: {text}"
        )))
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::ErrorCode;

    use super::*;

    fn check(own: &[(&str, &str)]) -> Result<(), ConfigError> {
        validate_client_metrics("sub", &own.iter().copied().collect())
    }

    #[test]
    fn subscriptions() {
        check(&[("metrics", "org.apache.kafka.,*"), ("interval.ms", "100")]).expect("good");
        check(&[(
            "match",
            "client_id=app-.*,client_software_name=apache-kafka-java",
        )])
        .expect("good");
        check(&[("match", r"client_id=(?!test)[\w-.]+")]).expect("Java syntax");

        let refusal = check(&[("interval.ms", "99")]).expect_err("a refusal");
        assert_eq!(refusal.code, ErrorCode::InvalidRequest);

        let refusal = check(&[("match", "client=1")]).expect_err("a refusal");
        assert_eq!(
            (refusal.code, refusal.message.as_str()),
            (
                ErrorCode::InvalidConfig,
                "Illegal client matching pattern: client=1"
            )
        );
        assert!(check(&[("match", "client_id=(")]).is_err());
        assert!(
            check(&[("match", "client_id=(?:.?){5000}x")]).is_err(),
            "too large"
        );
        assert!(check(&[("match", "client_id=a=b")]).is_err());

        assert_eq!(
            check(&[("push", "1")]).expect_err("a refusal").message,
            "Unknown client metrics configuration: push"
        );
        assert!(validate_client_metrics("", &BTreeMap::new()).is_err());
    }
}
