//! Selects the branch of an Avro union for a JSON value.
//!
//! A union value has two forms in JSON:
//!
//! - A *plain* value, such as `1`, selects the branch that fits it best (see `Fit`). Of equally
//!   good branches, the first one wins: in `["int", "long"]`, `1` is an `int`.
//! - A *named* value, such as `{"long": 1}`, states its branch, as in Avro's own JSON encoding.
//!
//! The decoder applies the same rules, and prints the named form only if the plain form would
//! select another branch. Encoding its output thus restores the original branch.
//!
//! The selection looks only at the outermost level of the value, so nested unions need no
//! backtracking.

use apache_avro::schema::{RecordField, RecordSchema, Schema};

use super::encode::{DEFAULT_ATTRIBUTE, is_time, write_scalar};
use super::schema::AvroSchema;
use super::value::is_bytes;
use crate::input::{Budget, Invalid};
use crate::json_input::{Json, Member};

/// The branch of a union that a JSON value selects.
#[derive(PartialEq, Eq)]
pub(super) struct Branch<'a> {
    pub index: usize,
    /// JSON text of the value, if it was wrapped in an object that names the branch.
    pub wrapped: Option<&'a str>,
}

impl<'a> Branch<'a> {
    /// Returns a branch that is selected by the value itself, not by its name.
    pub fn plain(index: usize) -> Self {
        Self {
            index,
            wrapped: None,
        }
    }

    /// Returns the branch of type `schema` if `json` is a named value that states it.
    fn named(index: usize, schema: &Schema, json: &Json<'a>) -> Option<Self> {
        if let Json::Object(members) = json
            && let [(name, value)] = members.as_slice()
            && name == branch_name(schema)
        {
            let wrapped = Some(*value);
            return Some(Self { index, wrapped });
        }
        None
    }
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

/// A branch that a plain value can select.
#[derive(Clone, Copy)]
struct Candidate {
    fit: Fit,
    index: usize,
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
        // `long`, and the time types that are stored as one.
        _ => "long",
    }
}

impl AvroSchema {
    /// Selects the branch for a JSON value. Returns `None` if no branch fits. `size_bytes` is the
    /// length of the JSON text. Each branch that is tried is charged to `budget`, which limits the
    /// work that a hostile schema with huge unions can cause.
    pub(super) fn select_branch<'a>(
        &self,
        branches: &[Schema],
        json: &Json<'a>,
        size_bytes: usize,
        budget: &mut Budget,
    ) -> Result<Option<Branch<'a>>, Invalid> {
        let mut best: Option<Candidate> = None;
        let mut named = None;

        for (index, branch) in branches.iter().enumerate() {
            let branch = self.resolve(branch)?;
            budget.spend(fit_steps(branch, json, size_bytes))?;

            if let Some(named_branch) = Branch::named(index, branch, json) {
                named = Some(named_branch);
            }

            let fit = fit(branch, json);
            let is_better = best.is_none_or(|best| fit < best.fit);
            if is_better && is_candidate(branches, branch, fit) {
                best = Some(Candidate { fit, index });
            }
        }

        Ok(choose_form(branches, best, named))
    }
}

/// Returns whether a plain value with this fit can select `branch`.
///
/// In a union such as `["null", "int"]`, the `int` is a candidate even if the value does not fit.
/// Encoding then fails with "expected a 32-bit integer", which is more precise than "expected null
/// or int".
fn is_candidate(branches: &[Schema], branch: &Schema, fit: Fit) -> bool {
    let is_only_non_null = is_optional(branches) && !matches!(branch, Schema::Null);
    fit != Fit::Mismatch || is_only_non_null
}

