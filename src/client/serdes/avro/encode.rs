//! Converts JSON to Avro values. It is the inverse of the conversion in `value.rs`.
//!
//! A missing field is encoded from the *default* in its schema. Defaults are JSON too, but use
//! Avro's notation: bytes are a string with one character per byte instead of base64, and a union
//! value belongs to the first branch.
//!
//! Schemas are not trusted, and nested defaults can expand `{}` to a huge value. Each value is
//! therefore charged to a `Budget`, which fails after a fixed number of *steps*. A step is about
//! one byte that is read or written.

use apache_avro::schema::{DecimalSchema, InnerDecimalSchema, RecordSchema, Schema, UuidSchema};
use jiff::civil::Time;
use serde_json::Value;
use uuid::Uuid;

use super::schema::AvroSchema;
use super::union::branch_name;
use super::value::is_bytes;
use crate::input::{Budget, write_zigzag};
use crate::json::{DECIMAL_BYTES_MAX, DECIMAL_SCALE_MAX, DEPTH_MAX, is_negative};
use crate::json_input::{EncodeError, Json, Member, local_timestamp_nanos, timestamp_nanos};

/// Custom attribute to which the schema parser moves the default of a field, as JSON text.
/// apache-avro validates the standard attribute `default`, and would reject the whole schema for an
/// invalid default that registries accept.
pub(super) const DEFAULT_ATTRIBUTE: &str = "defaultText";
/// Minimum cost of a value. It bounds the number of defaults that a small input can expand to.
const VALUE_STEPS: usize = 32;

impl AvroSchema {
    /// Converts JSON text to the binary encoding, without a schema id.
    pub fn encode(&self, json: &str) -> Result<Vec<u8>, EncodeError> {
        if is_bytes(&self.root) {
            // Confluent's Java serializer writes plain bytes without their length.
            return parse_binary(&self.root, &Json::parse(json)?);
        }

        let mut writer = Writer {
            schema: self,
            out: Vec::new(),
            budget: Budget::default(),
        };
        writer.write(&self.root, json, Notation::Input, 0)?;
        Ok(writer.out)
    }
}

/// Encodes one key or value.
struct Writer<'a> {
    schema: &'a AvroSchema,
    out: Vec<u8>,
    budget: Budget,
}

/// The way in which JSON represents bytes and unions.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Notation {
    /// The caller's JSON, in the form that the decoder prints.
    Input,
    /// The default of a field, including all values that are nested in it.
    Default,
}

