//! Reads schemas from serialized descriptors (`google/protobuf/descriptor.proto`), which the serializers of some
//! languages register.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::schema::{Enum, Field, Kind, ProtobufSchema, json_name};
use super::wire::{WireValue, next_field};
use crate::schema_registry::input::{Input, Invalid, text};

const REPEATED: u64 = 3;
/// Maximum depth of messages inside others.
const DEPTH_MAX: usize = 32;

/// Decodes a descriptor in base64. Returns `None` for a schema that is text.
pub fn decode(schema: &str) -> Option<Vec<u8>> {
    BASE64.decode(schema.trim()).ok().filter(|file| !file.is_empty())
}

/// Adds the messages and enums of a `FileDescriptorProto`.
pub fn parse(file: &[u8], schema: &mut ProtobufSchema) -> Result<(), Invalid> {
    let package = strings(file, 2)?;
    let package = package.first().copied().unwrap_or_default();
    for message in parts(file, 4)? {
        add_message(message, package, None, schema, DEPTH_MAX)?;
    }
    parts(file, 5)?
        .into_iter()
        .try_for_each(|part| add_enum(part, package, schema))
}

/// Adds a `DescriptorProto`.
fn add_message(
    message: &[u8],
    scope: &str,
    parent: Option<usize>,
    schema: &mut ProtobufSchema,
    depth_left: usize,
) -> Result<(), Invalid> {
    let depth_left = depth_left
        .checked_sub(1)
        .ok_or("the schema is nested too deeply")?;
    let index = schema.add_message(scope, name(message)?, parent)?;
    for field in parts(message, 2)? {
        schema.add_field(index, to_field(field)?);
    }
    let Some(added) = schema.messages.get_mut(index) else {
        return Ok(());
    };
    let scope = added.full_name.clone();
    for options in parts(message, 7)? {
        added.is_map_entry |= number(options, 7)? == 1;
    }
    for nested in parts(message, 3)? {
        add_message(nested, &scope, Some(index), schema, depth_left)?;
    }
    parts(message, 4)?
        .into_iter()
        .try_for_each(|part| add_enum(part, &scope, schema))
}

/// Converts a `FieldDescriptorProto`.
fn to_field(field: &[u8]) -> Result<Field, Invalid> {
    let type_name = strings(field, 6)?.first().copied().unwrap_or_default();
    let kind = match number(field, 5)? {
        1 => Kind::Double,
        2 => Kind::Float,
        3 => Kind::Int64,
        4 => Kind::Uint64,
        5 => Kind::Int32,
        6 => Kind::Fixed64,
        7 => Kind::Fixed32,
        8 => Kind::Bool,
        9 => Kind::String,
        12 => Kind::Bytes,
        13 => Kind::Uint32,
        15 => Kind::Sfixed32,
        16 => Kind::Sfixed64,
        17 => Kind::Sint32,
        18 => Kind::Sint64,
        // Messages, groups and enums.
        _ => Kind::Named(type_name.to_owned()),
    };
    let own_name = strings(field, 10)?.first().copied().map(str::to_owned);
    Ok(Field {
        number: number(field, 3)?,
        name: own_name.map_or_else(|| name(field).map(json_name), Ok)?,
        kind,
        is_repeated: number(field, 4)? == REPEATED,
    })
}

/// Adds an `EnumDescriptorProto`.
fn add_enum(part: &[u8], scope: &str, schema: &mut ProtobufSchema) -> Result<(), Invalid> {
    let mut values = Enum::new();
    for value in parts(part, 2)? {
        values
            .entry(number(value, 2)? as i32)
            .or_insert(name(value)?.to_owned());
    }
    schema.add_enum(scope, name(part)?, values)
}

/// Returns the values of a field that contains text, bytes or messages.
fn parts(message: &[u8], field_number: u64) -> Result<Vec<&[u8]>, Invalid> {
    let mut input = Input(message);
    let mut found = Vec::new();
    while let Some((number, value)) = next_field(&mut input)? {
        if let WireValue::Bytes(bytes) = value
            && number == field_number
        {
            found.push(bytes);
        }
    }
    Ok(found)
}

fn strings(message: &[u8], field_number: u64) -> Result<Vec<&str>, Invalid> {
    parts(message, field_number)?.into_iter().map(text).collect()
}

fn name(message: &[u8]) -> Result<&str, Invalid> {
    let name = strings(message, 1)?.first().copied();
    name.ok_or_else(|| "the Protobuf schema has a part without a name".into())
}

/// Returns the value of a field that contains a number, or 0.
fn number(message: &[u8], field_number: u64) -> Result<u64, Invalid> {
    let mut input = Input(message);
    let mut found = 0;
    while let Some((number, value)) = next_field(&mut input)? {
        if let WireValue::Varint(value) = value
            && number == field_number
        {
            found = value;
        }
    }
    Ok(found)
}
