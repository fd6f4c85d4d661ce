//! Parsing, validation and formatting of configuration values.
//!
//! Error messages are identical to Kafka's, so that scripts that search for them continue to work.
//! Numbers are trimmed as in Java. Lists are split at commas, and white space around the items is
//! removed.

use std::collections::HashSet;
use std::fmt::Display;
use std::str::FromStr;

use super::compound_values::{self, ShareOffsetReset};
use super::def::{ConfigDef, Kind, Valid};
use super::error::ConfigError;

/// A value that was validated against the definition of its key.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Boolean(bool),
    Int(i32),
    Short(i16),
    Long(i64),
    Double(f64),
    Text(String),
    List(Vec<String>),
}

impl Value {
    /// Formats the value as Kafka does: `1.0` for a double, comma-separated lists.
    pub fn to_text(&self) -> String {
        match self {
            Self::Boolean(value) => value.to_string(),
            Self::Int(value) => value.to_string(),
            Self::Short(value) => value.to_string(),
            Self::Long(value) => value.to_string(),
            Self::Double(value) => java_double(*value),
            Self::Text(value) => value.clone(),
            Self::List(values) => values.join(","),
        }
    }
}

/// Parses and validates a value.
pub fn parse_value(def: &ConfigDef, text: &str) -> Result<Value, ConfigError> {
    let mut value = parse_kind(def.name, def.kind, text)?;
    if removes_duplicates(def.valid)
        && let Value::List(items) = &mut value
    {
        let mut seen = HashSet::new();
        items.retain(|item| seen.insert(item.clone()));
    }

    check(def, &value)?;
    Ok(value)
}

const fn removes_duplicates(valid: Valid) -> bool {
    matches!(
        valid,
        Valid::Distinct | Valid::NonEmptyDistinct | Valid::ListOf(_) | Valid::NonEmptyListOf(_)
    )
}

/// Returns the unit of a number, from the suffix of its key.
pub(super) fn unit(def: &ConfigDef) -> Option<&'static str> {
    let is_number = matches!(
        def.kind,
        Kind::Int | Kind::Short | Kind::Long | Kind::Double
    );
    if !is_number {
        return None;
    }

    let (_, last) = def.name.rsplit_once('.')?;
    match last {
        "ms" => Some("milliseconds"),
        "seconds" => Some("seconds"),
        "minutes" => Some("minutes"),
        "hours" => Some("hours"),
        "bytes" => Some("bytes"),
        _ => None,
    }
}

/// Splits a list as Kafka does. An empty text is an empty list.
pub fn split_list(text: &str) -> Vec<String> {
    let text = java_trim(text);
    if text.is_empty() {
        return Vec::new();
    }

    // The class `\s` of Java's patterns.
    let is_space = |c: char| matches!(c, ' ' | '\t'..='\r');
    text.split(',')
        .map(|item| item.trim_matches(is_space).to_owned())
        .collect()
}

/// Parses a value according to its type, without checking the constraint of its key.
fn parse_kind(name: &str, kind: Kind, text: &str) -> Result<Value, ConfigError> {
    let trimmed = java_trim(text);
    let not_a_number =
        || ConfigError::invalid_value(name, text, &format!("Not a number of type {}", kind.name()));

    Ok(match kind {
        Kind::Boolean if trimmed.eq_ignore_ascii_case("true") => Value::Boolean(true),
        Kind::Boolean if trimmed.eq_ignore_ascii_case("false") => Value::Boolean(false),
        Kind::Boolean => {
            let why = "Expected value to be either true or false";
            return Err(ConfigError::invalid_value(name, text, why));
        }
        Kind::Int => Value::Int(parse_integer(trimmed).ok_or_else(not_a_number)?),
        Kind::Short => Value::Short(parse_integer(trimmed).ok_or_else(not_a_number)?),
        Kind::Long => Value::Long(parse_integer(trimmed).ok_or_else(not_a_number)?),
        Kind::Double => Value::Double(parse_double(trimmed).ok_or_else(not_a_number)?),
        Kind::List => Value::List(split_list(trimmed)),
        Kind::String | Kind::Class | Kind::Password => Value::Text(trimmed.to_owned()),
    })
}

/// Checks the constraint of a key.
fn check(def: &ConfigDef, value: &Value) -> Result<(), ConfigError> {
    let violation = match value {
        Value::Boolean(_) => None,
        Value::Short(number) => integer_violation(def.valid, i64::from(*number)),
        Value::Int(number) => integer_violation(def.valid, i64::from(*number)),
        Value::Long(number) => integer_violation(def.valid, *number),
        Value::Double(number) => double_violation(def.valid, *number),
        Value::Text(text) => text_violation(def, text),
        // Most errors about a list quote one item, not the whole value.
        Value::List(items) => return check_list(def, items),
    };

    match violation {
        Some(why) => Err(ConfigError::invalid_value(def.name, &value.to_text(), &why)),
        None => Ok(()),
    }
}

