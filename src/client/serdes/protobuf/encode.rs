//! Converts JSON to Protobuf messages. It is the inverse of the conversion in `value.rs`.
//!
//! The output is that of Protobuf's own libraries: fields in the order of their numbers, and
//! without the default values that proto3 leaves out. Equal keys thus have equal bytes, which
//! partitioning and compaction depend on.
//!
//! A *short form* is the special JSON of a well-known type, such as `"1.5s"` for a `Duration`. It
//! is first expanded to the fields of that type, which are then encoded like any other fields.
//!
//! Schemas are not trusted, so parsing and searching are charged to a `Budget`, which fails once a
//! value has taken too much work.

use std::collections::{BTreeMap, HashMap};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use prost_reflect::{EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::json;

use super::schema::{
    FieldRules, ProtobufSchema, UNDEFINED, enum_value_name, field_number, json_name,
};
use super::value::{has_short_form, is_map};
use crate::input::{Budget, write_varint, write_zigzag};
use crate::json_input::{EncodeError, Json, Member, timestamp_nanos};

/// Maximum nesting depth of messages. It is the default recursion limit of Protobuf's parsers.
const DEPTH_MAX: usize = 100;
/// The well-known type that holds any JSON value.
const VALUE: &str = "google.protobuf.Value";
const SECOND_NANOS: i128 = 1_000_000_000;

// Wire types.
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const SIZED: u64 = 2;
const GROUP_START: u64 = 3;
const GROUP_END: u64 = 4;
const FIXED_32: u64 = 5;

/// Number and JSON text of a field of a well-known type.
type NumberedField = (u32, String);

impl ProtobufSchema {
    /// Converts JSON text to the binary encoding, without a schema id.
    pub fn encode(&self, message: &MessageDescriptor, json: &str) -> Result<Vec<u8>, EncodeError> {
        let mut writer = Writer {
            rules: &self.rules,
            budget: Budget::default(),
            depth: 0,
        };
        writer.encode_message(message, json)
    }
}

/// Encodes one key or value. Each method returns its bytes instead of appending them, because a
/// nested message is preceded by its length.
struct Writer<'a> {
    /// By the full name of a field: whether it is packed, whether its default is omitted, and its
    /// `oneof`. The schema parser strips these properties from the descriptors.
    rules: &'a HashMap<String, FieldRules>,
    budget: Budget,
    depth: usize,
}

