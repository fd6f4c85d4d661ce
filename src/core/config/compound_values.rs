//! Parsers for structured values: addresses, voters, throttled replicas and durations.

pub use ottla_base::listener::split_host_port;

use super::error::ConfigError;

/// One entry of `controller.quorum.voters`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    pub id: i32,
    pub host: String,
    pub port: u16,
}

/// Parses `id@host:port`.
pub fn parse_voter(text: &str) -> Option<Voter> {
    let (id, address) = text.split_once('@')?;
    let (host, port) = split_host_port(address)?;
    Some(Voter {
        id: id.parse().ok()?,
        host: host.to_owned(),
        port,
    })
}

pub(super) fn check_voters(name: &str, items: &[String]) -> Result<(), ConfigError> {
    match items.iter().find(|item| parse_voter(item).is_none()) {
        None => Ok(()),
        Some(item) => {
            let why = "Each entry should be in the form `{id}@{host}:{port}`.";
            Err(ConfigError::invalid_value(name, item, why))
        }
    }
}

pub(super) fn check_host_ports(name: &str, items: &[String]) -> Result<(), ConfigError> {
    match items.iter().find(|item| split_host_port(item).is_none()) {
        None => Ok(()),
        Some(item) => {
            let why = "Each entry should be in the form \"{host}:{port}\"";
            Err(ConfigError::invalid_value(name, item, why))
        }
    }
}

/// Returns whether the value is `*` or a list of `partition:broker` pairs. Empty items are ignored.
pub(super) fn is_throttled_replicas(items: &[String]) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let is_pair = |item: &String| {
        item.is_empty()
            || item
                .split_once(':')
                .is_some_and(|(partition, broker)| is_number(partition) && is_number(broker))
    };
    items.concat() == "*" || items.iter().all(is_pair)
}

/// Initial offset of a share group in a partition without stored state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShareOffsetReset {
    Earliest,
    Latest,
    /// The first record that is not older than this duration.
    ByDuration {
        duration_ms: i64,
    },
}

impl ShareOffsetReset {
    /// Parses `earliest`, `latest`, or `by_duration:` followed by a duration.
    pub fn parse(text: &str) -> Option<Self> {
        match text.to_ascii_lowercase().as_str() {
            "earliest" => Some(Self::Earliest),
            "latest" => Some(Self::Latest),
            other => {
                let duration_ms = java_duration_ms(other.strip_prefix("by_duration:")?)?;
                (duration_ms >= 0).then_some(Self::ByDuration { duration_ms })
            }
        }
    }
}

/// Parses `PnDTnHnMn.nS` to milliseconds, with the grammar of Java's `Duration.parse`. Unlike in
/// ISO 8601, each number can have a sign, only seconds can have a fraction, and there are no weeks,
/// months or years.
pub fn java_duration_ms(text: &str) -> Option<i64> {
    let text = text.to_ascii_uppercase();
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let text = text
        .strip_prefix(['-', '+'])
        .unwrap_or(&text)
        .strip_prefix('P')?;
    if text.is_empty() || text.ends_with('T') {
        return None;
    }

    let (date, time) = text.split_once('T').unwrap_or((text, ""));
    let (days, after_days) = split_count(date, 'D')?;
    if !after_days.is_empty() {
        return None;
    }

    let (hours, after_hours) = split_count(time, 'H')?;
    let (minutes, after_minutes) = split_count(after_hours, 'M')?;
    let seconds_as_nanos = match after_minutes {
        "" => 0,
        seconds => seconds_to_nanos(seconds.strip_suffix('S')?)?,
    };

    let whole_seconds = days * 86_400 + hours * 3600 + minutes * 60;
    let nanos = whole_seconds * 1_000_000_000 + seconds_as_nanos;
    i64::try_from(sign * nanos / 1_000_000).ok()
}

/// Returns the number before `unit` and the text after it. The number is 0 if the text does not
/// have the unit.
fn split_count(text: &str, unit: char) -> Option<(i128, &str)> {
    let Some((count, rest)) = text.split_once(unit) else {
        return Some((0, text));
    };

    let count: i64 = count.parse().ok()?;
    Some((i128::from(count), rest))
}

/// Parses seconds with up to nine decimal places.
fn seconds_to_nanos(text: &str) -> Option<i128> {
    let (seconds, fraction) = text.split_once(['.', ',']).unwrap_or((text, ""));
    if seconds.parse::<i64>().is_err() || fraction.len() > 9 {
        return None;
    }

    // With the fraction padded to nine digits, the digits together are the number of nanoseconds.
    format!("{seconds}{fraction:0<9}").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses() {
        assert_eq!(split_host_port("kafka-1:9093"), Some(("kafka-1", 9093)));
        assert_eq!(split_host_port("[::1]:9093"), Some(("::1", 9093)));
        assert_eq!(split_host_port("PLAINTEXT://h:1"), Some(("h", 1)));
        assert_eq!(split_host_port("h:"), None);
        assert_eq!(split_host_port("h"), None);
        assert_eq!(split_host_port("a b:1"), None);
    }

    #[test]
    fn throttled_replicas() {
        let fits = |text: &str| is_throttled_replicas(&super::super::value::split_list(text));
        assert!(fits("") && fits("*") && fits("0:1,2:3") && fits("0:1,"));
        assert!(!fits("0") && !fits("a:b") && !fits("0:1,*"));
    }

    #[test]
    fn durations_are_parsed_as_by_java() {
        for (text, expected) in [
            ("P1D", 86_400_000),
            ("PT1H30M", 5_400_000),
            ("-PT1H", -3_600_000),
            ("P2DT0.5S", 172_800_500),
            ("pt0s", 0),
            ("+PT+1,5S", 1500),
            ("PT1.S", 1000),
            ("PT-0.5S", -500),
            ("-PT-6H+3M", 21_420_000),
        ] {
            assert_eq!(java_duration_ms(text), Some(expected), "{text}");
        }

        let invalid = "1h P PT P1DT P1H P1W P1M P1Y PT1.5H PT1M1H PT.5S PT1.-5S PT0.1234567890S \
                       PTinfS P106751991167DT24H";
        for text in invalid.split(' ') {
            assert_eq!(java_duration_ms(text), None, "{text}");
        }
    }

    #[test]
    fn share_offset_resets() {
        let by_duration = |duration_ms| Some(ShareOffsetReset::ByDuration { duration_ms });
        for (text, expected) in [
            ("latest", Some(ShareOffsetReset::Latest)),
            ("EARLIEST", Some(ShareOffsetReset::Earliest)),
            ("by_duration:P1D", by_duration(86_400_000)),
            ("by_duration:PT0.5S", by_duration(500)),
            ("by_duration:PT1.0625S", by_duration(1062)),
            ("by_duration:P2DT3H4M", by_duration(183_840_000)),
            ("", None),
            ("none", None),
            ("by_duration:", None),
            ("by_duration:P", None),
            ("by_duration:PT", None),
            ("by_duration:PTS", None),
            ("by_duration:-PT1S", None),
            ("by_duration:1D", None),
            ("by_duration:P99999999999999999D", None),
        ] {
            assert_eq!(ShareOffsetReset::parse(text), expected, "{text}");
        }
    }
}