impl Writer<'_> {
    /// Encodes the JSON `text` as a value of the type `schema`.
    fn write(
        &mut self,
        schema: &Schema,
        text: &str,
        notation: Notation,
        depth: usize,
    ) -> Result<(), EncodeError> {
        if depth == DEPTH_MAX {
            return Err(EncodeError::too_deep(DEPTH_MAX));
        }

        self.budget.spend(VALUE_STEPS + text.len())?;
        let json = Json::parse(text)?;

        match self.schema.resolve(schema)? {
            Schema::Union(union) => self.union(union.variants(), &json, text, notation, depth + 1),
            Schema::Record(record) => self.record(record, json.members()?, notation, depth + 1),
            Schema::Array(array) => self.block(json.elements()?, |writer, index, element| {
                let written = writer.write(&array.items, element, notation, depth + 1);
                written.map_err(|error| error.in_element(index))
            }),
            Schema::Map(map) => self.block(json.members()?, |writer, _, (key, value)| {
                write_sized(key.as_bytes(), &mut writer.out);
                let written = writer.write(&map.types, value, notation, depth + 1);
                written.map_err(|error| error.in_field(key))
            }),
            scalar => self.scalar(scalar, &json, notation),
        }
    }

    fn scalar(
        &mut self,
        schema: &Schema,
        json: &Json<'_>,
        notation: Notation,
    ) -> Result<(), EncodeError> {
        let start = self.out.len();
        if notation == Notation::Default && is_binary(schema) {
            write_binary(schema, &parse_default_binary(json)?, &mut self.out)?;
        } else {
            write_scalar(schema, json, &mut self.out)?;
        }

        // The symbol of an enum is found by a linear search, which counts as work too.
        let symbols = match schema {
            Schema::Enum(enumeration) => enumeration.symbols.len(),
            _ => 0,
        };
        let written_bytes = self.out.len() - start;
        self.budget.spend(symbols + written_bytes)?;
        Ok(())
    }

    /// Writes the elements of an array or a map as one block.
    fn block<T>(
        &mut self,
        elements: &[T],
        write: impl Fn(&mut Self, usize, &T) -> Result<(), EncodeError>,
    ) -> Result<(), EncodeError> {
        if !elements.is_empty() {
            write_zigzag(elements.len() as i64, &mut self.out);
        }
        for (index, element) in elements.iter().enumerate() {
            write(self, index, element)?;
        }

        // An empty block ends the array or the map.
        self.out.push(0);
        Ok(())
    }

    /// Writes the index of the branch that `json` selects, followed by the value.
    fn union(
        &mut self,
        branches: &[Schema],
        json: &Json<'_>,
        text: &str,
        notation: Notation,
        depth: usize,
    ) -> Result<(), EncodeError> {
        let selected = self
            .schema
            .select_branch(branches, json, text.len(), &mut self.budget)?;

        let (index, text) = if notation == Notation::Default && uses_first_branch(branches, json) {
            (0, text)
        } else if let Some(branch) = selected {
            // For a value that names its branch, such as `{"long": 1}`, `wrapped` is the inner `1`.
            (branch.index, branch.wrapped.unwrap_or(text))
        } else {
            let names: Vec<_> = branches.iter().map(branch_name).collect();
            return Err(json.mismatch(&names.join(" or ")));
        };

        write_zigzag(index as i64, &mut self.out);
        self.write(&branches[index], text, notation, depth)
    }

    /// Writes the fields in the order of the schema. A missing field gets its default.
    fn record(
        &mut self,
        record: &RecordSchema,
        members: &[Member<'_>],
        notation: Notation,
        depth: usize,
    ) -> Result<(), EncodeError> {
        let values = values_by_field(record, members)?;

        for (field, value) in record.fields.iter().zip(values) {
            let default = field
                .custom_attributes
                .get(DEFAULT_ATTRIBUTE)
                .and_then(Value::as_str);
            let (text, notation) = match (value, default) {
                (Some(value), _) => (value, notation),
                (None, Some(default)) => (default, Notation::Default),
                (None, None) => {
                    let error = EncodeError::new("the field is missing and has no default");
                    return Err(error.in_field(&field.name));
                }
            };

            self.write(&field.schema, text, notation, depth)
                .map_err(|error| error.in_field(&field.name))?;
        }
        Ok(())
    }
}

/// Returns whether the default of a union belongs to the first branch.
///
/// That is the rule, however well the value fits the other branches. Registries also accept two
/// exceptions: the default `null` for `["string", "null"]`, and a default such as `"x"` for
/// `["null", "string"]`. In these cases, the branch is selected as for any other value.
fn uses_first_branch(branches: &[Schema], default: &Json<'_>) -> bool {
    !matches!(branches.first(), None | Some(Schema::Null)) && !matches!(default, Json::Null)
}

/// Returns the content of a `bytes` or `fixed` value in a default. Each character is one byte.
fn parse_default_binary(json: &Json<'_>) -> Result<Vec<u8>, EncodeError> {
    json.string()?
        .chars()
        .map(|character| u8::try_from(character).map_err(EncodeError::new))
        .collect()
}

/// Returns the JSON text for each field of the record, or `None` if the object lacks the field.
fn values_by_field<'a>(
    record: &RecordSchema,
    members: &[Member<'a>],
) -> Result<Vec<Option<&'a str>>, EncodeError> {
    let mut values = vec![None; record.fields.len()];
    for (name, value) in members {
        let invalid = |reason: &str| EncodeError::new(reason).in_field(name);
        let Some(&index) = record.lookup.get(name) else {
            return Err(invalid("the schema has no such field"));
        };

        if values[index].is_some() {
            return Err(invalid("the field occurs twice"));
        }
        values[index] = Some(*value);
    }
    Ok(values)
}

