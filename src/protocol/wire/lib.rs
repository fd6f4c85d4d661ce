//! Encoding and decoding of the Kafka protocol: frames, headers, requests, responses.
//!
//! The message types come from kafka-protocol; [`messages`] adds the messages and versions of Kafka
//! 4.4 that it lacks. Produce and Fetch are decoded and encoded by hand ([`messages::produce`],
//! [`messages::fetch`], `writer`), because they dominate the load. Handlers receive decoded
//! requests and return a [`MaybeReady`] with a message, a [`Response`] or a [`Body`].

pub mod activity;
mod body;
mod codec;
mod error;
pub mod header;
pub mod messages;
mod node_api_versions;
pub mod peer_call;
pub mod private_fields;
pub mod repair;
mod response;
pub mod schema;
pub mod service;
mod throttle;
mod topic;
mod writer;

pub use body::{Body, Chunk};
pub use codec::{EncodedResponse, RequestBody, ResponseBody, decode, encode, encode_results};
pub use error::WireError;
pub use node_api_versions::NodeApiVersions;
pub use peer_call::PeerRequest;
pub use response::{IntoResponse, MaybeReady, Next, Response};
pub use throttle::ThrottleField;
pub use topic::{PartitionKey, TopicKey};
pub use writer::ResponseWriter;

/// The requests that only Ottla has: the tagged field of ApiVersions that announces each, its API
/// key and its version.
pub const PRIVATE_APIS: [(i32, i16, i16); 3] = [
    (activity::TAG, activity::KEY, activity::VERSION),
    (repair::TAG, repair::DESCRIBE_KEY, repair::VERSION),
    (repair::TAG, repair::ALTER_KEY, repair::VERSION),
];