impl Writer<'_> {
    fn encode_message(
        &mut self,
        message: &MessageDescriptor,
        text: &str,
    ) -> Result<Vec<u8>, EncodeError> {
        if self.depth == DEPTH_MAX {
            return Err(EncodeError::too_deep(DEPTH_MAX));
        }
        let json = self.parse(text)?;

        self.depth += 1;
        let data = match message.full_name() {
            // The schema parser substitutes this placeholder for each type that no file defines.
            UNDEFINED => Err(EncodeError::new(
                "the schema does not define the type of this field",
            )),
            "google.protobuf.Any" => self.encode_any(message, json.members()?),
            name if has_short_form(name) => {
                let fields = short_form(name, &json, text)?;
                self.encode_well_known(message, &fields)
            }
            _ => self.encode_members(message, json.members()?),
        };
        self.depth -= 1;

        data
    }

    /// Parses the outermost level of JSON text, and charges it to the budget.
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
    fn encode_members(
        &mut self,
        message: &MessageDescriptor,
        members: &[Member<'_>],
    ) -> Result<Vec<u8>, EncodeError> {
        // Each member is found by a linear search, and one more pass checks the required fields.
        let search_steps = message.fields().len().saturating_mul(members.len() + 1);
        self.budget.spend(search_steps)?;

        let mut data_by_number = BTreeMap::new();
        let mut name_by_oneof = HashMap::new();
        for (name, value) in members {
            let invalid = |reason: &str| EncodeError::new(reason).in_field(name);
            let Some(field) = find_field(message, name) else {
                return Err(invalid("the schema has no such field"));
            };
            if *value == "null" && !can_hold_null(&field) {
                continue;
            }

            if let Some(oneof) = self.rules(&field).oneof {
                if let Some(other) = name_by_oneof.get(&oneof) {
                    let reason = format!("{other} is also set, and both belong to one oneof");
                    return Err(invalid(&reason));
                }
                name_by_oneof.insert(oneof, name);
            }

            let data = self
                .encode_field(&field, value)
                .map_err(|error| error.in_field(name))?;
            let previous = data_by_number.insert(field.number(), data);
            if previous.is_some() {
                return Err(invalid("the field occurs twice"));
            }
        }

        check_required_fields(message, &data_by_number)?;
        Ok(data_by_number.into_values().flatten().collect())
    }

    /// Encodes the fields of a well-known type from their numbers and JSON texts.
    fn encode_well_known(
        &mut self,
        message: &MessageDescriptor,
        fields: &[NumberedField],
    ) -> Result<Vec<u8>, EncodeError> {
        let mut out = Vec::new();
        for (number, text) in fields {
            let field = standard_field(message, *number)?;
            out.extend(self.encode_field(&field, text)?);
        }
        Ok(out)
    }

    /// Encodes a `google.protobuf.Any`. The member `@type` names the packed message. The other
    /// members are its fields, or one member `value` with its short form or its bytes in base64.
    fn encode_any(
        &mut self,
        any: &MessageDescriptor,
        members: &[Member<'_>],
    ) -> Result<Vec<u8>, EncodeError> {
        let url_text = required_member(members, "@type")?;
        let url = Json::parse(url_text)?;
        let type_name = url.string()?.rsplit('/').next().unwrap_or_default();

        let value_text = required_member(members, "value");
        let has_only_type_and_value = members.len() == 2 && value_text.is_ok();
        let data = match any.parent_pool().get_message_by_name(type_name) {
            Some(packed) if has_short_form(type_name) => {
                self.encode_message(&packed, value_text?)?
            }
            Some(packed) => {
                let fields: Vec<_> = members
                    .iter()
                    .filter(|(name, _)| name != "@type")
                    .cloned()
                    .collect();
                self.encode_members(&packed, &fields)?
            }
            // The schema lacks the packed type, so the only possible form is base64.
            None if has_only_type_and_value => Json::parse(value_text?)?.base64()?,
            None => {
                let error = url.mismatch("a type that the schema defines");
                return Err(error.in_field("@type"));
            }
        };

        let type_url_field = (field_number::ANY_TYPE_URL, url_text.to_owned());
        let value_field = (field_number::ANY_VALUE, base64_json(&data));
        self.encode_well_known(any, &[type_url_field, value_field])
    }

    /// Encodes all values of a field, with their tags.
    fn encode_field(
        &mut self,
        field: &FieldDescriptor,
        text: &str,
    ) -> Result<Vec<u8>, EncodeError> {
        if !field.is_list() {
            return self.encode_singular(field, text);
        }

        // The schema parser has turned each map into a list of entries.
        let json = self.parse(text)?;
        match field.kind() {
            Kind::Message(entry) if is_map(field) => self.encode_map(field, &entry, &json),
            _ => self.encode_list(field, &json),
        }
    }

    /// Encodes a field that is not repeated. Returns no bytes for a default that is left out.
    fn encode_singular(
        &mut self,
        field: &FieldDescriptor,
        text: &str,
    ) -> Result<Vec<u8>, EncodeError> {
        let data = self.encode_value(field, text)?;
        let is_omitted = self.rules(field).omits_default && is_default(field, &data);

        let mut out = Vec::new();
        if !is_omitted {
            write_tagged(field, wire_type(field), &data, &mut out);
        }
        Ok(out)
    }

    /// Encodes each member of an object as a message of the type `entry`.
    fn encode_map(
        &mut self,
        field: &FieldDescriptor,
        entry: &MessageDescriptor,
        json: &Json<'_>,
    ) -> Result<Vec<u8>, EncodeError> {
        let mut out = Vec::new();
        for (key, value) in json.members()? {
            let data = self
                .encode_map_entry(entry, key, value)
                .map_err(|error| error.in_field(key))?;
            write_tagged(field, SIZED, &data, &mut out);
        }
        Ok(out)
    }

    /// Encodes the elements of a repeated field, either each with a tag or packed into one block.
    fn encode_list(
        &mut self,
        field: &FieldDescriptor,
        json: &Json<'_>,
    ) -> Result<Vec<u8>, EncodeError> {
        // Only numbers, booleans and enums can be packed.
        let wire_type = wire_type(field);
        let is_packed = self.rules(field).is_packed && !matches!(wire_type, SIZED | GROUP_START);

        let mut out = Vec::new();
        let mut packed = Vec::new();
        for (index, element) in json.elements()?.iter().enumerate() {
            let data = self
                .encode_value(field, element)
                .map_err(|error| error.in_element(index))?;
            if is_packed {
                packed.extend(data);
            } else {
                write_tagged(field, wire_type, &data, &mut out);
            }
        }

        if !packed.is_empty() {
            write_tagged(field, SIZED, &packed, &mut out);
        }
        Ok(out)
    }

    /// Encodes the key and the value of a map entry, even if they are defaults.
    fn encode_map_entry(
        &mut self,
        entry: &MessageDescriptor,
        key: &str,
        value: &str,
    ) -> Result<Vec<u8>, EncodeError> {
        // A key is the name of a JSON member, so it is always a string. `scalar` reads integers
        // from strings, so most keys are quoted again. It reads a boolean only from a bare `true`
        // or `false`, so a boolean key stays unquoted.
        let key_field = standard_field(entry, field_number::ENTRY_KEY)?;
        let key = match key_field.kind() {
            Kind::Bool => key.to_owned(),
            _ => json!(key).to_string(),
        };

        let value_field = standard_field(entry, field_number::ENTRY_VALUE)?;

        let mut out = Vec::new();
        for (field, text) in [(key_field, key.as_str()), (value_field, value)] {
            let data = self.encode_value(&field, text)?;
            write_tagged(&field, wire_type(&field), &data, &mut out);
        }
        Ok(out)
    }

    /// Encodes one value without its tag and length.
    fn encode_value(
        &mut self,
        field: &FieldDescriptor,
        text: &str,
    ) -> Result<Vec<u8>, EncodeError> {
        let kind = field.kind();
        match &kind {
            Kind::Message(message) => return self.encode_message(message, text),
            // The name of an enum value is found by a linear search.
            Kind::Enum(enumeration) => self.budget.spend(enumeration.values().len())?,
            _ => {}
        }

        let json = self.parse(text)?;
        scalar(&kind, &json)
    }
}

/// Finds a field by its JSON name, or else by its name in the schema.
fn find_field(message: &MessageDescriptor, name: &str) -> Option<FieldDescriptor> {
    message
        .fields()
        .find(|field| json_name(field) == name)
        .or_else(|| message.get_field_by_name(name))
}

fn check_required_fields(
    message: &MessageDescriptor,
    data_by_number: &BTreeMap<u32, Vec<u8>>,
) -> Result<(), EncodeError> {
    for field in message.fields() {
        if field.is_required() && !data_by_number.contains_key(&field.number()) {
            return Err(EncodeError::new("the field is required").in_field(json_name(&field)));
        }
    }
    Ok(())
}

/// Returns the JSON text of a member of an object.
fn required_member<'a>(members: &[Member<'a>], name: &str) -> Result<&'a str, EncodeError> {
    match members.iter().find(|(member_name, _)| member_name == name) {
        Some((_, text)) => Ok(text),
        None => Err(EncodeError::new("the field is required").in_field(name)),
    }
}

