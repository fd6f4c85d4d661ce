//! Converts Protobuf messages to JSON, with Protobuf's own mapping: names in lower camel case,
//! 64-bit integers as strings, and short forms of well-known types. A *short form* is the special
//! JSON of such a type, such as `"1.5s"` for a `Duration`.
//!
//! prost-reflect decodes the messages. Its JSON serializer is not used, because it does not limit
//! the nesting depth of `Any` (see docs/decisions/0021-use-libraries-outside-the-core.md).

use bytes::Bytes;
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage as _, Value,
};

use super::schema::{
    ProtobufMessage, ProtobufSchema, UNDEFINED, camel_case, enum_value_name, field_number,
    json_name,
};
use crate::input::{Invalid, text};
use crate::json::{JsonWriter, date_time, decimal};

/// Maximum size of an encoded message. Decoding many small nested messages takes over a hundred
/// times as much memory.
const DATA_BYTES_MAX: usize = 4 << 20;

impl ProtobufSchema {
    /// Converts the message that the indexes select: `[1, 0]` is the first nested message of the
    /// second top-level message of the schema.
    pub fn to_json(&self, indexes: &[i64], data: &[u8]) -> Result<Vec<u8>, Invalid> {
        ProtobufMessage(self.message_at(indexes)?).to_json(data)
    }
}

impl ProtobufMessage {
    pub(crate) fn to_json(&self, data: &[u8]) -> Result<Vec<u8>, Invalid> {
        if data.len() > DATA_BYTES_MAX {
            return Err(format!("the message has more than {DATA_BYTES_MAX} bytes").into());
        }

        let mut out = JsonWriter::new(data.len());
        let message = decode_message(self.0.clone(), Bytes::copy_from_slice(data))?;
        write_message(&message, &mut out)?;
        Ok(out.into_text())
    }
}

fn decode_message(descriptor: MessageDescriptor, data: Bytes) -> Result<DynamicMessage, Invalid> {
    DynamicMessage::decode(descriptor, data).map_err(|error| error.to_string().into())
}

fn write_message(message: &DynamicMessage, out: &mut JsonWriter) -> Result<(), Invalid> {
    out.nested(|out| match message.descriptor().full_name() {
        // The schema parser substitutes this placeholder for each type that no file defines.
        UNDEFINED => Err("the schema does not define the type of a field".into()),
        name if has_short_form(name) => write_short_form(name, message, out),
        _ => {
            out.raw("{")?;
            write_fields(message, out)?;
            out.raw("}")
        }
    })
}

/// Writes the fields in the order of the schema. Unknown fields are left out.
fn write_fields(message: &DynamicMessage, out: &mut JsonWriter) -> Result<(), Invalid> {
    let mut fields: Vec<_> = message.fields().collect();
    // The path of a descriptor ends with the position of the field in its message.
    fields.sort_by_key(|(field, _)| field.path().last().copied());

    for (field, value) in fields {
        out.name(json_name(&field))?;
        write_value(&field, value, out)?;
    }
    Ok(())
}

/// Writes the value of a field, or its default. Writes `null` if the type has no such field, which
/// can happen if a schema brings its own definition of a well-known type.
fn write_field(message: &DynamicMessage, number: u32, out: &mut JsonWriter) -> Result<(), Invalid> {
    match message.descriptor().get_field(number) {
        Some(field) => write_value(&field, &message.get_field(&field), out),
        None => out.raw("null"),
    }
}

