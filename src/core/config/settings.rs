//! Typed access to configuration values, and the defaults that topics and groups inherit from the
//! broker.

use super::def::ConfigDef;
use super::defs::{self, Scope};
use super::keys::{self, Broker, Key};
use super::synonyms;
use super::value::{Value, parse_value};

/// A source of configuration values for resources of type `R`: the startup configuration, the
/// effective configuration, or the settings of a topic, group or client-metrics subscription.
pub trait Settings<R = Broker> {
    /// Returns the untyped effective value, or `None` if the key has no value.
    fn value(&self, def: &ConfigDef) -> Option<Value>;

    /// Returns the effective value. It cannot fail, because values are validated when they are set.
    fn get<T: FromValue>(&self, key: Key<T, R>) -> T {
        T::from_value(self.value(key.def))
    }
}

/// The Rust type of a key's values.
pub trait FromValue {
    /// Converts a value that was parsed with the definition of a key of this type. A missing value
    /// becomes `None`, or the type's default if the type is not an `Option`, such as an empty list.
    fn from_value(value: Option<Value>) -> Self;
}

macro_rules! from_value {
    ($($variant:ident => $type:ty,)*) => {$(
        impl FromValue for $type {
            fn from_value(value: Option<Value>) -> Self {
                match value {
                    Some(Value::$variant(value)) => value,
                    _ => Self::default(),
                }
            }
        }
    )*};
}

from_value! {
    Boolean => bool,
    Short => i16,
    Int => i32,
    Long => i64,
    Double => f64,
    List => Vec<String>,
}

impl FromValue for String {
    fn from_value(value: Option<Value>) -> Self {
        match value {
            Some(Value::Text(text)) => text,
            // `streams.assignor.name` is a string, but inherits its default from a broker key that
            // is a list.
            Some(other) => other.to_text(),
            None => Self::new(),
        }
    }
}

impl<T: FromValue> FromValue for Option<T> {
    fn from_value(value: Option<Value>) -> Self {
        value.is_some().then(|| T::from_value(value))
    }
}

const MINUTE_MS: i64 = 60 * 1000;
const HOUR_MS: i64 = 60 * MINUTE_MS;

/// Retention time of segments, from the three `log.retention.*` keys with different units. −1 means
/// unlimited.
pub(super) fn log_retention_ms(broker: &impl Settings) -> i64 {
    let retention_ms = if let Some(ms) = broker.get(keys::LOG_RETENTION_MS) {
        ms
    } else if let Some(minutes) = broker.get(keys::LOG_RETENTION_MINUTES) {
        i64::from(minutes) * MINUTE_MS
    } else {
        i64::from(broker.get(keys::LOG_RETENTION_HOURS)) * HOUR_MS
    };

    // All negative values mean unlimited.
    retention_ms.max(-1)
}

/// Age at which the active segment is rolled, from `log.roll.ms` or `log.roll.hours`.
pub(super) fn log_roll_ms(broker: &impl Settings) -> i64 {
    let hours = || i64::from(broker.get(keys::LOG_ROLL_HOURS)) * HOUR_MS;
    broker.get(keys::LOG_ROLL_MS).unwrap_or_else(hours)
}

/// Maximum jitter of the roll time, from `log.roll.jitter.ms` or `log.roll.jitter.hours`.
pub(super) fn log_roll_jitter_ms(broker: &impl Settings) -> i64 {
    let hours = || i64::from(broker.get(keys::LOG_ROLL_JITTER_HOURS)) * HOUR_MS;
    broker.get(keys::LOG_ROLL_JITTER_MS).unwrap_or_else(hours)
}

/// Maximum time between flushes. The default is the interval of the flush scheduler.
fn log_flush_interval_ms(broker: &impl Settings) -> i64 {
    let scheduler = || broker.get(keys::LOG_FLUSH_SCHEDULER_INTERVAL_MS);
    broker
        .get(keys::LOG_FLUSH_INTERVAL_MS)
        .unwrap_or_else(scheduler)
}

/// Parses a value, or returns the default of the key. Invalid values are treated as not set: values
/// are validated when they are set, so an invalid one can only come from the metadata of a newer
/// version.
pub(super) fn value_or_default(def: &ConfigDef, text: Option<&str>) -> Option<Value> {
    let parsed = text.and_then(|text| parse_value(def, text).ok());
    parsed.or_else(|| parse_value(def, def.default.value()?).ok())
}

/// Returns the value of a topic key that the topic does not override.
pub(super) fn topic_default(broker: &impl Settings, def: &ConfigDef) -> Option<Value> {
    match def.name {
        // Each of these defaults can come from several broker keys.
        "retention.ms" => Some(Value::Long(log_retention_ms(broker))),
        "segment.ms" => Some(Value::Long(log_roll_ms(broker))),
        "segment.jitter.ms" => Some(Value::Long(log_roll_jitter_ms(broker))),
        "flush.ms" => Some(Value::Long(log_flush_interval_ms(broker))),
        name => match synonyms::topic_default(name) {
            Some(broker_key) => broker.value(defs::find(Scope::Broker, broker_key)?),
            None => value_or_default(def, None),
        },
    }
}

/// Returns the value of a group key that the group does not override.
pub(super) fn group_default(broker: &impl Settings, def: &ConfigDef) -> Option<Value> {
    match synonyms::group_default(def.name) {
        Some(broker_key) => broker.value(defs::find(Scope::Broker, &broker_key)?),
        None => value_or_default(def, None),
    }
}

#[cfg(test)]
mod tests {
    use std::mem::discriminant;

    use super::*;
    use crate::test_config;

    /// The compiler cannot check this, because the broker key is found by name.
    #[test]
    fn inherited_values_have_the_type_of_their_key() {
        let broker = test_config::load(&[], &[], None).expect("the defaults");
        let topics = defs::all(Scope::Topic).map(|def| (def, topic_default(&broker, def)));
        let groups = defs::all(Scope::Group).map(|def| (def, group_default(&broker, def)));

        for (def, inherited) in topics.chain(groups) {
            if let Some(own) = value_or_default(def, None) {
                let inherited = inherited.as_ref().map(discriminant);
                assert_eq!(inherited, Some(discriminant(&own)), "{}", def.name);
            }
        }
    }
}