fn integer_violation(valid: Valid, number: i64) -> Option<String> {
    const DEFAULT_GZIP_LEVEL: i64 = -1;

    match valid {
        Valid::AtLeast(low) => range_violation(number, low, i64::MAX),
        Valid::Between(low, high) => range_violation(number, low, high),
        Valid::GzipLevel if number != DEFAULT_GZIP_LEVEL && !(1..=9).contains(&number) => {
            Some("Value must be between 1 and 9 or equal to -1".to_owned())
        }
        _ => None,
    }
}

fn double_violation(valid: Valid, number: f64) -> Option<String> {
    match valid {
        Valid::BetweenDouble(low, high) => range_violation(number, low, high),
        _ => None,
    }
}

fn range_violation<T: PartialOrd + Display>(number: T, low: T, high: T) -> Option<String> {
    if number < low {
        Some(format!("Value must be at least {low}"))
    } else if number > high {
        Some(format!("Value must be no more than {high}"))
    } else {
        None
    }
}

fn text_violation(def: &ConfigDef, text: &str) -> Option<String> {
    let equals_ignoring_case = |name: &&str| name.eq_ignore_ascii_case(text);

    match def.valid {
        Valid::OneOf(names) if !names.contains(&text) => Some(must_be_one_of(names)),
        Valid::OneOfIgnoringCase(names) if !names.iter().any(equals_ignoring_case) => {
            let names = names.join(", ");
            Some(format!("String must be one of (case insensitive): {names}"))
        }
        Valid::NonEmpty if text.is_empty() => Some("String must be non-empty".to_owned()),
        Valid::ShareOffsetReset if ShareOffsetReset::parse(text).is_none() => Some(format!(
            "Invalid value `{text}` for configuration {}. The value must be either 'earliest', \
             'latest' or of the format 'by_duration:<PnDTnHnMn.nS>'.",
            def.name
        )),
        _ => None,
    }
}

fn must_be_one_of(names: &[&str]) -> String {
    format!("String must be one of: {}", names.join(", "))
}

fn check_list(def: &ConfigDef, items: &[String]) -> Result<(), ConfigError> {
    let name = def.name;

    match def.valid {
        Valid::NonEmptyDistinct if items.is_empty() => {
            Err(empty_list_error(name, "any non-empty value"))
        }
        Valid::NonEmptyListOf(allowed) if items.is_empty() => {
            Err(empty_list_error(name, &format!("[{}]", allowed.join(", "))))
        }
        Valid::Distinct | Valid::NonEmptyDistinct => check_items(name, items, None),
        Valid::ListOf(allowed) | Valid::NonEmptyListOf(allowed) => {
            check_items(name, items, Some(allowed))
        }
        Valid::ThrottledReplicas => check_throttled_replicas(name, items),
        Valid::Voters => compound_values::check_voters(name, items),
        Valid::HostPorts => compound_values::check_host_ports(name, items),
        _ => Ok(()),
    }
}

fn empty_list_error(name: &str, valid: &str) -> ConfigError {
    ConfigError::invalid(format!(
        "Configuration '{name}' must not be empty. Valid values include: {valid}"
    ))
}

/// Checks that no item is empty, and that each one is in `allowed` if there is such a list.
fn check_items(name: &str, items: &[String], allowed: Option<&[&str]>) -> Result<(), ConfigError> {
    for item in items {
        if item.is_empty() {
            return Err(ConfigError::invalid(format!(
                "Configuration '{name}' values must not be empty."
            )));
        }
        if let Some(allowed) = allowed
            && !allowed.contains(&item.as_str())
        {
            return Err(ConfigError::invalid_value(
                name,
                item,
                &must_be_one_of(allowed),
            ));
        }
    }

    Ok(())
}

fn check_throttled_replicas(name: &str, items: &[String]) -> Result<(), ConfigError> {
    if compound_values::is_throttled_replicas(items) {
        return Ok(());
    }

    let list = format!("[{}]", items.join(", "));
    let why = format!(
        "{name} must be the literal '*' or a list of replicas in the following format: {}",
        Valid::ThrottledReplicas
    );
    Err(ConfigError::invalid_value(name, &list, &why))
}

/// Java's `String.trim`: removes all characters up to and including the space character (U+0020).
/// Rust's `trim` also removes Unicode spaces, so two user names that differ only in a trailing
/// no-break space would become the same principal.
pub fn java_trim(text: &str) -> &str {
    text.trim_matches(|c: char| c <= ' ')
}

/// As in Java, full-width digits are accepted. East Asian input methods can produce them.
fn parse_integer<T: FromStr>(text: &str) -> Option<T> {
    let ascii = |c: char| match c {
        '\u{ff10}'..='\u{ff19}' => char::from_digit(c as u32 - 0xff10, 10).unwrap_or(c),
        other => other,
    };

    text.parse()
        .ok()
        .or_else(|| text.chars().map(ascii).collect::<String>().parse().ok())
}