fn write_value(
    field: &FieldDescriptor,
    value: &Value,
    out: &mut JsonWriter,
) -> Result<(), Invalid> {
    match value {
        Value::Bool(value) => out.value(value),
        Value::I32(number) => out.value(number),
        Value::U32(number) => out.value(number),
        Value::I64(number) => out.value(number.to_string()),
        Value::U64(number) => out.value(number.to_string()),
        Value::F32(number) => out.float(f64::from(*number), number),
        Value::F64(number) => out.float(*number, number),
        Value::String(string) => out.value(string),
        Value::Bytes(bytes) => out.base64(bytes),
        Value::EnumNumber(number) => write_enum(field, *number, out),
        Value::Message(message) => write_message(message, out),
        Value::List(entries) if is_map(field) => write_map(entries, out),
        Value::List(values) => {
            out.raw("[")?;
            for value in values {
                out.separate()?;
                write_value(field, value, out)?;
            }
            out.raw("]")
        }
        // Not expected: the schema parser removes the map options, so maps are decoded as lists.
        Value::Map(_) => Err("the data does not match the schema".into()),
    }
}

/// Writes the name of an enum value, or its number if the schema does not define it.
fn write_enum(field: &FieldDescriptor, number: i32, out: &mut JsonWriter) -> Result<(), Invalid> {
    if let Kind::Enum(enumeration) = field.kind()
        && let Some(value) = enumeration.get_value(number)
    {
        return out.value(enum_value_name(&value));
    }
    out.value(number)
}

/// Returns whether a field is a map, judging by the name and fields of its entry type. The Karapace
/// registry does not preserve the `map_entry` option.
pub(super) fn is_map(field: &FieldDescriptor) -> bool {
    let Kind::Message(entry) = field.kind() else {
        return false;
    };

    // The entry type of `by_id` is `ByIdEntry`, nested in the message of the field.
    let entry_name = format!("{}Entry", field.name().replace('_', ""));
    let is_entry_type = entry.name().eq_ignore_ascii_case(&entry_name)
        && entry.parent_message().as_ref() == Some(field.parent_message());
    if !is_entry_type || entry.fields().len() != 2 {
        return false;
    }

    let key = entry.get_field(field_number::ENTRY_KEY);
    let value = entry.get_field(field_number::ENTRY_VALUE);
    let (Some(key), Some(value)) = (key, value) else {
        return false;
    };
    let is_key = key.name() == "key" && !key.is_list() && key.kind().as_message().is_none();
    let is_value = value.name() == "value" && !value.is_list();
    is_key && is_value
}

/// Writes a list of map entries as an object.
fn write_map(entries: &[Value], out: &mut JsonWriter) -> Result<(), Invalid> {
    out.raw("{")?;
    for entry in entries.iter().filter_map(Value::as_message) {
        write_map_key(entry, out)?;
        write_field(entry, field_number::ENTRY_VALUE, out)?;
    }
    out.raw("}")
}

/// Writes the key of a map entry, which is a scalar, as the name of the next member of an object.
fn write_map_key(entry: &DynamicMessage, out: &mut JsonWriter) -> Result<(), Invalid> {
    // The key goes to a writer of its own, because its text decides whether it needs quotes.
    // The input size 0 selects the smallest size limit.
    let mut key_writer = JsonWriter::new(0);
    write_field(entry, field_number::ENTRY_KEY, &mut key_writer)?;
    let key = key_writer.into_text();
    let key = text(&key)?;

    // JSON object keys must be strings, so quote numeric and boolean keys.
    let quote = if key.starts_with('"') { "" } else { "\"" };
    out.separate()?;
    out.raw(&format!("{quote}{key}{quote}:"))
}

/// Writes a well-known type in its special JSON form.
fn write_short_form(
    name: &str,
    message: &DynamicMessage,
    out: &mut JsonWriter,
) -> Result<(), Invalid> {
    match name {
        "google.protobuf.Timestamp" => write_timestamp(message, out),
        "google.protobuf.Duration" => write_duration(message, out),
        "google.protobuf.FieldMask" => write_field_mask(message, out),
        "google.protobuf.Any" => write_any(message, out),
        // A `Value` is a `oneof` with a field for each JSON type. It is null if no field is set, or
        // only `null_value`.
        "google.protobuf.Value" => match message.fields().last() {
            Some((field, value)) if field.number() > field_number::NULL_VALUE => {
                write_value(&field, value, out)
            }
            _ => out.raw("null"),
        },
        "confluent.type.Decimal" => write_decimal(message, out),
        // Messages whose JSON is that of their only field.
        _ => write_field(message, field_number::WRAPPED, out),
    }
}

