//! Selects the branch of an Avro union for a JSON value.
//!
//! A plain value selects the branch that fits it best. Another branch is selected by name, as in
//! Avro's own JSON encoding: `{"long": 1}`. The decoder uses the same rules, and prints the name
//! only if the plain value would select another branch. The selection looks only at the outermost
//! level of the value, so nested unions need no backtracking.

use apache_avro::schema::{RecordSchema, Schema};

use super::encode::{DEFAULT_ATTRIBUTE, is_time, write_scalar};
use super::schema::AvroSchema;
use super::value::is_bytes;
use crate::input::{Budget, Invalid};
use crate::json_input::{Json, Member};

#[derive(PartialEq, Eq)]
pub(super) struct Branch<'a> {
    pub index: usize,
    /// JSON text of the value, if it was wrapped in an object that names the branch.
    pub wrapped: Option<&'a str>,
}

/// How well a value fits a type, best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    Exact,
    /// The type accepts most values of this JSON type: a string, a map, or a number with a
    /// fraction.
    General,
    /// The value is valid, but is rounded or is not in the usual form of the type.
    Converted,
    /// An object with other fields than the record. Selecting the record yields an error that names
    /// the field.
    OtherFields,
    Mismatch,
}

/// Returns whether a union has at most one branch besides `null`. Its plain values are never
/// ambiguous.
pub(super) fn is_optional(branches: &[Schema]) -> bool {
    matches!(branches, [_] | [Schema::Null, _] | [_, Schema::Null])
}

/// Returns the name that selects a branch: the full name of a named type, or else the type without
/// its logical type.
pub(super) fn branch_name(schema: &Schema) -> &str {
    if let Some(name) = schema.name() {
        let name: &str = name.as_ref();
        return name.trim_start_matches('.');
    }
    match schema {
        Schema::Null => "null",
        Schema::Boolean => "boolean",
        Schema::Int | Schema::Date | Schema::TimeMillis => "int",
        Schema::Float => "float",
        Schema::Double => "double",
        Schema::Array(_) => "array",
        Schema::Map(_) => "map",
        _ if is_bytes(schema) => "bytes",
        Schema::String | Schema::Uuid(_) => "string",
        _ => "long",
    }
}

impl AvroSchema {
    /// Returns `None` if no branch fits. `size_bytes` is the length of the JSON text.
    pub(super) fn select_branch<'a>(
        &self,
        branches: &[Schema],
        json: &Json<'a>,
        size_bytes: usize,
        budget: &mut Budget,
    ) -> Result<Option<Branch<'a>>, Invalid> {
        let (mut best, mut named) = (None::<(Fit, usize)>, None);
        for (index, branch) in branches.iter().enumerate() {
            let branch = self.resolve(branch)?;
            budget.spend(match branch {
                Schema::Record(record) => record.fields.len() + 1,
                Schema::Enum(enumeration) => enumeration.symbols.len() + 1,
                _ if matches!(json, Json::String(_) | Json::Number(_)) => size_bytes,
                _ => 1,
            })?;
            if let Json::Object(members) = json
                && let [(name, value)] = members.as_slice()
                && name == branch_name(branch)
            {
                let wrapped = Some(*value);
                named = Some(Branch { index, wrapped });
            }
            let fit = fit(branch, json);
            // An optional type reports its own mismatch, which is more precise than that of the
            // union.
            let is_only_type = is_optional(branches) && !matches!(branch, Schema::Null);
            if (fit < Fit::Mismatch || is_only_type) && best.is_none_or(|(best, _)| fit < best) {
                best = Some((fit, index));
            }
        }
        let is_plain = is_optional(branches) && best.is_some_and(|(fit, _)| fit <= Fit::Converted);
        let plain = best.map(|(_, index)| Branch {
            index,
            wrapped: None,
        });
        Ok(if is_plain { plain } else { named.or(plain) })
    }
}

fn fit(schema: &Schema, json: &Json<'_>) -> Fit {
    match (schema, json) {
        (Schema::Record(record), Json::Object(members)) if has_fields(record, members) => {
            Fit::Exact
        }
        (Schema::Record(_), Json::Object(_)) => Fit::OtherFields,
        (Schema::Map(_), Json::Object(_)) => Fit::General,
        (Schema::Array(_), Json::Array(_)) => Fit::Exact,
        _ if write_scalar(schema, json, &mut Vec::new()).is_err() => Fit::Mismatch,
        (Schema::Float, Json::Number(text)) if !is_exact_float(text) => Fit::Converted,
        (Schema::Float | Schema::Double | Schema::Decimal(_), Json::Number(_)) => Fit::General,
        (Schema::String, _) => Fit::General,
        (Schema::Uuid(_), Json::String(text)) if text.len() != uuid::fmt::Hyphenated::LENGTH => {
            Fit::General
        }
        (Schema::Enum(_) | Schema::Uuid(_), _) => Fit::Exact,
        (_, Json::String(_)) if is_time(schema) => Fit::Exact,
        (Schema::Null | Schema::Boolean, _) | (Schema::Int | Schema::Long, Json::Number(_)) => {
            Fit::Exact
        }
        _ => Fit::Converted,
    }
}

/// Returns whether all members are fields of the record, and the other fields have defaults.
fn has_fields(record: &RecordSchema, members: &[Member<'_>]) -> bool {
    if members.len() > record.fields.len() {
        return false;
    }
    let is_required = |index: usize| {
        !record.fields[index]
            .custom_attributes
            .contains_key(DEFAULT_ATTRIBUTE)
    };
    let mut required = 0;
    for (name, _) in members {
        match record.lookup.get(name) {
            Some(index) => required += usize::from(is_required(*index)),
            None => return false,
        }
    }
    required
        == (0..record.fields.len())
            .filter(|index| is_required(*index))
            .count()
}

/// Returns whether a 32-bit float keeps all digits of a number.
fn is_exact_float(text: &str) -> bool {
    let rounded = text.parse::<f32>().map(|number| number.to_string());
    rounded.is_ok_and(|rounded| rounded.parse::<f64>() == text.parse::<f64>())
}
