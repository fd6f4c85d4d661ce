//! Consumer settings.

use std::time::Duration;

use ottla_config::{ClientConfig, SettingError, ShareOffsetReset, StartError};

use crate::{ClientError, Isolation, Position};

/// Consumer settings, with the keys and defaults of Kafka's Java consumer.
#[derive(Clone, Debug)]
pub struct ConsumerSettings {
    /// `isolation.level`
    pub isolation: Isolation,
    /// Start position if there is no committed offset or the offset is out of range. With `None`,
    /// the consumer fails instead. `auto.offset.reset`
    pub reset: Option<Position>,
    /// `fetch.max.wait.ms`
    pub max_wait_ms: i32,
    /// `fetch.min.bytes`
    pub min_bytes: i32,
    /// `fetch.max.bytes`
    pub max_bytes: i32,
    /// `max.partition.fetch.bytes`
    pub partition_bytes: i32,
}

impl ConsumerSettings {
    pub fn new(config: &ClientConfig) -> Result<Self, ClientError> {
        let number = |key, default| config.number(key, default).map_err(StartError::from);
        let invalid = |key, message: &str| {
            let error = SettingError::new(key, message.to_owned());
            StartError::from(config.locate(error))
        };

        let isolation = match config.get("isolation.level") {
            None | Some("read_uncommitted") => Isolation::ReadUncommitted,
            Some("read_committed") => Isolation::ReadCommitted,
            Some(_) => {
                let expected = "expected read_uncommitted or read_committed";
                return Err(invalid("isolation.level", expected).into());
            }
        };

        let strategy = config.get("auto.offset.reset").map_or("latest", str::trim);
        // Reuse the parser for share groups, which have the same strategies except for `none`
        // (KIP-1106).
        let reset = match ShareOffsetReset::parse(strategy) {
            Some(ShareOffsetReset::Earliest) => Some(Position::Earliest),
            Some(ShareOffsetReset::Latest) => Some(Position::Latest),
            Some(ShareOffsetReset::ByDuration { duration_ms }) => Some(Position::Age(duration_ms)),
            None if strategy == "none" => None,
            None => {
                let expected =
                    "expected earliest, latest, none, or by_duration: with a duration such as PT1H";
                return Err(invalid("auto.offset.reset", expected).into());
            }
        };

        Ok(Self {
            isolation,
            reset,
            max_wait_ms: number("fetch.max.wait.ms", 500)?,
            min_bytes: number("fetch.min.bytes", 1)?,
            max_bytes: number("fetch.max.bytes", 50 << 20)?,
            partition_bytes: number("max.partition.fetch.bytes", 1 << 20)?,
        })
    }

    /// Returns `fetch.max.wait.ms`. A negative value counts as zero.
    pub(super) fn max_wait(&self) -> Duration {
        Duration::from_millis(u64::try_from(self.max_wait_ms).unwrap_or(0))
    }
}