fn write_timestamp(timestamp: &DynamicMessage, out: &mut JsonWriter) -> Result<(), Invalid> {
    let seconds = integer_field(timestamp, field_number::SECONDS);
    let nanos = integer_field(timestamp, field_number::NANOS);

    let time = date_time(seconds, 0).ok_or("a timestamp is out of range")?;
    out.value(format!("{time}{}Z", fraction(nanos)?))
}

fn write_duration(duration: &DynamicMessage, out: &mut JsonWriter) -> Result<(), Invalid> {
    let seconds = integer_field(duration, field_number::SECONDS);
    let nanos = integer_field(duration, field_number::NANOS);

    // Both fields carry the sign. In -0.5 s, the seconds are 0 and only the nanoseconds show it.
    let sign = if seconds < 0 || nanos < 0 { "-" } else { "" };
    let fraction = fraction(nanos.saturating_abs())?;
    out.value(format!("{sign}{}{fraction}s", seconds.unsigned_abs()))
}

/// Writes the paths of a `FieldMask` as one string, separated by commas.
fn write_field_mask(mask: &DynamicMessage, out: &mut JsonWriter) -> Result<(), Invalid> {
    let field = mask.get_field_by_number(field_number::MASK_PATHS);
    let paths: Vec<_> = match field.as_deref() {
        Some(Value::List(paths)) => paths
            .iter()
            .filter_map(Value::as_str)
            .map(camel_case)
            .collect(),
        _ => Vec::new(),
    };
    out.value(paths.join(","))
}

/// Writes Confluent's `Decimal` as a number. Its precision is not needed.
fn write_decimal(message: &DynamicMessage, out: &mut JsonWriter) -> Result<(), Invalid> {
    let unscaled = bytes_field(message, field_number::DECIMAL_VALUE);
    let Ok(scale) = usize::try_from(integer_field(message, field_number::DECIMAL_SCALE)) else {
        return Err("a decimal has a negative scale".into());
    };
    out.raw(&decimal(&unscaled, scale)?)
}

/// Writes a `google.protobuf.Any`: its type URL as `@type`, followed by the packed message. A short
/// form goes into the member `value`. So do the bytes in base64, if the schema lacks the type.
fn write_any(any: &DynamicMessage, out: &mut JsonWriter) -> Result<(), Invalid> {
    let url = any.get_field_by_number(field_number::ANY_TYPE_URL);
    let url = url.as_deref().and_then(Value::as_str).unwrap_or_default();
    let data = bytes_field(any, field_number::ANY_VALUE);

    out.raw("{")?;
    out.name("@type")?;
    out.value(url)?;

    let name = url.rsplit('/').next().unwrap_or_default();
    match any.descriptor().parent_pool().get_message_by_name(name) {
        Some(descriptor) if has_short_form(name) => {
            out.name("value")?;
            write_message(&decode_message(descriptor, data)?, out)?;
        }
        Some(descriptor) => write_fields(&decode_message(descriptor, data)?, out)?,
        None => {
            out.name("value")?;
            out.base64(&data)?;
        }
    }

    out.raw("}")
}

/// Returns 0 if the field is missing or has another type. A schema can replace the definition of a
/// well-known type.
fn integer_field(message: &DynamicMessage, number: u32) -> i64 {
    match message.get_field_by_number(number).as_deref() {
        Some(Value::I64(value)) => *value,
        Some(Value::I32(value)) => i64::from(*value),
        _ => 0,
    }
}

