//! Avro: schemas, and values in the binary encoding.
//!
//! `schema` parses an [`AvroSchema`]. `value` converts its values to JSON, and `encode` converts
//! JSON back. Both use `union` to agree on the branch of a union that a JSON value stands for.

mod encode;
mod schema;
mod union;
mod value;

pub use schema::AvroSchema;