/// Writes a value of a type that contains no other types. Fails for all other types.
pub(super) fn write_scalar(
    schema: &Schema,
    json: &Json<'_>,
    out: &mut Vec<u8>,
) -> Result<(), EncodeError> {
    match schema {
        Schema::Null if matches!(json, Json::Null) => {}
        Schema::Boolean => out.push(json.boolean()?.into()),
        Schema::Int => write_zigzag(json.integer::<i32>()?.into(), out),
        Schema::Long => write_zigzag(json.integer()?, out),
        Schema::Float => out.extend(json.float::<f32>()?.to_le_bytes()),
        Schema::Double => out.extend(json.float::<f64>()?.to_le_bytes()),
        Schema::String | Schema::Uuid(UuidSchema::String) => {
            write_sized(json.string()?.as_bytes(), out)
        }
        Schema::Enum(enumeration) => {
            let symbol = json.string()?;
            let Some(index) = enumeration.symbols.iter().position(|other| other == symbol) else {
                return Err(json.mismatch(&format!("a symbol of {}", branch_name(schema))));
            };
            write_zigzag(index as i64, out);
        }
        _ if is_binary(schema) => write_binary(schema, &parse_binary(schema, json)?, out)?,
        _ if is_time(schema) => write_zigzag(parse_time(schema, json)?, out),
        _ => return Err(json.mismatch(branch_name(schema))),
    }
    Ok(())
}

/// Writes length-prefixed bytes.
fn write_sized(bytes: &[u8], out: &mut Vec<u8>) {
    write_zigzag(bytes.len() as i64, out);
    out.extend_from_slice(bytes);
}

/// Returns the size of a `fixed` type, with or without a logical type.
fn fixed_size(schema: &Schema) -> Option<usize> {
    match schema {
        Schema::Fixed(fixed)
        | Schema::Duration(fixed)
        | Schema::Uuid(UuidSchema::Fixed(fixed))
        | Schema::Decimal(DecimalSchema {
            inner: InnerDecimalSchema::Fixed(fixed),
            ..
        }) => Some(fixed.size),
        _ => None,
    }
}

/// Returns whether the type is `bytes` or `fixed`, with or without a logical type.
fn is_binary(schema: &Schema) -> bool {
    is_bytes(schema) || fixed_size(schema).is_some()
}

fn write_binary(schema: &Schema, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), EncodeError> {
    match fixed_size(schema) {
        None => write_sized(bytes, out),
        Some(size) if size == bytes.len() => out.extend_from_slice(bytes),
        Some(size) => {
            let reason = format!("expected {size} bytes, found {}", bytes.len());
            return Err(EncodeError::new(reason));
        }
    }
    Ok(())
}

/// Returns the content of a `bytes` or `fixed` value. It accepts the forms that the decoder prints:
/// a number for a decimal, the hyphenated text for a UUID, and otherwise base64. Base64 also
/// applies to a decimal whose scale is too large to format, and to a UUID that does not have 16
/// bytes.
fn parse_binary(schema: &Schema, json: &Json<'_>) -> Result<Vec<u8>, EncodeError> {
    match (schema, json) {
        (Schema::Decimal(decimal), _) if decimal.scale <= DECIMAL_SCALE_MAX => {
            let bytes = unscaled(decimal, json)?;

            // A decimal in a `fixed` type is sign-extended to the size of the type. A `bytes` type
            // has no size, and gets no padding. A hostile schema can declare any size, so the
            // padding is capped; `write_binary` then rejects the value as too short.
            let size_bytes = fixed_size(schema).unwrap_or(0).min(DECIMAL_BYTES_MAX);
            let sign = if is_negative(&bytes) { 0xff } else { 0 };
            let padding = vec![sign; size_bytes.saturating_sub(bytes.len())];
            Ok([padding, bytes].concat())
        }
        (Schema::Uuid(_), Json::String(text)) if text.len() == uuid::fmt::Hyphenated::LENGTH => {
            match Uuid::try_parse(text) {
                Ok(uuid) => Ok(uuid.as_bytes().to_vec()),
                // Base64 text can have the same length as a UUID.
                Err(_) => json.base64().map_err(|_| json.mismatch("a UUID")),
            }
        }
        _ => json.base64(),
    }
}