/// Returns whether `null` is a value of the field. For all other fields, it means "not set".
fn can_hold_null(field: &FieldDescriptor) -> bool {
    match field.kind() {
        Kind::Message(message) => message.full_name() == VALUE && !field.is_list(),
        _ => false,
    }
}

/// Returns whether `data` encodes the default of a scalar field: zero, false, or empty.
fn is_default(field: &FieldDescriptor, data: &[u8]) -> bool {
    match field.kind() {
        Kind::Message(_) => false,
        Kind::String | Kind::Bytes => data.is_empty(),
        _ => data.iter().all(|byte| *byte == 0),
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

/// Reads the value of an enum, which is given by its name or by its number.
fn enum_number(enumeration: &EnumDescriptor, json: &Json<'_>) -> Result<i32, EncodeError> {
    let Json::String(name) = json else {
        return json.integer();
    };

    match enumeration
        .values()
        .find(|value| enum_value_name(value) == name)
    {
        Some(value) => Ok(value.number()),
        None => Err(json.mismatch(&format!("a value of {}", enumeration.full_name()))),
    }
}

/// Returns a field of a well-known type or a map entry by its standard number. The field can be
/// missing, because a schema can bring its own definition of such a type.
fn standard_field(
    message: &MessageDescriptor,
    number: u32,
) -> Result<FieldDescriptor, EncodeError> {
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

/// Writes an encoded value with its tag, and with the length or the end tag of its wire type.
fn write_tagged(field: &FieldDescriptor, wire_type: u64, data: &[u8], out: &mut Vec<u8>) {
    // The low three bits of a tag are the wire type.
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
fn short_form(name: &str, json: &Json<'_>, text: &str) -> Result<Vec<NumberedField>, EncodeError> {
    match name {
        "google.protobuf.Timestamp" => timestamp_fields(json),
        "google.protobuf.Duration" => duration_fields(json),
        "confluent.type.Decimal" => decimal_fields(json),
        "google.protobuf.FieldMask" => {
            let paths: Vec<_> = json
                .string()?
                .split_terminator(',')
                .map(snake_case)
                .collect();
            Ok(vec![(field_number::MASK_PATHS, json!(paths).to_string())])
        }
        VALUE => Ok(vec![value_field(json, text)]),
        // Messages whose JSON is that of their only field.
        _ => Ok(vec![(field_number::WRAPPED, text.to_owned())]),
    }
}

fn timestamp_fields(json: &Json<'_>) -> Result<Vec<NumberedField>, EncodeError> {
    let Some(total_nanos) = timestamp_nanos(json.string()?) else {
        return Err(json.mismatch("a time such as \"2026-12-01T10:00:00Z\""));
    };

    // The nanoseconds of a timestamp are never negative, even before 1970.
    let seconds = total_nanos.div_euclid(SECOND_NANOS);
    let nanos = total_nanos.rem_euclid(SECOND_NANOS);
    Ok(time_fields(seconds, nanos))
}

fn duration_fields(json: &Json<'_>) -> Result<Vec<NumberedField>, EncodeError> {
    let Some(total_nanos) = duration_nanos(json.string()?) else {
        return Err(json.mismatch("a duration such as \"1.5s\""));
    };

    // The seconds and the nanoseconds of a duration have the same sign.
    let seconds = total_nanos / SECOND_NANOS;
    let nanos = total_nanos % SECOND_NANOS;
    Ok(time_fields(seconds, nanos))
}

fn time_fields(seconds: i128, nanos: i128) -> Vec<NumberedField> {
    vec![
        (field_number::SECONDS, seconds.to_string()),
        (field_number::NANOS, nanos.to_string()),
    ]
}

/// Returns the fields of Confluent's `Decimal`.
fn decimal_fields(json: &Json<'_>) -> Result<Vec<NumberedField>, EncodeError> {
    // A number such as `1e3` has a negative scale, which the decoder would refuse. It is written as
    // 1000 with the scale 0.
    let number = json.decimal()?;
    let number = number.with_scale(number.fractional_digit_count().max(0));

    let precision = number.digits();
    let (unscaled, scale) = number.into_bigint_and_exponent();
    let value = base64_json(&unscaled.to_signed_bytes_be());
    Ok(vec![
        (field_number::DECIMAL_VALUE, value),
        (field_number::DECIMAL_PRECISION, precision.to_string()),
        (field_number::DECIMAL_SCALE, scale.to_string()),
    ])
}

/// Returns the field of `google.protobuf.Value` that holds this type of JSON value.
fn value_field(json: &Json<'_>, text: &str) -> NumberedField {
    match json {
        // The only value of the enum `NullValue` has the number 0.
        Json::Null => (field_number::NULL_VALUE, "0".to_owned()),
        Json::Number(_) => (field_number::NUMBER_VALUE, text.to_owned()),
        Json::String(_) => (field_number::STRING_VALUE, text.to_owned()),
        Json::Bool(_) => (field_number::BOOL_VALUE, text.to_owned()),
        Json::Object(_) => (field_number::STRUCT_VALUE, text.to_owned()),
        Json::Array(_) => (field_number::LIST_VALUE, text.to_owned()),
    }
}

/// Parses a number of seconds such as `-1.5s`. Returns `None` for more than nine decimal places.
fn duration_nanos(text: &str) -> Option<i128> {
    let number = text.strip_suffix('s')?;
    let (seconds, fraction) = number.split_once('.').unwrap_or((number, ""));
    if !number.ends_with(|last: char| last.is_ascii_digit()) || fraction.len() > 9 {
        return None;
    }

    // With the fraction padded to nine digits, the digits are the nanoseconds: `1.5` becomes
    // `1500000000`.
    format!("{seconds}{fraction:0<9}").parse().ok()
}

/// Converts `unitPrice` to `unit_price`.
fn snake_case(path: &str) -> String {
    let mut converted = String::new();
    for letter in path.chars() {
        if letter.is_ascii_uppercase() {
            converted.push('_');
        }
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