/// Java's `Double.parseDouble`, without hexadecimal numbers. Unlike in Rust, the number can have
/// the suffix `f` or `d`, and `NaN` and `Infinity` are only accepted in this spelling.
fn parse_double(text: &str) -> Option<f64> {
    let unsigned = text.trim_start_matches(['+', '-']);
    if matches!(unsigned, "NaN" | "Infinity") {
        return text.parse().ok();
    }
    if !unsigned.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
        return None;
    }

    let digits = text.strip_suffix(['f', 'F', 'd', 'D']).unwrap_or(text);
    digits.parse().ok()
}

/// Java's `Double.toString`: at least one decimal place, and an exponent for values below 1e-3 and
/// from 1e7.
fn java_double(value: f64) -> String {
    if value.is_nan() {
        return "NaN".to_owned();
    }
    if value.is_infinite() {
        let sign = if value < 0.0 { "-" } else { "" };
        return format!("{sign}Infinity");
    }

    let needs_no_exponent = value == 0.0 || (1e-3..1e7).contains(&value.abs());
    if needs_no_exponent {
        return if value.fract() == 0.0 {
            format!("{value:.1}")
        } else {
            value.to_string()
        };
    }

    let text = format!("{value:e}");
    match text.split_once('e') {
        Some((digits, exponent)) if digits.contains('.') => format!("{digits}E{exponent}"),
        Some((digits, exponent)) => format!("{digits}.0E{exponent}"),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::super::defs;
    use super::*;

    fn message(scope: &[ConfigDef], name: &str, text: &str) -> String {
        let def = scope
            .iter()
            .find(|def| def.name == name)
            .expect("a known key");
        parse_value(def, text).expect_err("a refusal").message
    }

    #[test]
    fn refusals_are_worded_as_kafkas() {
        let broker = |name, text| message(&defs::broker().copied().collect::<Vec<_>>(), name, text);
        let topic = |name, text| message(defs::TOPIC, name, text);

        assert_eq!(
            topic("retention.ms", "soon"),
            "Invalid value soon for configuration retention.ms: Not a number of type LONG"
        );
        assert_eq!(
            topic("segment.bytes", "14"),
            "Invalid value 14 for configuration segment.bytes: Value must be at least 1048576"
        );
        assert_eq!(
            topic("min.cleanable.dirty.ratio", "1.5"),
            "Invalid value 1.5 for configuration min.cleanable.dirty.ratio: Value must be no more \
             than 1"
        );
        assert_eq!(
            topic("cleanup.policy", "shred"),
            "Invalid value shred for configuration cleanup.policy: String must be one of: \
             compact, delete"
        );
        assert_eq!(
            topic("compression.gzip.level", "0"),
            "Invalid value 0 for configuration compression.gzip.level: Value must be between 1 \
             and 9 or equal to -1"
        );
        assert_eq!(
            topic("preallocate", "yes"),
            "Invalid value yes for configuration preallocate: Expected value to be either true or \
             false"
        );
        assert_eq!(
            broker("process.roles", ""),
            "Configuration 'process.roles' must not be empty. Valid values include: [broker, \
             controller]"
        );
    }

    #[test]
    fn duplicate_list_entries_are_removed() {
        let def = defs::find(defs::Scope::Topic, "cleanup.policy").expect("a known key");
        assert_eq!(
            parse_value(def, "delete, compact,delete")
                .expect("a list")
                .to_text(),
            "delete,compact"
        );
    }

    #[test]
    fn lists_lose_the_space_around_commas() {
        assert_eq!(split_list(" a , b,c "), ["a", "b", "c"]);
        assert_eq!(split_list("  "), Vec::<String>::new());
    }

    #[test]
    fn numbers_are_read_as_java_reads_them() {
        let read = |name: &str, text: &str| {
            let def = defs::find(defs::Scope::Topic, name).expect("a known key");
            parse_value(def, text).ok().map(|value| value.to_text())
        };

        for (text, expected) in [
            ("１2", Some("12")),
            ("+5", Some("5")),
            ("１f", None),
            ("1_000", None),
        ] {
            assert_eq!(read("retention.ms", text).as_deref(), expected, "{text}");
        }

        for (text, expected) in [
            ("1f", Some("1.0")),
            (".5D", Some("0.5")),
            ("5e-1d", Some("0.5")),
            ("1ff", None),
            ("f", None),
            ("inf", None),
            ("１", None),
        ] {
            assert_eq!(
                read("min.cleanable.dirty.ratio", text).as_deref(),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn doubles_print_as_java_prints_them() {
        for (value, text) in [
            (0.5, "0.5"),
            (1.0, "1.0"),
            (f64::MAX, "1.7976931348623157E308"),
            (1e7, "1.0E7"),
            (0.0005, "5.0E-4"),
        ] {
            assert_eq!(java_double(value), text);
        }
    }
}