/// Returns the digits of a decimal as a big-endian number in two's complement. Fails instead of
/// rounding.
fn unscaled(schema: &DecimalSchema, json: &Json<'_>) -> Result<Vec<u8>, EncodeError> {
    let precision = schema.precision;
    let scale = schema.scale;

    let number = json.decimal()?;
    let scaled = number.with_scale(scale as i64);
    if scaled != number || scaled.digits() > precision.get() as u64 {
        let expected = format!("a decimal with precision {precision} and scale {scale}");
        return Err(json.mismatch(&expected));
    }

    let (digits, _) = scaled.into_bigint_and_exponent();
    Ok(digits.to_signed_bytes_be())
}

/// Returns the unit of a date or time type in nanoseconds, and an example of its text.
fn time_format(schema: &Schema) -> Option<(i128, &'static str)> {
    const NANOSECOND: i128 = 1;
    const MICROSECOND: i128 = 1000 * NANOSECOND;
    const MILLISECOND: i128 = 1000 * MICROSECOND;
    const DAY: i128 = 86_400_000 * MILLISECOND;

    Some(match schema {
        Schema::Date => (DAY, "2026-12-01"),
        Schema::TimeMillis => (MILLISECOND, "10:00:00.000"),
        Schema::TimeMicros => (MICROSECOND, "10:00:00.000000"),
        Schema::TimestampMillis => (MILLISECOND, "2026-12-01T10:00:00.000Z"),
        Schema::TimestampMicros => (MICROSECOND, "2026-12-01T10:00:00.000000Z"),
        Schema::TimestampNanos => (NANOSECOND, "2026-12-01T10:00:00.000000000Z"),
        Schema::LocalTimestampMillis => (MILLISECOND, "2026-12-01T10:00:00.000"),
        Schema::LocalTimestampMicros => (MICROSECOND, "2026-12-01T10:00:00.000000"),
        Schema::LocalTimestampNanos => (NANOSECOND, "2026-12-01T10:00:00.000000000"),
        _ => return None,
    })
}

pub(super) fn is_time(schema: &Schema) -> bool {
    time_format(schema).is_some()
}

/// Reads a date or time, as text or as the number that Avro stores. Fails instead of rounding.
/// `is_time` must be true for `schema`.
fn parse_time(schema: &Schema, json: &Json<'_>) -> Result<i64, EncodeError> {
    let (unit_nanos, example) = time_format(schema).unwrap_or((1, ""));
    let number = match json {
        Json::String(text) => match parse_nanos(schema, text) {
            Some(nanos) if nanos % unit_nanos == 0 => i64::try_from(nanos / unit_nanos).ok(),
            _ => None,
        },
        _ => json.integer().ok(),
    };

    // `date` and `time-millis` are stored as an `int`.
    let is_long = branch_name(schema) == "long";
    match number {
        Some(number) if is_long || i32::try_from(number).is_ok() => Ok(number),
        _ => Err(json.mismatch(&format!("a value such as \"{example}\""))),
    }
}

