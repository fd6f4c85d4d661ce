//! Client metrics (KIP-714). Without `ottla.client.telemetry.enable`, the broker behaves like Kafka
//! without a metrics plugin: ApiVersions omits both APIs, and pushed metrics are validated and then
//! discarded. One file per API.

pub mod get_telemetry_subscriptions;
pub mod instance;
mod patterns;
pub mod push_telemetry;
pub mod subscription;

pub use patterns::PatternCache;
