//! Converts JSON to Protobuf messages. It is the inverse of the conversion in `value.rs`.
//!
//! The output is that of Protobuf's own libraries: fields in the order of their numbers, and
//! without the default values that proto3 leaves out. Equal keys thus have equal bytes, which
//! partitioning and compaction depend on.

use std::collections::{BTreeMap, HashMap};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use jiff::Timestamp;
use jiff::civil::DateTime;
use prost_reflect::{EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::json;

use super::schema::{FieldRules, ProtobufSchema, UNDEFINED};
use super::value::{has_short_form, is_map};
use crate::input::{Budget, write_varint, write_zigzag};
use crate::json::EPOCH;
use crate::json_input::{EncodeError, Json, Member};

/// Maximum nesting depth of messages. It is the default recursion limit of Protobuf's parsers.
const DEPTH_MAX: usize = 100;
const VALUE: &str = "google.protobuf.Value";

/// Wire types.
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const SIZED: u64 = 2;
const GROUP_START: u64 = 3;
const GROUP_END: u64 = 4;
const FIXED_32: u64 = 5;

impl ProtobufSchema {
    pub fn encode(&self, message: &MessageDescriptor, json: &str) -> Result<Vec<u8>, EncodeError> {
        let mut writer = Writer {
            rules: &self.rules,
            budget: Budget::default(),
            depth: 0,
        };
        writer.message(message, json)
    }
}

struct Writer<'a> {
    rules: &'a HashMap<String, FieldRules>,
    budget: Budget,
    depth: usize,
}

