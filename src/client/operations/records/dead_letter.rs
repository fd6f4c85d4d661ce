//! Headers with which dead-letter queues name the origin of a record.

use std::str::FromStr;

use ottla_storage::batch::Record;
use serde::Serialize;

/// Maximum length of a topic name.
const TOPIC_BYTES_MAX: usize = 249;
/// A longer reason is truncated.
const REASON_BYTES_MAX: usize = 1000;

/// Header names of one framework.
struct Convention {
    /// Precedes `topic`, `partition` and `offset`.
    prefix: &'static str,
    /// Full name of the header with the error message.
    reason: &'static str,
    /// Whether numbers are big-endian. Otherwise, they are decimal text.
    is_binary: bool,
    /// Whether the framework can write a dead letter without the value of the original.
    may_omit_value: bool,
}

const CONVENTIONS: [Convention; 5] = [
    // Share groups (KIP-1191)
    Convention {
        may_omit_value: true,
        ..Convention::new("__dlq.errors.", "__dlq.errors.message")
    },
    // Kafka Connect
    Convention::new("__connect.errors.", "__connect.errors.exception.message"),
    // Kafka Streams (KIP-1034)
    Convention::new("__streams.errors.", "__streams.errors.message"),
    // Spring for Apache Kafka
    Convention {
        is_binary: true,
        ..Convention::new("kafka_dlt-original-", "kafka_dlt-exception-message")
    },
    // Quarkus
    Convention::new("dead-letter-", "dead-letter-reason"),
];

/// Origin of a dead letter. Any producer can write these headers, so the topic may not exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Origin {
    pub topic: String,
    pub partition: Option<i32>,
    pub offset: Option<i64>,
    /// Why processing has failed.
    pub reason: Option<String>,
    /// Whether the queue may have left out the value, so that the dead letter cannot replace the
    /// original.
    pub lacks_value: bool,
}

impl Origin {
    /// Returns `None` if the record is not a dead letter.
    pub fn of(record: &Record) -> Option<Self> {
        CONVENTIONS
            .iter()
            .find_map(|convention| convention.read(record))
    }
}

impl Convention {
    const fn new(prefix: &'static str, reason: &'static str) -> Self {
        Self {
            prefix,
            reason,
            is_binary: false,
            may_omit_value: false,
        }
    }

    /// Returns `None` unless the record names a topic in this convention.
    fn read(&self, record: &Record) -> Option<Origin> {
        // A record that has failed repeatedly has each header several times. The last one is the
        // newest.
        let header = |prefix: &str, name: &str| {
            let (_, value) = record
                .headers
                .slices()
                .filter(|(key, _)| key.strip_prefix(prefix.as_bytes()) == Some(name.as_bytes()))
                .last()?;
            value
        };

        let topic = header(self.prefix, "topic").filter(|name| name.len() <= TOPIC_BYTES_MAX)?;
        let topic = str::from_utf8(topic).ok()?;

        let partition = header(self.prefix, "partition")
            .and_then(|bytes| self.number(bytes, i32::from_be_bytes));
        let offset =
            header(self.prefix, "offset").and_then(|bytes| self.number(bytes, i64::from_be_bytes));
        let reason = header("", self.reason).map(|text| {
            let truncated = text.get(..REASON_BYTES_MAX).unwrap_or(text);
            String::from_utf8_lossy(truncated).into_owned()
        });

        Some(Origin {
            topic: topic.to_owned(),
            partition,
            offset,
            reason,
            lacks_value: self.may_omit_value && record.value.is_none(),
        })
    }

    /// Decodes a partition index or an offset.
    fn number<T: FromStr, const N: usize>(
        &self,
        bytes: &[u8],
        from_be_bytes: fn([u8; N]) -> T,
    ) -> Option<T> {
        if self.is_binary {
            bytes.try_into().ok().map(from_be_bytes)
        } else {
            str::from_utf8(bytes).ok()?.parse().ok()
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_storage::batch::{BatchBuilder, BatchOptions, records_shared};

    use super::*;

    fn origin(headers: &[(&str, &[u8])]) -> Option<(String, Option<i32>, bool)> {
        let headers = headers
            .iter()
            .map(|(key, value)| (key.as_bytes(), Some(*value)));
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(1, None, None, &headers.collect::<Vec<_>>());

        let record = records_shared(&builder.build(), 1000).unwrap().next();
        Origin::of(&record.unwrap().unwrap())
            .map(|origin| (origin.topic, origin.partition, origin.lacks_value))
    }

    #[test]
    fn the_last_headers_name_the_origin() {
        let of_spring = origin(&[
            ("kafka_dlt-original-topic", b"a"),
            ("kafka_dlt-original-topic", b"b"),
            ("kafka_dlt-original-partition", &[0, 0, 1, 0]),
        ]);
        assert_eq!(of_spring, Some(("b".to_owned(), Some(256), false)));

        let of_share_group = origin(&[
            ("__dlq.errors.topic", b"a"),
            ("__dlq.errors.partition", b"1000"),
        ]);
        assert_eq!(of_share_group, Some(("a".to_owned(), Some(1000), true)));

        assert_eq!(
            origin(&[("topic", b"a"), ("dead-letter-topic", b"\xff")]),
            None
        );
    }
}