/// Returns the nanoseconds since 1970, or since midnight for a time of day.
fn parse_nanos(schema: &Schema, text: &str) -> Option<i128> {
    match schema {
        Schema::TimeMillis | Schema::TimeMicros => {
            let time: Time = text.parse().ok()?;
            Some(time.duration_since(Time::midnight()).as_nanos())
        }
        Schema::TimestampMillis | Schema::TimestampMicros | Schema::TimestampNanos => {
            timestamp_nanos(text)
        }
        _ => local_timestamp_nanos(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(schema: &str, json: &str) -> Result<Vec<u8>, EncodeError> {
        AvroSchema::parse(schema, &[]).expect(schema).encode(json)
    }

    #[track_caller]
    fn assert_round_trip(schema: &str, data: &[u8], json: &str) {
        let decoded = AvroSchema::parse(schema, &[]).expect(schema).to_json(data);
        assert_eq!(String::from_utf8(decoded.expect(json)).as_deref(), Ok(json));
        assert_eq!(encode(schema, json).as_deref(), Ok(data), "{json}");
    }

    fn long(number: i64) -> Vec<u8> {
        let mut data = Vec::new();
        write_zigzag(number, &mut data);
        data
    }

    const PRICE: &str = r#"{"type":"bytes","logicalType":"decimal","precision":22,"scale":3}"#;

    #[test]
    fn scalars_and_collections_make_a_round_trip() {
        assert_round_trip("long", &long(i64::MAX), "9223372036854775807");
        assert_round_trip("float", &0.1_f32.to_le_bytes(), "0.1");
        assert_round_trip("double", &f64::NEG_INFINITY.to_le_bytes(), r#""-Infinity""#);
        assert_round_trip("bytes", &[0, 255], r#""AP8=""#);
        assert_round_trip(
            PRICE,
            &[0x80, 0, 0, 0, 0, 0, 0, 0, 1],
            "-2361183241434822606.847",
        );

        let fixed = r#"{"type":"fixed","name":"F","size":3,
            "logicalType":"decimal","precision":6,"scale":2}"#;
        assert_round_trip(fixed, &[0xff, 0xfb, 0x2e], "-12.34");

        let uuid = r#"{"type":"fixed","name":"U","size":16,"logicalType":"uuid"}"#;
        assert_round_trip(
            uuid,
            &[0x11; 16],
            r#""11111111-1111-1111-1111-111111111111""#,
        );

        let map = r#"{"type":"map","values":{"type":"array","items":"bytes"}}"#;
        let data = [4, 2, b'z', 2, 2, 255, 0, 2, b'a', 0, 0];
        assert_round_trip(map, &data, r#"{"z":["/w=="],"a":[]}"#);
    }

    #[test]
    fn times_make_a_round_trip() {
        for (kind, logical_type, number, json) in [
            ("int", "date", -1, r#""1969-12-31""#),
            ("int", "time-millis", 3_600_001, r#""01:00:00.001""#),
            ("int", "time-millis", 86_400_000, "86400000"),
            ("long", "time-micros", -1, "-1"),
            (
                "long",
                "timestamp-millis",
                253_402_300_799_000,
                r#""9999-12-31T23:59:59.000Z""#,
            ),
            ("long", "timestamp-millis", i64::MAX, "9223372036854775807"),
            (
                "long",
                "local-timestamp-nanos",
                i64::MIN,
                r#""1677-09-21T00:12:43.145224192""#,
            ),
        ] {
            let schema = format!(r#"{{"type":"{kind}","logicalType":"{logical_type}"}}"#);
            assert_round_trip(&schema, &long(number), json);
        }

        let millis = r#"{"type":"long","logicalType":"timestamp-millis"}"#;
        assert_eq!(
            encode(millis, r#""1970-01-01T01:00:00.001+01:00""#),
            Ok(long(1))
        );
        assert!(encode(millis, r#""1970-01-01T00:00:00.0001Z""#).is_err());
    }

    #[test]
    fn unions_name_the_branch_only_if_the_value_is_ambiguous() {
        let scalars = r#"["null","int","long","string","bytes",
            {"type":"enum","name":"a.E","symbols":["X"]}]"#;
        assert_round_trip(scalars, &[0], "null");
        assert_round_trip(scalars, &[2, 2], "1");
        assert_round_trip(scalars, &[4, 2], r#"{"long":1}"#);
        assert_round_trip(scalars, &[vec![4], long(1 << 40)].concat(), "1099511627776");
        assert_round_trip(scalars, b"\x06\x08AP8=", r#""AP8=""#);
        assert_round_trip(scalars, &[8, 4, 0, 255], r#"{"bytes":"AP8="}"#);
        assert_round_trip(scalars, &[10, 0], r#""X""#);
        assert_round_trip(scalars, b"\x06\x02X", r#"{"string":"X"}"#);

        let objects = r#"[{"type":"map","values":"int"},
            {"type":"record","name":"A","fields":[{"name":"x","type":"int"}]},
            {"type":"record","name":"B","fields":[{"name":"x","type":"int"}]}]"#;
        assert_round_trip(objects, &[2, 2], r#"{"x":1}"#);
        assert_round_trip(objects, &[4, 2], r#"{"B":{"x":1}}"#);
        assert_round_trip(objects, &[0, 2, 2, b'y', 2, 0], r#"{"y":1}"#);
        assert_round_trip(objects, &[0, 2, 2, b'A', 2, 0], r#"{"map":{"A":1}}"#);

        let optional = r#"["null",{"type":"map","values":"int"}]"#;
        assert_round_trip(optional, b"\x02\x02\x06map\x02\x00", r#"{"map":1}"#);
        assert_eq!(encode(r#"["null","int"]"#, r#"{"int":1}"#), Ok(vec![2, 2]));
    }

    #[test]
    fn missing_fields_get_their_defaults() {
        let schema = r#"{"type":"record","name":"R","fields":[
            {"name":"a","type":["null","int"],"default":null},
            {"name":"b","type":["bytes","string"],"default":"\u00ff"},
            {"name":"c","type":"bytes"}]}"#;
        assert_eq!(
            encode(schema, r#"{"c":"AQ=="}"#),
            Ok(vec![0, 0, 2, 255, 2, 1])
        );
    }

    #[test]
    fn errors_name_the_field() {
        let schema = format!(
            r#"{{"type":"record","name":"Order","fields":[
            {{"name":"lines","type":{{"type":"array","items":["null",
                {{"type":"record","name":"Line","fields":[{{"name":"price","type":{PRICE}}}]}}
            ]}}}}]}}"#
        );

        for (line, path, reason) in [
            (r#"{"price":0.0001}"#, "lines[1].price", "scale 3"),
            (r#"{"price":1e19}"#, "lines[1].price", "precision 22"),
            (
                r#"{"price":1e999999999}"#,
                "lines[1].price",
                "expected a decimal",
            ),
            (r#"{"price":1,"price":1}"#, "lines[1].price", "twice"),
            (r#"{"prize":1}"#, "lines[1].prize", "no such field"),
            ("{}", "lines[1].price", "missing"),
            ("7", "lines[1]", "expected an object, found 7"),
            ("{", "", "invalid JSON"),
        ] {
            let error = encode(&schema, &format!(r#"{{"lines":[null,{line}]}}"#)).expect_err(line);
            assert!(
                error.path == path && error.reason.contains(reason),
                "{error}"
            );
        }

        assert!(encode("int", "2147483648").is_err() && encode("float", "1e39").is_err());
    }

    #[test]
    fn hostile_schemas_and_values_are_refused() {
        let endless =
            r#"{"type":"record","name":"R","fields":[{"name":"r","type":"R","default":{}}]}"#;
        assert!(encode(endless, "{}").is_err());
        let deep = r#"{"r":"#.repeat(10_000) + "{}" + &"}".repeat(10_000);
        assert!(encode(endless, &deep).is_err());

        // Each level doubles the number of defaults.
        let mut schema = format!(
            r#"{{"type":"record","name":"R0","fields":[
            {{"name":"s","type":"string","default":"{}"}}]}}"#,
            "x".repeat(10_000)
        );
        for level in 0..30 {
            schema = format!(
                r#"{{"type":"record","name":"R{}","fields":[
                {{"name":"a","type":{schema},"default":{{}}}},
                {{"name":"b","type":"R{level}","default":{{}}}}]}}"#,
                level + 1
            );
        }
        let error = encode(&schema, "{}").unwrap_err();
        assert!(error.reason.contains("too large"));
    }
}
