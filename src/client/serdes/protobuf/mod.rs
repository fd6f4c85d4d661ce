//! Protobuf: schemas as text or as a serialized descriptor, and values in the binary encoding.
//!
//! `schema` parses a [`ProtobufSchema`]. `value` converts its messages to JSON, and `encode`
//! converts JSON back.

mod encode;
mod schema;
mod value;

pub use schema::{DescriptorSet, ProtobufMessage, ProtobufSchema};
