//! Producer settings, read from the config keys of Kafka's Java producer.

use std::time::Duration;

use ottla_config::{ClientConfig, SettingError, StartError};
use ottla_storage::batch::{Codec, Compression};

use crate::ClientError;

/// Default of `batch.size`. It is larger than Kafka's 16 KiB, because large batches need fewer
/// requests. Batches do not wait until they are full, so only busy partitions have large ones.
const BATCH_BYTES: usize = 256 << 10;

/// Settings of a [`crate::Producer`].
#[derive(Clone, Debug)]
pub struct ProducerSettings {
    /// Required acknowledgements: 0 for none, 1 for the leader, or −1 for all in-sync replicas.
    /// `acks`
    pub acks: i16,
    pub compression: Compression,

    /// Maximum size of a batch before compression, unless a single record is larger. `batch.size`
    pub batch_bytes: usize,
    /// Time that a batch waits for more records. `linger.ms`; 0 by default
    pub linger: Duration,
    /// Maximum number of requests in flight to one broker. `max.in.flight.requests.per.connection`
    pub in_flight_max: usize,
    /// Maximum size of a record, and of a request with several batches. `max.request.size`
    pub record_bytes_max: usize,

    /// Maximum size of all records that are not acknowledged. `buffer.memory`
    pub memory_bytes: usize,

    /// Time after which an unacknowledged record fails, or zero if batches are not retried.
    /// `delivery.timeout.ms`
    pub delivery_timeout: Duration,
    /// Time to wait for metadata or memory. `max.block.ms`
    pub max_block: Duration,
    /// Maximum age of the metadata before a refresh, which discovers new partitions.
    /// `metadata.max.age.ms`
    pub metadata_age: Duration,

    /// Whether the broker removes duplicates caused by retries. `enable.idempotence`
    pub is_idempotent: bool,
    pub transactional_id: Option<String>,
    /// Time after which the coordinator aborts the transaction. `transaction.timeout.ms`
    pub transaction_timeout_ms: i32,
}

impl ProducerSettings {
    pub fn new(config: &ClientConfig) -> Result<Self, ClientError> {
        Self::read(config).map_err(|error| StartError::from(config.locate(error)).into())
    }

    fn read(config: &ClientConfig) -> Result<Self, SettingError> {
        let duration = |key, default_ms| config.number(key, default_ms).map(Duration::from_millis);
        let acks = match config.get("acks").map(str::trim) {
            None | Some("all" | "-1") => -1,
            Some("0") => 0,
            Some("1") => 1,
            Some(other) => {
                let problem = format!("{other} is not one of 0, 1, all");
                return Err(SettingError::new("acks", problem));
            }
        };

        let transactional_id = config.get("transactional.id").map(str::to_owned);
        // `retries=0` turns idempotence off by default. Any other count is ignored, because
        // `delivery.timeout.ms` limits the retries (KIP-91).
        let has_retries = config.number("retries", 1u32)? > 0;
        let is_idempotent_by_default = (acks == -1 && has_retries) || transactional_id.is_some();
        let is_idempotent = config.flag("enable.idempotence", is_idempotent_by_default)?;
        if is_idempotent && acks != -1 {
            let problem = "an idempotent producer requires acks=all";
            return Err(SettingError::new("acks", problem));
        }
        if transactional_id.is_some() && !is_idempotent {
            let problem = "a producer with a transactional.id must be idempotent";
            return Err(SettingError::new("enable.idempotence", problem));
        }

        let linger = duration("linger.ms", 0)?;
        let delivery_timeout = duration("delivery.timeout.ms", 120_000)?;
        // The timeout includes the time that a batch lingers, so such a batch would expire before
        // it is sent.
        if !linger.is_zero() && delivery_timeout <= linger {
            let problem = "the timeout must be longer than linger.ms";
            return Err(SettingError::new("delivery.timeout.ms", problem));
        }

        Ok(Self {
            acks,
            compression: compression(config)?,
            batch_bytes: config.number("batch.size", BATCH_BYTES)?,
            linger,
            // With a limit of 0, no request could ever be sent.
            in_flight_max: config
                .number("max.in.flight.requests.per.connection", 5usize)?
                .max(1),
            record_bytes_max: config.number("max.request.size", 1 << 20)?,
            memory_bytes: config.number("buffer.memory", 32 << 20)?,
            delivery_timeout: if has_retries {
                delivery_timeout
            } else {
                Duration::ZERO
            },
            max_block: duration("max.block.ms", 60_000)?,
            metadata_age: duration("metadata.max.age.ms", 300_000)?,
            is_idempotent,
            transactional_id,
            transaction_timeout_ms: config.number("transaction.timeout.ms", 60_000)?,
        })
    }
}

/// Reads the codec, and the level of that codec if one is set.
fn compression(config: &ClientConfig) -> Result<Compression, SettingError> {
    const KEY: &str = "compression.type";
    let codec = match config.get(KEY).map_or("none", str::trim) {
        "none" => Codec::None,
        "gzip" => Codec::Gzip,
        "snappy" => Codec::Snappy,
        "lz4" => Codec::Lz4,
        "zstd" => Codec::Zstd,
        other => {
            let problem = format!("{other} is not one of none, gzip, snappy, lz4, zstd");
            return Err(SettingError::new(KEY, problem));
        }
    };

    let level_key = format!("compression.{}.level", codec.name());
    let level = match config.get(&level_key) {
        // The key is set, so the default of 0 is never used.
        Some(_) => Some(config.number(&level_key, 0)?),
        None => None,
    };
    Ok(Compression { codec, level })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(given: &[(&str, &str)]) -> Result<ProducerSettings, String> {
        let to_owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        let overrides: Vec<_> = given.iter().map(to_owned).collect();
        let config = ClientConfig::load(None, &overrides, &|_| None).expect("loaded");
        ProducerSettings::new(&config).map_err(|error| error.to_string())
    }

    #[test]
    fn idempotence_depends_on_acks_and_retries() {
        let is_idempotent = |given| read(given).map(|settings| settings.is_idempotent);
        assert_eq!(is_idempotent(&[]), Ok(true));
        assert_eq!(is_idempotent(&[("acks", "1")]), Ok(false));
        assert_eq!(is_idempotent(&[("retries", "0")]), Ok(false));
        assert!(is_idempotent(&[("acks", "0"), ("enable.idempotence", "true")]).is_err());
        assert!(
            is_idempotent(&[("transactional.id", "a"), ("enable.idempotence", "false")]).is_err()
        );
    }

    #[test]
    fn batches_must_not_wait_until_they_have_expired() {
        assert!(read(&[("linger.ms", "5000"), ("delivery.timeout.ms", "5000")]).is_err());
        assert!(read(&[("linger.ms", "5000"), ("delivery.timeout.ms", "5001")]).is_ok());
    }
}
