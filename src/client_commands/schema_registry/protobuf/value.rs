//! Converts Protobuf messages to JSON, with Protobuf's own mapping: names in lower camel case, 64-bit integers as
//! strings, and short forms of well-known types such as `Timestamp`.

use std::collections::BTreeMap;

use super::schema::{Field, Kind, Message, ProtobufSchema};
use super::wire::{WireValue, next_field};
use crate::schema_registry::input::{Input, Invalid, text, unzigzag};
use crate::schema_registry::json::{JsonWriter, date_time, decimal};

/// Fields of a message, by their position in the schema. Unknown fields are left out.
struct Values<'a> {
    message: &'a Message,
    by_position: BTreeMap<usize, Vec<WireValue<'a>>>,
}

impl<'a> Values<'a> {
    fn read(message: &'a Message, data: &'a [u8]) -> Result<Self, Invalid> {
        let mut input = Input(data);
        let mut by_position: BTreeMap<_, Vec<_>> = BTreeMap::new();
        while let Some((number, value)) = next_field(&mut input)? {
            if let Some(position) = message.position(number) {
                by_position.entry(position).or_default().push(value);
            }
        }
        Ok(Self { message, by_position })
    }

    fn all(&self, number: u64) -> &[WireValue<'a>] {
        let position = self.message.position(number);
        let values = position.and_then(|position| self.by_position.get(&position));
        values.map(Vec::as_slice).unwrap_or_default()
    }

    fn integer(&self, number: u64) -> i64 {
        match self.all(number).last() {
            Some(WireValue::Varint(value)) => *value as i64,
            _ => 0,
        }
    }

    fn bytes(&self, number: u64) -> &'a [u8] {
        match self.all(number).last() {
            Some(WireValue::Bytes(bytes)) => bytes,
            _ => &[],
        }
    }
}

impl ProtobufSchema {
    /// Converts the message that the indexes select.
    pub fn to_json(&self, indexes: &[i64], data: &[u8]) -> Result<Vec<u8>, Invalid> {
        let mut out = JsonWriter::new(data.len());
        self.write_message(self.message_at(indexes)?, data, &mut out)?;
        Ok(out.into_text())
    }

    fn write_message(&self, index: usize, data: &[u8], out: &mut JsonWriter) -> Result<(), Invalid> {
        let message = self.messages.get(index).ok_or("the schema is invalid")?;
        let values = Values::read(message, data)?;
        out.nested(|out| {
            if has_short_form(message) {
                return self.write_short_form(&values, out);
            }
            out.raw("{")?;
            self.write_fields(&values, out)?;
            out.raw("}")
        })
    }

    fn write_fields(&self, values: &Values<'_>, out: &mut JsonWriter) -> Result<(), Invalid> {
        for (position, found) in &values.by_position {
            if let Some(field) = values.message.fields.get(*position) {
                out.name(&field.name)?;
                self.write_field(field, found, out)?;
            }
        }
        Ok(())
    }

