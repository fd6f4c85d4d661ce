//! The input and output types of a route. Only the test that generates `docs/console-api.json`
//! compiles their schemas.

#[cfg(test)]
pub use schemars::JsonSchema;
#[cfg(test)]
use schemars::{Schema, SchemaGenerator};

/// Replaces the trait of `schemars` outside of tests.
#[cfg(not(test))]
pub trait JsonSchema {}

#[cfg(not(test))]
impl<T> JsonSchema for T {}

/// The functions that generate the schemas of a route. Empty outside of tests.
#[derive(Clone, Copy)]
pub(super) struct Schemas {
    #[cfg(test)]
    pub input: fn(&mut SchemaGenerator) -> Schema,
    #[cfg(test)]
    pub output: fn(&mut SchemaGenerator) -> Schema,
}

impl Schemas {
    #[cfg_attr(not(test), allow(clippy::extra_unused_type_parameters))]
    pub fn of<I: JsonSchema, O: JsonSchema>() -> Self {
        Self {
            #[cfg(test)]
            input: SchemaGenerator::subschema_for::<I>,
            #[cfg(test)]
            output: SchemaGenerator::subschema_for::<O>,
        }
    }
}
