//! Protobuf: schemas as text or as a serialized descriptor, and values in the binary encoding.

mod descriptor;
mod parser;
mod schema;
mod value;
mod wire;

pub use schema::ProtobufSchema;