    fn write_field(
        &self,
        field: &Field,
        values: &[WireValue<'_>],
        out: &mut JsonWriter,
    ) -> Result<(), Invalid> {
        if !field.is_repeated {
            return match values {
                [] => self.write_value(&field.kind, zero(&field.kind), out),
                [value] => self.write_value(&field.kind, *value, out),
                // Several occurrences of a message are parts of it. Of other values, the last one counts.
                [.., last] => match field.kind {
                    Kind::Message(index) => self.write_message(index, &joined(values), out),
                    _ => self.write_value(&field.kind, *last, out),
                },
            };
        }
        if let Kind::Message(index) = field.kind
            && let Some(entry) = self.messages.get(index).filter(|message| message.is_map_entry)
        {
            return self.write_map(entry, values, out);
        }
        out.raw("[")?;
        for value in values {
            match value {
                WireValue::Bytes(packed) if is_number(&field.kind) => {
                    let mut input = Input(packed);
                    while !input.is_empty() {
                        out.separate()?;
                        self.write_value(&field.kind, packed_value(&field.kind, &mut input)?, out)?;
                    }
                }
                value => {
                    out.separate()?;
                    self.write_value(&field.kind, *value, out)?;
                }
            }
        }
        out.raw("]")
    }

    fn write_map(
        &self,
        entry: &Message,
        values: &[WireValue<'_>],
        out: &mut JsonWriter,
    ) -> Result<(), Invalid> {
        let field = |number| {
            let position = entry.position(number);
            let field = position.and_then(|position| entry.fields.get(position));
            field.ok_or("the schema has a map without keys or values")
        };
        let (key_field, value_field) = (field(1)?, field(2)?);
        out.raw("{")?;
        for value in values {
            let WireValue::Bytes(data) = value else {
                return Err("the data does not match the schema".into());
            };
            let found = Values::read(entry, data)?;
            let mut key = JsonWriter::new(data.len());
            self.write_field(key_field, found.all(1), &mut key)?;
            let key = key.into_text();
            let key = text(&key)?;
            out.separate()?;
            // Names are strings in JSON.
            let quote = if key.starts_with('"') { "" } else { "\"" };
            out.raw(&format!("{quote}{key}{quote}:"))?;
            self.write_field(value_field, found.all(2), out)?;
        }
        out.raw("}")
    }

    fn write_value(&self, kind: &Kind, value: WireValue<'_>, out: &mut JsonWriter) -> Result<(), Invalid> {
        match (kind, value) {
            (Kind::Double, WireValue::Fixed64(bytes)) => {
                let number = f64::from_le_bytes(bytes);
                out.float(number, number)
            }
            (Kind::Float, WireValue::Fixed32(bytes)) => {
                let number = f32::from_le_bytes(bytes);
                out.float(number.into(), number)
            }
            (Kind::Int32, WireValue::Varint(value)) => out.value(value as i32),
            (Kind::Int64, WireValue::Varint(value)) => out.value((value as i64).to_string()),
            (Kind::Uint32, WireValue::Varint(value)) => out.value(value as u32),
            (Kind::Uint64, WireValue::Varint(value)) => out.value(value.to_string()),
            (Kind::Sint32, WireValue::Varint(value)) => out.value(unzigzag(value) as i32),
            (Kind::Sint64, WireValue::Varint(value)) => out.value(unzigzag(value).to_string()),
            (Kind::Fixed32, WireValue::Fixed32(bytes)) => out.value(u32::from_le_bytes(bytes)),
            (Kind::Fixed64, WireValue::Fixed64(bytes)) => out.value(u64::from_le_bytes(bytes).to_string()),
            (Kind::Sfixed32, WireValue::Fixed32(bytes)) => out.value(i32::from_le_bytes(bytes)),
            (Kind::Sfixed64, WireValue::Fixed64(bytes)) => out.value(i64::from_le_bytes(bytes).to_string()),
            (Kind::Bool, WireValue::Varint(value)) => out.value(value != 0),
            (Kind::String, WireValue::Bytes(bytes)) => out.value(text(bytes)?),
            (Kind::Bytes, WireValue::Bytes(bytes)) => out.base64(bytes),
            (Kind::Message(index), WireValue::Bytes(data)) => self.write_message(*index, data, out),
            (Kind::Enum(index), WireValue::Varint(value)) => {
                let number = value as i32;
                match self.enums.get(*index).and_then(|names| names.get(&number)) {
                    Some(name) => out.value(name),
                    None => out.value(number),
                }
            }
            (Kind::Named(name), _) => Err(format!("the schema does not define the type {name}").into()),
            _ => Err("the data does not match the schema".into()),
        }
    }

    fn write_short_form(&self, values: &Values<'_>, out: &mut JsonWriter) -> Result<(), Invalid> {
        match values.message.full_name.as_str() {
            "google.protobuf.Timestamp" => {
                let (seconds, nanos) = (values.integer(1), values.integer(2));
                out.value(format!("{}{}Z", date_time(seconds, 0), fraction(nanos)?))
            }
            "google.protobuf.Duration" => {
                let (seconds, nanos) = (values.integer(1), values.integer(2));
                let sign = if seconds < 0 || nanos < 0 { "-" } else { "" };
                let fraction = fraction(nanos.saturating_abs())?;
                out.value(format!("{sign}{}{fraction}s", seconds.unsigned_abs()))
            }
            "google.protobuf.FieldMask" => {
                let paths = values.all(1).iter().filter_map(|path| match path {
                    WireValue::Bytes(path) => Some(text(path).map(super::schema::json_name)),
                    _ => None,
                });
                out.value(paths.collect::<Result<Vec<_>, _>>()?.join(","))
            }
            "google.protobuf.Any" => self.write_any(values, out),
            "google.protobuf.Value" => match values.by_position.last_key_value() {
                Some((position, found)) if *position > 0 => match values.message.fields.get(*position) {
                    Some(field) => self.write_field(field, found, out),
                    None => out.raw("null"),
                },
                _ => out.raw("null"),
            },
            "confluent.type.Decimal" => {
                let scale =
                    usize::try_from(values.integer(3)).map_err(|_| "a decimal has a negative scale")?;
                out.raw(&decimal(values.bytes(1), scale)?)
            }
            // Messages whose JSON is that of their only field.
            _ => match values.message.fields.first() {
                Some(field) => self.write_field(field, values.all(field.number), out),
                None => out.raw("null"),
            },
        }
    }

    /// Writes a message with the name of its type.
    fn write_any(&self, values: &Values<'_>, out: &mut JsonWriter) -> Result<(), Invalid> {
        let (url, data) = (text(values.bytes(1))?, values.bytes(2));
        out.raw("{")?;
        out.name("@type")?;
        out.value(url)?;
        let name = url.rsplit('/').next().unwrap_or_default();
        match self
            .message_named(name)
            .and_then(|index| Some((index, self.messages.get(index)?)))
        {
            Some((index, message)) if has_short_form(message) => {
                out.name("value")?;
                self.write_message(index, data, out)?;
            }
            Some((_, message)) => self.write_fields(&Values::read(message, data)?, out)?,
            None => {
                out.name("value")?;
                out.base64(data)?;
            }
        }
        out.raw("}")
    }
}

/// Returns whether the JSON of a message is not an object with its fields.
fn has_short_form(message: &Message) -> bool {
    if message.full_name == "confluent.type.Decimal" {
        return true;
    }
    let name = message.full_name.strip_prefix("google.protobuf.");
    name.is_some_and(|name| {
        matches!(name, "Timestamp" | "Duration" | "FieldMask" | "Any" | "Struct")
            || (name.ends_with("Value") && name != "EnumValue")
    })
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

fn joined(values: &[WireValue<'_>]) -> Vec<u8> {
    let mut joined = Vec::new();
    for value in values {
        if let WireValue::Bytes(part) = value {
            joined.extend_from_slice(part);
        }
    }
    joined
}

fn is_number(kind: &Kind) -> bool {
    !matches!(
        kind,
        Kind::String | Kind::Bytes | Kind::Message(_) | Kind::Named(_)
    )
}

/// Reads one of several numbers that are stored together.
fn packed_value<'a>(kind: &Kind, input: &mut Input<'a>) -> Result<WireValue<'a>, Invalid> {
    Ok(match zero(kind) {
        WireValue::Fixed64(_) => WireValue::Fixed64(input.array()?),
        WireValue::Fixed32(_) => WireValue::Fixed32(input.array()?),
        _ => WireValue::Varint(input.varint()?),
    })
}

/// Returns the value of a field that is absent.
fn zero(kind: &Kind) -> WireValue<'static> {
    match kind {
        Kind::Double | Kind::Fixed64 | Kind::Sfixed64 => WireValue::Fixed64([0; 8]),
        Kind::Float | Kind::Fixed32 | Kind::Sfixed32 => WireValue::Fixed32([0; 4]),
        Kind::String | Kind::Bytes | Kind::Message(_) | Kind::Named(_) => WireValue::Bytes(&[]),
        _ => WireValue::Varint(0),
    }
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
            message First { extensions 100 to 199 [declaration = { number: 100 }, declaration = { number: 101 }]; }
            message Order {
              reserved 4, 5; /* message Unused {} */
              message Line { optional int32 unit_count = 1 [deprecated = true, json_name = "units"]; }
              enum State { option allow_alias = true; NEW = 0; OPEN = 0; LOST = -1 [(note) = "x"]; }
              repeated Line lines = 1;
              oneof choice { .a.b.Order.State state = 2; group Part = 3 { optional string name = 1; } }
              map<int32, Order.Line> by_id = 0x6;
            }
            service Orders { rpc Get(Order) returns (Order) { option x = 1; } }"#;
        let data = [
            &[0x0a, 2, 0x08, 7, 0x0a, 0][..],
            &[0x10, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1],
            &[0x1b, 0x0a, 1, b'x', 0x1c],
            &[0x32, 6, 0x08, 5, 0x12, 2, 0x08, 9],
        ];
        let json =
            r#"{"lines":[{"units":7},{}],"state":"LOST","part":{"name":"x"},"byId":{"5":{"units":9}}}"#;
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
            ("M key = 1; bool value = 2;", [0x0a, 0], r#"{"x":[{"key":{}}]}"#),
            (
                "repeated string key = 1; bool value = 2;",
                [0x0a, 0],
                r#"{"x":[{"key":[""]}]}"#,
            ),
        ] {
            let schema = format!("message M {{ repeated XEntry x = 1; message XEntry {{ {fields} }} }}");
            assert_eq!(
                decode(&schema, &[0], &[[0x0a, 2], entry].concat()).as_deref(),
                Ok(json)
            );
        }
    }

    #[test]
    fn maps_do_not_bypass_the_depth_limit() {
        for (schema, tag) in [
            ("message M { map<M, bool> x = 1; }", 0x0a),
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
            assert!(reason.contains("levels"), "{reason}");
        }
    }

    #[test]
    fn well_known_types_have_short_forms() {
        let schema = "import \"google/protobuf/struct.proto\"; message M { google.protobuf.Value v = 1;
            google.protobuf.Duration d = 2; google.protobuf.Int64Value i = 3; google.protobuf.Timestamp t = 4; }";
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
        let deep = "message M {".repeat(100_000);
        assert!(ProtobufSchema::parse(&deep, &[]).is_err());
        assert!(ProtobufSchema::parse("message M { int32 x = 1 [", &[]).is_err());
    }
}