impl Writer<'_> {
    fn message(&mut self, message: &MessageDescriptor, text: &str) -> Result<Vec<u8>, EncodeError> {
        if self.depth == DEPTH_MAX {
            return Err(EncodeError::new(format!(
                "the value has more than {DEPTH_MAX} levels"
            )));
        }
        self.depth += 1;
        let json = self.parse(text)?;
        let data = match message.full_name() {
            UNDEFINED => Err(EncodeError::new(
                "the schema does not define the type of this field",
            )),
            "google.protobuf.Any" => self.any(message, json.members()?),
            name if has_short_form(name) => self.numbered(message, &short_form(name, &json, text)?),
            _ => self.fields(message, json.members()?),
        };
        self.depth -= 1;
        data
    }

    fn parse<'a>(&mut self, text: &'a str) -> Result<Json<'a>, EncodeError> {
        self.budget.spend(text.len())?;
        Json::parse(text)
    }

    fn rules(&self, field: &FieldDescriptor) -> FieldRules {
        self.rules
            .get(field.full_name())
            .copied()
            .unwrap_or_default()
    }

    /// Encodes the members of an object. A field can have its JSON name or its name in the schema.
    fn fields(
        &mut self,
        message: &MessageDescriptor,
        members: &[Member<'_>],
    ) -> Result<Vec<u8>, EncodeError> {
        self.budget
            .spend(message.fields().len().saturating_mul(members.len() + 1))?;
        let mut encoded = BTreeMap::new();
        let mut oneofs = HashMap::new();
        for (name, value) in members {
            let invalid = |reason: &str| EncodeError::new(reason).in_field(name);
            let field = message
                .fields()
                .find(|field| json_name(field) == name)
                .or_else(|| message.get_field_by_name(name))
                .ok_or_else(|| invalid("the schema has no such field"))?;
            let is_value = field
                .kind()
                .as_message()
                .is_some_and(|kind| kind.full_name() == VALUE);
            if *value == "null" && (field.is_list() || !is_value) {
                continue;
            }
            if let Some(other) = self
                .rules(&field)
                .oneof
                .and_then(|oneof| oneofs.insert(oneof, name))
            {
                return Err(invalid(&format!(
                    "{other} is also set, and both belong to one oneof"
                )));
            }
            let data = self
                .field(&field, value)
                .map_err(|error| error.in_field(name))?;
            if encoded.insert(field.number(), data).is_some() {
                return Err(invalid("the field occurs twice"));
            }
        }
        let is_missing =
            |field: &FieldDescriptor| field.is_required() && !encoded.contains_key(&field.number());
        if let Some(field) = message.fields().find(is_missing) {
            return Err(EncodeError::new("the field is required").in_field(json_name(&field)));
        }
        Ok(encoded.into_values().flatten().collect())
    }

    /// Encodes the fields of a well-known type from their numbers and JSON texts.
    fn numbered(
        &mut self,
        message: &MessageDescriptor,
        values: &[(u32, String)],
    ) -> Result<Vec<u8>, EncodeError> {
        let mut out = Vec::new();
        for (number, value) in values {
            out.extend(self.field(&field_of(message, *number)?, value)?);
        }
        Ok(out)
    }

    fn any(
        &mut self,
        any: &MessageDescriptor,
        members: &[Member<'_>],
    ) -> Result<Vec<u8>, EncodeError> {
        let member = |wanted: &str| {
            let found = members.iter().find(|(name, _)| name == wanted);
            let missing = || EncodeError::new("the field is required").in_field(wanted);
            found.map(|(_, value)| *value).ok_or_else(missing)
        };
        let url = Json::parse(member("@type")?)?;
        let name = url.string()?.rsplit('/').next().unwrap_or_default();
        let data = match any.parent_pool().get_message_by_name(name) {
            Some(packed) if has_short_form(name) => self.message(&packed, member("value")?)?,
            Some(packed) => {
                let fields = members.iter().filter(|(name, _)| name != "@type");
                self.fields(&packed, &fields.cloned().collect::<Vec<_>>())?
            }
            None if members.len() == 2 && member("value").is_ok() => {
                Json::parse(member("value")?)?.base64()?
            }
            None => {
                return Err(url
                    .mismatch("a type that the schema defines")
                    .in_field("@type"));
            }
        };
        self.numbered(
            any,
            &[(1, member("@type")?.to_owned()), (2, base64_json(&data))],
        )
    }

    /// Encodes all values of a field, with their tags.
    fn field(&mut self, field: &FieldDescriptor, text: &str) -> Result<Vec<u8>, EncodeError> {
        let rules = self.rules(field);
        let mut out = Vec::new();
        if !field.is_list() {
            let data = self.value(field, text)?;
            let is_default = match wire_type(field) {
                SIZED | GROUP_START => data.is_empty() && field.kind().as_message().is_none(),
                _ => data.iter().all(|byte| *byte == 0),
            };
            if !(is_default && rules.omits_default) {
                write_tagged(field, wire_type(field), &data, &mut out);
            }
            return Ok(out);
        }
        let json = self.parse(text)?;
        if let Some(entry) = field.kind().as_message().filter(|_| is_map(field)) {
            for (key, value) in json.members()? {
                let data = self
                    .map_entry(entry, key, value)
                    .map_err(|error| error.in_field(key))?;
                write_tagged(field, SIZED, &data, &mut out);
            }
            return Ok(out);
        }
        let is_packed = rules.is_packed && !matches!(wire_type(field), SIZED | GROUP_START);
        let mut packed = Vec::new();
        for (index, element) in json.elements()?.iter().enumerate() {
            let data = self
                .value(field, element)
                .map_err(|error| error.in_element(index))?;
            if is_packed {
                packed.extend(data);
            } else {
                write_tagged(field, wire_type(field), &data, &mut out);
            }
        }
        if !packed.is_empty() {
            write_tagged(field, SIZED, &packed, &mut out);
        }
        Ok(out)
    }

    /// Encodes the key and the value of a map entry, even if they are defaults.
    fn map_entry(
        &mut self,
        entry: &MessageDescriptor,
        key: &str,
        value: &str,
    ) -> Result<Vec<u8>, EncodeError> {
        let key_field = field_of(entry, 1)?;
        let key = match key_field.kind() {
            Kind::Bool => key.to_owned(),
            _ => json!(key).to_string(),
        };
        let mut out = Vec::new();
        for (field, text) in [(key_field, key.as_str()), (field_of(entry, 2)?, value)] {
            write_tagged(
                &field,
                wire_type(&field),
                &self.value(&field, text)?,
                &mut out,
            );
        }
        Ok(out)
    }

    /// Encodes one value without its tag and length.
    fn value(&mut self, field: &FieldDescriptor, text: &str) -> Result<Vec<u8>, EncodeError> {
        match field.kind() {
            Kind::Message(message) => self.message(&message, text),
            kind => {
                self.budget
                    .spend(kind.as_enum().map_or(0, |values| values.values().len()))?;
                scalar(&kind, &self.parse(text)?)
            }
        }
    }
}

fn scalar(kind: &Kind, json: &Json<'_>) -> Result<Vec<u8>, EncodeError> {
    let mut out = Vec::new();
    match kind {
        Kind::Double => out.extend(json.float::<f64>()?.to_le_bytes()),
        Kind::Float => out.extend(json.float::<f32>()?.to_le_bytes()),
        // Negative numbers are sign-extended to 64 bits.
        Kind::Int32 => write_varint(json.integer::<i32>()? as u64, &mut out),
        Kind::Int64 => write_varint(json.integer::<i64>()? as u64, &mut out),
        Kind::Enum(values) => write_varint(enum_number(values, json)? as u64, &mut out),
        Kind::Uint32 => write_varint(json.integer::<u32>()?.into(), &mut out),
        Kind::Uint64 => write_varint(json.integer()?, &mut out),
        Kind::Sint32 => write_zigzag(json.integer::<i32>()?.into(), &mut out),
        Kind::Sint64 => write_zigzag(json.integer()?, &mut out),
        Kind::Fixed32 => out.extend(json.integer::<u32>()?.to_le_bytes()),
        Kind::Fixed64 => out.extend(json.integer::<u64>()?.to_le_bytes()),
        Kind::Sfixed32 => out.extend(json.integer::<i32>()?.to_le_bytes()),
        Kind::Sfixed64 => out.extend(json.integer::<i64>()?.to_le_bytes()),
        Kind::Bool => out.push(json.boolean()?.into()),
        Kind::String => out.extend_from_slice(json.string()?.as_bytes()),
        Kind::Bytes => out = json.base64()?,
        Kind::Message(_) => return Err(json.mismatch("a message")),
    }
    Ok(out)
}

fn enum_number(values: &EnumDescriptor, json: &Json<'_>) -> Result<i32, EncodeError> {
    let Json::String(name) = json else {
        return json.integer();
    };
    // The schema parser has put the enum name in front of the value name.
    let found = values
        .values()
        .find(|value| value.full_name().rsplit('.').next() == Some(name.as_str()));
    let unknown = || json.mismatch(&format!("a value of {}", values.full_name()));
    found.map(|value| value.number()).ok_or_else(unknown)
}

/// Returns the JSON name without the field number that the schema parser has put in front of it.
fn json_name(field: &FieldDescriptor) -> &str {
    field.json_name().split_once(' ').unwrap_or_default().1
}

/// Returns a field that the standard definition of a type has. A schema can replace that
/// definition.
fn field_of(message: &MessageDescriptor, number: u32) -> Result<FieldDescriptor, EncodeError> {
    let missing = || EncodeError::new(format!("{} has no field {number}", message.full_name()));
    message.get_field(number).ok_or_else(missing)
}

fn wire_type(field: &FieldDescriptor) -> u64 {
    match field.kind() {
        Kind::Message(_) if field.is_group() => GROUP_START,
        Kind::Message(_) | Kind::String | Kind::Bytes => SIZED,
        Kind::Double | Kind::Fixed64 | Kind::Sfixed64 => FIXED_64,
        Kind::Float | Kind::Fixed32 | Kind::Sfixed32 => FIXED_32,
        _ => VARINT,
    }
}

fn write_tagged(field: &FieldDescriptor, wire_type: u64, data: &[u8], out: &mut Vec<u8>) {
    let tag = u64::from(field.number()) << 3;
    write_varint(tag | wire_type, out);
    if wire_type == SIZED {
        write_varint(data.len() as u64, out);
    }
    out.extend_from_slice(data);
    if wire_type == GROUP_START {
        write_varint(tag | GROUP_END, out);
    }
}

fn base64_json(bytes: &[u8]) -> String {
    format!("\"{}\"", BASE64.encode(bytes))
}

/// Converts the short form of a well-known type to the numbers and JSON texts of its fields.
fn short_form(name: &str, json: &Json<'_>, text: &str) -> Result<Vec<(u32, String)>, EncodeError> {
    const SECOND_NANOS: i128 = 1_000_000_000;
    let time = |seconds: i128, nanos: i128| vec![(1, seconds.to_string()), (2, nanos.to_string())];
    Ok(match name {
        "google.protobuf.Timestamp" => {
            let text = json.string()?;
            let nanos = match text.strip_suffix('Z') {
                // The range of `Timestamp` ends before 9999-12-31.
                Some(utc) => utc
                    .parse::<DateTime>()
                    .map(|time| time.duration_since(EPOCH).as_nanos()),
                None => text.parse::<Timestamp>().map(Timestamp::as_nanosecond),
            };
            let nanos =
                nanos.map_err(|_| json.mismatch("a time such as \"2026-12-01T10:00:00Z\""))?;
            time(
                nanos.div_euclid(SECOND_NANOS),
                nanos.rem_euclid(SECOND_NANOS),
            )
        }
        "google.protobuf.Duration" => {
            let nanos = duration_nanos(json.string()?);
            let nanos = nanos.ok_or_else(|| json.mismatch("a duration such as \"1.5s\""))?;
            time(nanos / SECOND_NANOS, nanos % SECOND_NANOS)
        }
        "google.protobuf.FieldMask" => {
            let paths: Vec<_> = json
                .string()?
                .split_terminator(',')
                .map(snake_case)
                .collect();
            vec![(1, json!(paths).to_string())]
        }
        "confluent.type.Decimal" => {
            let number = json.decimal()?;
            let number = number.with_scale(number.fractional_digit_count().max(0));
            let precision = number.digits();
            let (unscaled, scale) = number.into_bigint_and_exponent();
            let value = base64_json(&unscaled.to_signed_bytes_be());
            vec![
                (1, value),
                (2, precision.to_string()),
                (3, scale.to_string()),
            ]
        }
        VALUE => vec![match json {
            Json::Null => (1, "0".to_owned()),
            Json::Number(_) => (2, text.to_owned()),
            Json::String(_) => (3, text.to_owned()),
            Json::Bool(_) => (4, text.to_owned()),
            Json::Object(_) => (5, text.to_owned()),
            Json::Array(_) => (6, text.to_owned()),
        }],
        // Messages whose JSON is that of their only field.
        _ => vec![(1, text.to_owned())],
    })
}

fn duration_nanos(text: &str) -> Option<i128> {
    let number = text
        .strip_suffix('s')
        .filter(|number| number.ends_with(|last: char| last.is_ascii_digit()))?;
    let (seconds, fraction) = number.split_once('.').unwrap_or((number, ""));
    format!("{seconds}{fraction:0<9}")
        .parse()
        .ok()
        .filter(|_| fraction.len() <= 9)
}

/// Converts `unitPrice` to `unit_price`.
fn snake_case(path: &str) -> String {
    let mut converted = String::new();
    for letter in path.chars() {
        converted.extend(letter.is_ascii_uppercase().then_some('_'));
        converted.push(letter.to_ascii_lowercase());
    }
    converted
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(schema: &str, json: &str) -> Result<Vec<u8>, EncodeError> {
        let schema = ProtobufSchema::parse(schema, &[]).expect(schema);
        schema.encode(&schema.message_at(&[0]).expect("a message"), json)
    }

    /// Checks a proto3 message with these fields.
    #[track_caller]
    fn assert_round_trip(fields: &str, data: &[u8], json: &str) {
        let schema =
            format!("syntax = 'proto3'; message M {{ {fields} }} enum E {{ A = 0; B = 1; }}");
        let decoded = ProtobufSchema::parse(&schema, &[])
            .expect(fields)
            .to_json(&[0], data);
        assert_eq!(String::from_utf8(decoded.expect(json)).as_deref(), Ok(json));
        assert_eq!(encode(&schema, json).as_deref(), Ok(data), "{json}");
    }

    #[test]
    fn fields_make_a_round_trip() {
        let max = [8, 255, 255, 255, 255, 255, 255, 255, 255, 255, 1];
        assert_round_trip(
            "uint64 big_id = 1;",
            &max,
            r#"{"bigId":"18446744073709551615"}"#,
        );
        assert_round_trip("int32 n = 1;", &max, r#"{"n":-1}"#);
        assert_round_trip("float f = 1;", &[13, 0, 0, 0, 0x80], r#"{"f":-0.0}"#);
        assert_round_trip(
            "bytes b = 2; E e = 1;",
            &[8, 1, 18, 1, 0],
            r#"{"b":"AA==","e":"B"}"#,
        );
        assert_round_trip("repeated sint32 n = 1;", &[10, 2, 1, 0], r#"{"n":[-1,0]}"#);
        assert_round_trip(
            "repeated E n = 1 [packed = false];",
            &[8, 0, 8, 7],
            r#"{"n":["A",7]}"#,
        );
        assert_round_trip(
            "optional int32 n = 1; M m = 2;",
            &[8, 0, 18, 0],
            r#"{"n":0,"m":{}}"#,
        );
        assert_round_trip("oneof o { string s = 1; }", &[10, 0], r#"{"s":""}"#);
        let entries = [10, 4, 8, 7, 16, 1, 10, 4, 8, 0, 16, 0];
        assert_round_trip(
            "map<int32, bool> m = 1;",
            &entries,
            r#"{"m":{"7":true,"0":false}}"#,
        );
    }

    #[test]
    fn well_known_types_make_a_round_trip() {
        let cases: [(&str, &[u8], &str); 8] = [
            (
                "google.protobuf.Timestamp",
                &[8, 1, 16, 100],
                r#""1970-01-01T00:00:01.000000100Z""#,
            ),
            ("google.protobuf.Duration", &[16, 100], r#""0.000000100s""#),
            ("google.protobuf.Int64Value", &[], r#""0""#),
            ("google.protobuf.FieldMask", b"\x0a\x03a_b", r#""aB""#),
            ("google.protobuf.Value", &[8, 0], "null"),
            (
                "google.protobuf.Struct",
                b"\x0a\x07\x0a\x01k\x12\x02\x20\x00",
                r#"{"k":false}"#,
            ),
            (
                "google.protobuf.Any",
                b"\x0a\x02/M\x12\x02\x10\x01",
                r#"{"@type":"/M","n":1}"#,
            ),
            (
                "confluent.type.Decimal",
                &[10, 2, 0xfb, 0x32, 16, 4, 24, 2],
                "-12.30",
            ),
        ];
        for (kind, data, json) in cases {
            let data = [&[10, data.len() as u8][..], data].concat();
            assert_round_trip(
                &format!("{kind} x = 1; int32 n = 2;"),
                &data,
                &format!(r#"{{"x":{json}}}"#),
            );
        }
    }

    #[test]
    fn only_proto3_leaves_out_defaults_and_packs_lists() {
        let json = r#"{"a_b":0,"n":[1]}"#;
        let proto3 = "syntax = 'proto3'; message M { int32 a_b = 1; repeated int32 n = 2; }";
        assert_eq!(encode(proto3, json), Ok(vec![18, 1, 1]));
        let edition = proto3.replace("syntax = 'proto3'", "edition = '2023'");
        assert_eq!(encode(&edition, json), Ok(vec![8, 0, 18, 1, 1]));
        let proto2 =
            "message M { optional int32 a_b = 1; repeated int32 n = 2; optional group G = 3 {} }";
        assert_eq!(encode(proto2, json), Ok(vec![8, 0, 16, 1]));
        assert_eq!(encode(proto2, r#"{"g":{}}"#), Ok(vec![0x1b, 0x1c]));
    }

    #[test]
    fn errors_name_the_field() {
        let schema = "message M { repeated Line lines = 1; optional M m = 2; }
            message Line { required uint32 n = 1; oneof o { bool a = 2; bool b = 3; } }";
        for (line, path, reason) in [
            (
                r#"{"n":-1}"#,
                "lines[0].n",
                "expected an unsigned 32-bit integer, found -1",
            ),
            (r#"{"x":1}"#, "lines[0].x", "no such field"),
            (r#"{"a":true,"b":true}"#, "lines[0].b", "oneof"),
            ("{}", "lines[0].n", "required"),
        ] {
            let error = encode(schema, &format!(r#"{{"lines":[{line}]}}"#)).expect_err(line);
            assert!(
                error.path == path && error.reason.contains(reason),
                "{error}"
            );
        }
        let deep = r#"{"m":"#.repeat(1000) + "{}" + &"}".repeat(1000);
        assert!(encode(schema, &deep).unwrap_err().reason.contains("levels"));
    }
}
