//! Avro: schemas, and values in the binary encoding.

mod encode;
mod schema;
mod union;
mod value;

pub use schema::AvroSchema;
