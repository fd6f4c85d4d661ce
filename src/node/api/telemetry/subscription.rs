//! Telemetry subscription of a client, merged from all matching client-metrics resources.

use std::collections::BTreeSet;

use ottla_base::Uuid;
use ottla_config::{ClientMetricsSettings, Settings, keys};
use ottla_metadata::image::{ConfigKind, Configs};

use super::patterns::PatternCache;
use crate::Ctx;

/// zstd, lz4, gzip, snappy, in Kafka's order of preference.
pub const ACCEPTED_CODECS: [i8; 4] = [4, 3, 1, 2];

/// Push interval of clients that match no resource.
const INTERVAL_DEFAULT_MS: i32 = 300_000;
const ALL_METRICS: &str = "*";

/// Client attributes to which the `match` entries of a subscription can refer.
#[derive(Clone, Debug)]
struct Client {
    instance_id: Uuid,
    client_id: String,
    software_name: String,
    software_version: String,
    source_address: String,
    source_port: String,
}

/// Merged subscription: all metric prefixes of the matching resources, with the shortest of their
/// intervals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscription {
    /// Computed from the contents and the client instance id.
    pub id: i32,
    pub metrics: Vec<String>,
    pub interval_ms: i32,
}

impl Subscription {
    /// Returns the current subscription of the client that sent a request.
    pub fn of_client(ctx: &Ctx, instance_id: Uuid) -> Self {
        let (software_name, software_version) = ctx
            .connection
            .client_software
            .get()
            .cloned()
            .unwrap_or_default();
        let client = Client {
            instance_id,
            client_id: ctx.client_id().to_owned(),
            software_name,
            software_version,
            source_address: ctx.connection.peer_addr.ip().to_canonical().to_string(),
            source_port: ctx.connection.peer_addr.port().to_string(),
        };

        Self::collect(&ctx.image().configs, &client, &ctx.node.telemetry_patterns)
    }

    /// Merges the client-metrics resources that match the client.
    fn collect(configs: &Configs, client: &Client, patterns: &PatternCache) -> Self {
        let mut metrics = BTreeSet::new();
        let mut interval_ms: Option<i32> = None;

        for (_, values) in configs.of_kind(ConfigKind::ClientMetrics) {
            let values = values
                .iter()
                .map(|(key, value)| (key.as_str(), value.as_str()));
            let settings = ClientMetricsSettings::new(values);

            let conditions = settings.get(keys::client_metrics::MATCH);
            if !conditions.iter().all(|pair| client.matches(pair, patterns)) {
                continue;
            }

            metrics.extend(settings.get(keys::client_metrics::METRICS));
            let resource_ms = settings.get(keys::client_metrics::INTERVAL_MS);
            if interval_ms.is_none_or(|shortest_ms| resource_ms < shortest_ms) {
                interval_ms = Some(resource_ms);
            }
        }

        if metrics.contains(ALL_METRICS) {
            metrics = BTreeSet::from([ALL_METRICS.to_owned()]);
        }
        let metrics: Vec<String> = metrics.into_iter().collect();
        let interval_ms = interval_ms.unwrap_or(INTERVAL_DEFAULT_MS);

        Self {
            id: subscription_id(&metrics, interval_ms, client.instance_id),
            metrics,
            interval_ms,
        }
    }
}

impl Client {
    /// Returns whether the client matches `property=pattern`. Invalid pairs match no client; the
    /// controller rejects them.
    fn matches(&self, pair: &str, patterns: &PatternCache) -> bool {
        let Some((property, pattern)) = pair.split_once('=') else {
            return false;
        };

        let instance_id;
        let value = match property.trim() {
            "client_instance_id" => {
                instance_id = ottla_base::ids::uuid_to_string(self.instance_id);
                &instance_id
            }
            "client_id" => &self.client_id,
            "client_software_name" => &self.software_name,
            "client_software_version" => &self.software_version,
            "client_source_address" => &self.source_address,
            "client_source_port" => &self.source_port,
            _ => return false,
        };
        patterns.is_match(pattern, value)
    }
}

/// Computes the id as Kafka does: the CRC of the contents as text, combined with the Java hash code
/// of the client instance id.
fn subscription_id(metrics: &[String], interval_ms: i32, instance: Uuid) -> i32 {
    let content = format!("[{}]{interval_ms}", metrics.join(", "));

    // This is `java.util.UUID.hashCode`: the XOR of the four 32-bit words.
    let (most, least) = instance.as_u64_pair();
    let folded = most ^ least;
    let instance_hash = (folded >> 32) as u32 ^ folded as u32;

    (crc_fast::crc32_iscsi(content.as_bytes()) ^ instance_hash).cast_signed()
}

#[cfg(test)]
mod tests {
    use ottla_metadata::records::ConfigRecord;
    use ottla_metadata::{Delta, Image, Record};

    use super::*;

    fn image(configs: &[(&str, &str, &str)]) -> Image {
        let mut image = Image::empty();
        for (name, key, value) in configs {
            let record = ConfigRecord {
                resource_type: ConfigKind::ClientMetrics.code(),
                resource_name: (*name).to_owned(),
                name: (*key).to_owned(),
                value: Some((*value).to_owned()),
            };
            image
                .apply(&Record::Config(record), 1, &mut Delta::default())
                .unwrap();
        }
        image
    }

    fn client(client_id: &str, software_name: &str) -> Client {
        Client {
            instance_id: Uuid::from_u128(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10),
            client_id: client_id.to_owned(),
            software_name: software_name.to_owned(),
            software_version: "1".to_owned(),
            source_address: "127.0.0.1".to_owned(),
            source_port: "4711".to_owned(),
        }
    }

    // The resources, client attributes and expected results were recorded from Apache Kafka 4.3.1.

    #[test]
    fn without_resources_no_metrics_are_requested() {
        let subscription = Subscription::collect(
            &Image::empty().configs,
            &client("x", ""),
            &PatternCache::default(),
        );
        assert_eq!(
            (subscription.metrics.len(), subscription.interval_ms),
            (0, 300_000)
        );
        assert_eq!(subscription.id, -725_132_338);
    }

    #[test]
    fn matching_resources_are_merged() {
        let image = image(&[
            (
                "sub1",
                "metrics",
                "org.apache.kafka.producer,org.apache.kafka.consumer.",
            ),
            ("sub1", "interval.ms", "60000"),
            ("sub2", "metrics", "org.x,org.apache.kafka.producer.a"),
            ("sub2", "interval.ms", "120000"),
            ("sub2", "match", "client_id=client-.*"),
            ("sub3", "metrics", "*"),
            ("sub3", "interval.ms", "30000"),
            ("sub3", "match", "client_id=zzz,client_software_name=q.*"),
        ]);

        let of = |client_id, software| {
            let client = client(client_id, software);
            let subscription =
                Subscription::collect(&image.configs, &client, &PatternCache::default());
            (subscription.metrics.join(" "), subscription.interval_ms)
        };

        let consumer = "org.apache.kafka.consumer.";
        let producer = "org.apache.kafka.producer";
        let two = format!("{consumer} {producer}");
        let four = format!("{two} {producer}.a org.x");

        assert_eq!(of("client-a", ""), (four, 60_000));
        assert_eq!(of("xclient-a", ""), (two.clone(), 60_000));
        assert_eq!(of("zzz", "aa"), (two, 60_000));
        assert_eq!(of("zzz", "qq"), ("*".to_owned(), 30_000));
    }
}
