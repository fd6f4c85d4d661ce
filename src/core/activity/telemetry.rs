//! Metrics that clients push (KIP-714), decoded from OpenTelemetry's `MetricsData`.
//!
//! Only gauges and sums from a fixed list are kept. Labels are ignored, because clients choose
//! them: the points of a sum are added, and a gauge takes its largest point.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Maximum number of instances with metrics in an application.
pub(crate) const TELEMETRY_INSTANCES_MAX: usize = 16;
/// Larger values are dropped, so that sums stay finite.
const VALUE_MAX: f64 = 1e18;

/// The metrics that are kept are named by this prefix and one of [`NAMES`].
const PREFIX: &[u8] = b"org.apache.kafka.";
const NAMES: [&str; 22] = [
    "producer.connection.creation.total",
    "producer.node.request.latency.avg",
    "producer.node.request.latency.max",
    "producer.produce.throttle.time.avg",
    "producer.produce.throttle.time.max",
    "producer.record.queue.time.avg",
    "producer.record.queue.time.max",
    "producer.record.retry.total",
    "producer.record.error.total",
    "consumer.connection.creation.total",
    "consumer.node.request.latency.avg",
    "consumer.node.request.latency.max",
    "consumer.poll.idle.ratio.avg",
    "consumer.time.between.poll.avg",
    "consumer.time.between.poll.max",
    "consumer.coordinator.commit.latency.avg",
    "consumer.coordinator.commit.latency.max",
    "consumer.coordinator.assigned.partitions",
    "consumer.coordinator.rebalance.latency.avg",
    "consumer.coordinator.rebalance.latency.max",
    "consumer.fetch.manager.fetch.latency.avg",
    "consumer.fetch.manager.fetch.latency.max",
];

// Field numbers in opentelemetry/proto/metrics/v1/metrics.proto.
const RESOURCE_METRICS: u64 = 1;
const SCOPE_METRICS: u64 = 2;
const METRICS: u64 = 2;
const NAME: u64 = 1;
const GAUGE: u64 = 5;
const SUM: u64 = 7;
const DATA_POINTS: u64 = 1;
const TEMPORALITY: u64 = 2;
const AS_DOUBLE: u64 = 4;
const AS_INT: u64 = 6;
/// Value of `AggregationTemporality`.
const DELTA: u64 = 1;

// Wire types of Protobuf, in the lowest 3 bits of the key of a field.
const WIRE_VARINT: u64 = 0;
const WIRE_FIXED64: u64 = 1;
const WIRE_BYTES: u64 = 2;
const WIRE_FIXED32: u64 = 5;

/// The latest metrics of one client instance. The client reports them, so they prove nothing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Telemetry {
    /// The client instance id of KIP-714.
    pub instance_id: String,
    pub client_id: String,
    pub pushed_ms: i64,
    /// By name without `org.apache.kafka.`. Times are in milliseconds. A total starts when the
    /// instance first pushed to the broker.
    pub metrics: BTreeMap<String, f64>,
}

/// Known metrics of one or more pushes.
#[derive(Debug, Default)]
pub(crate) struct PushedMetrics {
    by_name: BTreeMap<&'static str, Value>,
}

#[derive(Debug)]
struct Value {
    number: f64,
    /// Whether the number is the increase since the previous push.
    is_delta: bool,
}

impl PushedMetrics {
    /// Decodes an uncompressed `MetricsData`. Ignores the rest of a message after an invalid field.
    pub fn decode(data: &[u8]) -> Self {
        let metrics = nested(data, RESOURCE_METRICS)
            .flat_map(|resource| nested(resource, SCOPE_METRICS))
            .flat_map(|scope| nested(scope, METRICS));

        let mut pushed = Self::default();
        for metric in metrics {
            let Some(name) = known_name(metric) else {
                continue;
            };

            for gauge in nested(metric, GAUGE) {
                pushed.add_points(name, gauge, false, f64::max);
            }
            for sum in nested(metric, SUM) {
                let is_delta =
                    Fields(sum).any(|field| field == (TEMPORALITY, Field::Varint(DELTA)));
                pushed.add_points(name, sum, is_delta, |a, b| a + b);
            }
        }

        pushed
    }