/// Decides whether a value is read in the plain form, as the `best` candidate, or in the named
/// form.
///
/// A value can be valid in both forms. For `["null", MAP]`, `{"map": 1}` is either a plain map with
/// the key "map", or the named form of the map branch. The decoder never prints the named form for
/// an optional type, so the plain form wins there, provided that it is valid. In all other cases,
/// the named form wins if the value has one.
fn choose_form<'a>(
    branches: &[Schema],
    best: Option<Candidate>,
    named: Option<Branch<'a>>,
) -> Option<Branch<'a>> {
    let plain = best.map(|best| Branch::plain(best.index));
    let is_plain_valid = best.is_some_and(|best| best.fit <= Fit::Converted);

    if is_optional(branches) && is_plain_valid {
        plain
    } else {
        named.or(plain)
    }
}

/// Estimates the work of [`fit`], in steps of a [`Budget`].
fn fit_steps(schema: &Schema, json: &Json<'_>, size_bytes: usize) -> usize {
    match schema {
        Schema::Record(record) => record.fields.len() + 1,
        Schema::Enum(enumeration) => enumeration.symbols.len() + 1,
        // `fit` encodes the scalar as a trial, which reads its whole text.
        _ if matches!(json, Json::String(_) | Json::Number(_)) => size_bytes,
        _ => 1,
    }
}

/// Rates how well the outermost level of a value fits a type.
fn fit(schema: &Schema, json: &Json<'_>) -> Fit {
    match (schema, json) {
        (Schema::Record(record), Json::Object(members)) if has_fields(record, members) => {
            Fit::Exact
        }
        (Schema::Record(_), Json::Object(_)) => Fit::OtherFields,
        (Schema::Map(_), Json::Object(_)) => Fit::General,
        (Schema::Array(_), Json::Array(_)) => Fit::Exact,
        // A scalar fits if it can be encoded. The bytes are discarded.
        _ if write_scalar(schema, json, &mut Vec::new()).is_ok() => scalar_fit(schema, json),
        _ => Fit::Mismatch,
    }
}

/// Rates a value that can be encoded as the scalar type `schema`.
fn scalar_fit(schema: &Schema, json: &Json<'_>) -> Fit {
    match (schema, json) {
        (Schema::Null | Schema::Boolean | Schema::Enum(_), _) => Fit::Exact,

        (Schema::Int | Schema::Long, Json::Number(_)) => Fit::Exact,
        (Schema::Float, Json::Number(text)) if !is_exact_float(text) => Fit::Converted,
        (Schema::Float | Schema::Double | Schema::Decimal(_), Json::Number(_)) => Fit::General,

        (Schema::String, _) => Fit::General,
        // Text of another length is not a UUID. The type accepts it only as any string, or as
        // base64.
        (Schema::Uuid(_), Json::String(text)) if text.len() != uuid::fmt::Hyphenated::LENGTH => {
            Fit::General
        }
        (Schema::Uuid(_), _) => Fit::Exact,
        (_, Json::String(_)) if is_time(schema) => Fit::Exact,

        // For example a number in a string, a time as a number, or bytes in base64.
        _ => Fit::Converted,
    }
}

/// Returns whether all members are fields of the record, and the other fields have defaults.
fn has_fields(record: &RecordSchema, members: &[Member<'_>]) -> bool {
    if members.len() > record.fields.len() {
        return false;
    }

    let is_required =
        |field: &RecordField| !field.custom_attributes.contains_key(DEFAULT_ATTRIBUTE);
    let mut required_members = 0;
    for (name, _) in members {
        let Some(&index) = record.lookup.get(name) else {
            return false;
        };
        if is_required(&record.fields[index]) {
            required_members += 1;
        }
    }

    let required_fields = record
        .fields
        .iter()
        .filter(|field| is_required(field))
        .count();
    required_members == required_fields
}

/// Returns whether a 32-bit float keeps all digits of a number.
fn is_exact_float(text: &str) -> bool {
    match text.parse::<f32>() {
        Ok(rounded) => rounded.to_string().parse::<f64>() == text.parse::<f64>(),
        Err(_) => false,
    }
}