/// Returns no bytes if the field is missing or has another type.
fn bytes_field(message: &DynamicMessage, number: u32) -> Bytes {
    match message.get_field_by_number(number).as_deref() {
        Some(Value::Bytes(bytes)) => bytes.clone(),
        _ => Bytes::new(),
    }
}

/// Returns whether the message type has a special JSON form instead of an object with its fields.
pub(super) fn has_short_form(name: &str) -> bool {
    if name == "confluent.type.Decimal" {
        return true;
    }

    match name.strip_prefix("google.protobuf.") {
        Some("Timestamp" | "Duration" | "FieldMask" | "Any" | "Struct") => true,
        // This type describes a value of an enum definition. It is not a wrapper.
        Some("EnumValue") => false,
        // `Value`, `ListValue`, and wrappers such as `Int64Value`.
        Some(name) => name.ends_with("Value"),
        None => false,
    }
}

/// Formats the nanoseconds of a second with 0, 3, 6 or 9 digits.
fn fraction(nanos: i64) -> Result<String, Invalid> {
    Ok(match nanos {
        0 => String::new(),
        1..1_000_000_000 if nanos % 1_000_000 == 0 => format!(".{:03}", nanos / 1_000_000),
        1..1_000_000_000 if nanos % 1000 == 0 => format!(".{:06}", nanos / 1000),
        1..1_000_000_000 => format!(".{nanos:09}"),
        _ => return Err("a time has an invalid number of nanoseconds".into()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(schema: &str, indexes: &[i64], data: &[u8]) -> Result<String, Invalid> {
        let json = ProtobufSchema::parse(schema, &[])?.to_json(indexes, data)?;
        Ok(String::from_utf8(json).expect("UTF-8"))
    }

    #[test]
    fn the_parser_skips_what_values_do_not_need() {
        let schema = r#"
            syntax = "proto2"; // comment
            package a.b; import "x.proto";
            option (extra) = { list: [1, 2] text: "}\"" };
            message First { extensions 100 to 199
              [declaration = { number: 100 }, declaration = { number: 101 }]; }
            message Order {
              reserved 4, 5; /* message Unused {} */
              message Line {
                optional int32 unit_count = 1 [deprecated = true, json_name = "units"]; }
              enum State { option allow_alias = true; NEW = 0; OPEN = 0; LOST = -1 [(note) = "x"]; }
              repeated Line lines = 1;
              oneof choice {
                .a.b.Order.State state = 2; group Part = 3 { optional string name = 1; } }
              map<int32, Order.Line> by_id = 0x6;
            }
            service Orders { rpc Get(Order) returns (Order) { option x = 1; } }"#;

        let data = [
            &[0x0a, 2, 0x08, 7, 0x0a, 0][..],
            &[
                0x10, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1,
            ],
            &[0x1b, 0x0a, 1, b'x', 0x1c],
            &[0x32, 6, 0x08, 5, 0x12, 2, 0x08, 9],
        ];
        let json = concat!(
            r#"{"lines":[{"units":7},{}],"state":"LOST","#,
            r#""part":{"name":"x"},"byId":{"5":{"units":9}}}"#
        );

        assert_eq!(decode(schema, &[1], &data.concat()).as_deref(), Ok(json));
        assert_eq!(
            decode(schema, &[1, 0], &[0x08, 1]).as_deref(),
            Ok(r#"{"units":1}"#)
        );
        assert!(decode(schema, &[1, 9], &[]).is_err());
    }

    #[test]
    fn maps_can_be_repeated_messages() {
        let schema = "message M { repeated .M.ByIdEntry by_id = 1;
            message ByIdEntry { int32 key = 1; bool value = 2; } }";
        let json = r#"{"byId":{"7":true,"0":false}}"#;
        assert_eq!(
            decode(schema, &[0], &[0x0a, 4, 0x08, 7, 0x10, 1, 0x0a, 0]).as_deref(),
            Ok(json)
        );
    }

    #[test]
    fn other_messages_named_entry_are_not_maps() {
        for (fields, entry, json) in [
            (
                "int32 key = 3; bool value = 4;",
                [0x18, 7],
                r#"{"x":[{"key":7}]}"#,
            ),
            (
                "M key = 1; bool value = 2;",
                [0x0a, 0],
                r#"{"x":[{"key":{}}]}"#,
            ),
            (
                "repeated string key = 1; bool value = 2;",
                [0x0a, 0],
                r#"{"x":[{"key":[""]}]}"#,
            ),
        ] {
            let schema =
                format!("message M {{ repeated XEntry x = 1; message XEntry {{ {fields} }} }}");
            assert_eq!(
                decode(&schema, &[0], &[[0x0a, 2], entry].concat()).as_deref(),
                Ok(json)
            );
        }
    }

    #[test]
    fn maps_do_not_bypass_the_depth_limit() {
        assert!(ProtobufSchema::parse("message M { map<M, bool> x = 1; }", &[]).is_err());
        for (schema, tag) in [
            ("message M { map<int32, M> x = 2; }", 0x12),
            (
                "message M { option map_entry = true; int32 key = 1; repeated M value = 2; }",
                0x12,
            ),
        ] {
            let mut nested = Vec::new();
            for _ in 0..300 {
                let length = nested.len();
                nested.splice(0..0, [tag, length as u8 | 0x80, (length >> 7) as u8]);
            }

            let Invalid(reason) = decode(schema, &[0], &nested).expect_err(schema);
            assert!(reason.contains("recursion limit"), "{reason}");
        }
    }

    #[test]
    fn any_does_not_bypass_the_depth_limit() {
        let mut nested = Vec::new();
        for _ in 0..300 {
            let length = nested.len();
            let value = [0x12, length as u8 | 0x80, (length >> 7) as u8];
            nested = [&b"\x0a\x02/M"[..], &value, &nested].concat();
            let length = nested.len();
            nested.splice(0..0, [0x0a, length as u8 | 0x80, (length >> 7) as u8]);
        }

        let schema = "message M { google.protobuf.Any any = 1; }";
        let Invalid(reason) = decode(schema, &[0], &nested).expect_err("too deep");
        assert!(reason.contains("levels"), "{reason}");
    }

    #[test]
    fn options_are_not_copied_for_each_extension_range() {
        let ranges = "1,/*[*/".repeat(50_000);
        let option = "x".repeat(500_000);
        let schema = format!("message M {{ extensions {ranges} 2 [(a) = '{option}']; }}");
        assert_eq!(decode(&schema, &[0], &[]).as_deref(), Ok("{}"));
    }

    #[test]
    fn schemas_that_registries_accept_are_parsed() {
        let schema = r#"// comment
            edition = "2023"; import "confluent/meta.proto";
            message M {
              map<string, int32> counts = 9; message Inner { bool b = 1; }
              B b = 2 [(confluent.field_meta) = { doc: "http://x" }];
              confluent.type.Decimal price = 1;
              missing.Color unused = 3;
              google.protobuf.Empty empty = 4;
            }
            enum A { NONE = 0; } enum B { NONE = 0; }"#;

        let copy = "package google.protobuf; message Empty {}".to_owned();
        let schema = ProtobufSchema::parse(schema, &[copy]).expect("valid");
        let json = schema.to_json(&[0], &[0x0a, 5, 0x0a, 1, 15, 0x18, 1, 0x10, 0]);
        assert_eq!(json, Ok(br#"{"b":"NONE","price":1.5}"#.to_vec()));
        assert_eq!(
            schema.to_json(&[0, 0], &[0x08, 1]),
            Ok(br#"{"b":true}"#.to_vec())
        );
    }

    #[test]
    fn the_types_that_registries_provide_need_no_reference() {
        let messages = "Color Date DateTime Decimal Expr Fraction Interval LatLng LocalizedText \
                        Money PhoneNumber PostalAddress Quaternion TimeOfDay TimeZone";
        for name in messages.split(' ') {
            let schema = format!("syntax = 'proto3'; message M {{ google.type.{name} a = 1; }}");
            assert_eq!(
                decode(&schema, &[0], &[0x0a, 0]).as_deref(),
                Ok(r#"{"a":{}}"#),
                "{name}"
            );
        }

        let schema = "syntax = 'proto3'; message M { google.protobuf.SourceContext a = 1; }";
        assert_eq!(
            decode(schema, &[0], &[0x0a, 0]).as_deref(),
            Ok(r#"{"a":{}}"#)
        );

        for (name, first) in [
            ("CalendarPeriod", "DAY"),
            ("DayOfWeek", "MONDAY"),
            ("Month", "JANUARY"),
        ] {
            let schema = format!("syntax = 'proto3'; message M {{ google.type.{name} a = 1; }}");
            assert_eq!(
                decode(&schema, &[0], &[0x08, 1]),
                Ok(format!(r#"{{"a":"{first}"}}"#))
            );
        }
    }

    #[test]
    fn fields_can_have_the_same_json_name() {
        let schema = "message M { optional int32 user_id = 1; optional int32 userId = 2; }";
        assert_eq!(
            decode(schema, &[0], &[0x10, 7]).as_deref(),
            Ok(r#"{"userId":7}"#)
        );
    }

    #[test]
    fn an_undefined_type_can_have_the_name_of_another_type() {
        let schema = "message Color { int32 id = 1; missing.Color rgb = 2; }";
        assert_eq!(
            decode(schema, &[0], &[0x08, 7]).as_deref(),
            Ok(r#"{"id":7}"#)
        );
        assert!(decode(schema, &[0], &[0x12, 0]).is_err());
    }

    #[test]
    fn groups_do_not_bypass_the_depth_limit() {
        assert!(decode("message M {}", &[0], &vec![0x0b; 100_000]).is_err());
        for level in [
            "optional group G = 1 {",
            "oneof o { group G = 1 {",
            "extend M { optional group G = 1 {",
        ] {
            let schema = format!("message M {{ {}", level.repeat(20_000));
            assert!(ProtobufSchema::parse(&schema, &[]).is_err());
        }
    }

    #[test]
    fn well_known_types_have_short_forms() {
        let schema = r#"import "google/protobuf/struct.proto"; message M {
            google.protobuf.Value v = 1; google.protobuf.Duration d = 2;
            google.protobuf.Int64Value i = 3; google.protobuf.Timestamp t = 4; }"#;
        let data = [
            &[0x0a, 4, 0x32, 2, 0x0a, 0][..],
            &[0x12, 4, 0x08, 1, 0x10, 100],
            &[0x1a, 0],
            &[0x22, 0],
        ];

        let json = r#"{"v":[null],"d":"1.000000100s","i":"0","t":"1970-01-01T00:00:00Z"}"#;
        assert_eq!(decode(schema, &[0], &data.concat()).as_deref(), Ok(json));
    }

    #[test]
    fn invalid_data_is_refused() {
        let schema = "message M { M m = 1; repeated Missing x = 2; }";
        let mut nested = Vec::new();
        for _ in 0..200 {
            let length = nested.len();
            nested.splice(0..0, [0x0a, length as u8 | 0x80, (length >> 7) as u8]);
        }

        for data in [
            &nested[..],
            &[0x0a],
            &[0x0a, 5, 1],
            &[0x12, 0],
            &[0x08, 1],
            &[0x0b],
            &[0x0c],
            &[0xff; 11],
        ] {
            assert!(decode(schema, &[0], data).is_err(), "{data:?}");
        }

        for depth in [10_000, 100_000] {
            assert!(ProtobufSchema::parse(&"message M {".repeat(depth), &[]).is_err());
        }
        assert!(ProtobufSchema::parse("message M { int32 x = 1 [", &[]).is_err());
    }
}
