//! Tools that write and read records.

pub mod console_consumer;
pub mod console_producer;
pub mod console_share_consumer;
pub mod consumer_perf_test;
mod deserializer;
pub mod e2e_latency;
mod formatter;
mod json_object;
mod line_reader;
mod perf_settings;
pub mod producer_perf_test;
pub mod share_consumer_perf_test;
mod throttle;
pub mod verifiable_consumer;
pub mod verifiable_producer;
