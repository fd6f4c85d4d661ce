//! Protobuf: schemas as text or as a serialized descriptor, and values in the binary encoding.

mod encode;
mod schema;
mod value;

pub use schema::{DescriptorSet, ProtobufMessage, ProtobufSchema};