    /// Adds the points of a `Gauge` or `Sum` message. `combine` reduces them to one number.
    fn add_points(
        &mut self,
        name: &'static str,
        data: &[u8],
        is_delta: bool,
        combine: fn(f64, f64) -> f64,
    ) {
        let numbers = nested(data, DATA_POINTS)
            .flat_map(Fields)
            .filter_map(|field| match field {
                (AS_DOUBLE, Field::Fixed64(bytes)) => Some(f64::from_le_bytes(bytes)),
                (AS_INT, Field::Fixed64(bytes)) => Some(i64::from_le_bytes(bytes) as f64),
                _ => None,
            });

        // The comparison also drops NaN.
        for number in numbers.filter(|number| number.abs() <= VALUE_MAX) {
            self.by_name
                .entry(name)
                .and_modify(|value| value.number = combine(value.number, number))
                .or_insert(Value { number, is_delta });
        }
    }

    /// Applies a later push.
    pub fn update(&mut self, later: Self) {
        for (name, value) in later.by_name {
            match self.by_name.get_mut(name) {
                Some(total) if value.is_delta => total.number += value.number,
                _ => {
                    self.by_name.insert(name, value);
                }
            }
        }
    }

    pub fn values(&self) -> BTreeMap<String, f64> {
        self.by_name
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.number))
            .collect()
    }
}

/// Returns the entry of [`NAMES`] for a `Metric` message, or `None` if the metric is not kept.
fn known_name(metric: &[u8]) -> Option<&'static str> {
    let full_name = nested(metric, NAME).next()?;
    let name = full_name.strip_prefix(PREFIX)?;
    NAMES.into_iter().find(|known| known.as_bytes() == name)
}

/// Returns the contents of the length-delimited fields with this number.
fn nested(message: &[u8], number: u64) -> impl Iterator<Item = &[u8]> {
    Fields(message).filter_map(move |field| match field {
        (field_number, Field::Bytes(bytes)) if field_number == number => Some(bytes),
        _ => None,
    })
}

/// Iterator over the numbers and values of the fields of a Protobuf message.
struct Fields<'a>(&'a [u8]);

#[derive(PartialEq)]
enum Field<'a> {
    Varint(u64),
    Fixed64([u8; 8]),
    Bytes(&'a [u8]),
    Fixed32,
}

impl Fields<'_> {
    /// Reads an integer of 7 bits per byte, the lowest first. The top bit of a byte means that
    /// another follows. Returns `None` if the integer is truncated or longer than 10 bytes.
    fn varint(&mut self) -> Option<u64> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = *self.0.split_off_first()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = (u64, Field<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let key = self.varint()?;
        let field = match key & 7 {
            WIRE_VARINT => Field::Varint(self.varint()?),
            WIRE_FIXED64 => Field::Fixed64(self.0.split_off(..8)?.try_into().ok()?),
            WIRE_BYTES => {
                let len = usize::try_from(self.varint()?).ok()?;
                Field::Bytes(self.0.split_off(..len)?)
            }
            WIRE_FIXED32 => {
                self.0.split_off(..4)?;
                Field::Fixed32
            }
            _ => return None,
        };

        Some((key >> 3, field))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encoded with the Python package opentelemetry-proto. In separate resources, it has the gauge
    /// `record.queue.time.max` with 7.5, 2.5 and NaN, the delta sum `record.retry.total` with 3 and
    /// 4, the cumulative sum `record.error.total` with 5, and an unknown gauge.
    const PUSH: &[u8] = include_bytes!("testdata/push.otlp");

    #[test]
    fn deltas_are_added_and_other_values_are_replaced() {
        let mut metrics = PushedMetrics::decode(PUSH);
        metrics.update(PushedMetrics::decode(PUSH));

        let expected = [
            ("producer.record.queue.time.max", 7.5),
            ("producer.record.retry.total", 14.0),
            ("producer.record.error.total", 5.0),
        ];
        assert_eq!(
            metrics.values(),
            expected
                .map(|(name, value)| (name.to_owned(), value))
                .into()
        );
    }

    #[test]
    fn damaged_data_yields_only_finite_values() {
        for at in 0..PUSH.len() {
            PushedMetrics::decode(&PUSH[..at]);

            for byte in [0, 0x7f, 0xff] {
                let mut damaged = PUSH.to_vec();
                damaged[at..(at + 12).min(PUSH.len())].fill(byte);
                let values = PushedMetrics::decode(&damaged).values();
                assert!(values.values().all(|value| value.is_finite()));
            }
        }
    }
}
