//! Avro: schemas, and values in the binary encoding.

mod schema;
mod value;

pub use schema::AvroSchema;
