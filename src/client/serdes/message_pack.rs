//! Converts MessagePack to JSON. Binary data is written in base64, and an extension as
//! `{"type": 1, "data": "AA=="}`.

use rmpv::ValueRef;
use rmpv::decode::read_value_ref;

use crate::input::Invalid;
use crate::json::JsonWriter;

/// Maximum size of the data, which limits the time for one value.
const DATA_BYTES_MAX: usize = 2 << 20;

// Markers of maps and arrays. The low four bits of a `fixmap` or `fixarray` marker are the number
// of entries. The other markers are followed by that number, in 16 or 32 bits.
const FIXMAP: u8 = 0x80;
const FIXMAP_LAST: u8 = 0x8f;
const FIXARRAY: u8 = 0x90;
const FIXARRAY_LAST: u8 = 0x9f;
const ARRAY_16: u8 = 0xdc;
const ARRAY_32: u8 = 0xdd;
const MAP_16: u8 = 0xde;
const MAP_32: u8 = 0xdf;

/// Header of a map or an array.
enum Collection {
    Map { entries: usize },
    Array { elements: usize },
}

/// Returns whether the data begins like a map or an array with elements. Detection accepts only
/// such data as MessagePack. A scalar would prove nothing, because almost any single byte is a
/// valid one.
pub fn is_collection(data: &[u8]) -> bool {
    match data.first().copied() {
        // These markers have a count of zero.
        Some(FIXMAP | FIXARRAY) => false,
        Some(FIXMAP..=FIXMAP_LAST | FIXARRAY..=FIXARRAY_LAST) => true,
        Some(ARRAY_16 | ARRAY_32 | MAP_16 | MAP_32) => true,
        _ => false,
    }
}

/// Converts data that consists of exactly one value.
pub fn to_json(mut data: &[u8]) -> Result<Vec<u8>, Invalid> {
    if data.len() > DATA_BYTES_MAX {
        return Err(format!("the MessagePack value has more than {DATA_BYTES_MAX} bytes").into());
    }

    let mut out = JsonWriter::new(data.len());
    write(&mut data, &mut out)?;
    if !data.is_empty() {
        return Err(format!("{} bytes follow the value", data.len()).into());
    }

    Ok(out.into_text())
}

/// Converts the next value. The library reads only the scalars, because its arrays take up to 150
/// times their encoded size.
fn write(data: &mut &[u8], out: &mut JsonWriter) -> Result<(), Invalid> {
    match read_collection(data)? {
        Some(Collection::Map { entries }) => out.nested(|out| {
            out.raw("{")?;
            for _ in 0..entries {
                write_name(data, out)?;
                write(data, out)?;
            }
            out.raw("}")
        }),
        Some(Collection::Array { elements }) => out.nested(|out| {
            out.raw("[")?;
            for _ in 0..elements {
                out.separate()?;
                write(data, out)?;
            }
            out.raw("]")
        }),
        None => write_scalar(&read_scalar(data)?, out),
    }
}

/// Reads the header of a map or an array, if one is next.
fn read_collection(data: &mut &[u8]) -> Result<Option<Collection>, Invalid> {
    let Some((&marker, mut rest)) = data.split_first() else {
        return Ok(None);
    };

    let count = match marker {
        FIXMAP..=FIXMAP_LAST | FIXARRAY..=FIXARRAY_LAST => usize::from(marker & 0x0f),
        ARRAY_16 | MAP_16 => usize::from(u16::from_be_bytes(read_count_bytes(&mut rest)?)),
        ARRAY_32 | MAP_32 => u32::from_be_bytes(read_count_bytes(&mut rest)?) as usize,
        _ => return Ok(None),
    };
    *data = rest;

    Ok(Some(match marker {
        FIXMAP..=FIXMAP_LAST | MAP_16 | MAP_32 => Collection::Map { entries: count },
        _ => Collection::Array { elements: count },
    }))
}

/// Reads the count that follows the marker of a map or an array.
fn read_count_bytes<const N: usize>(data: &mut &[u8]) -> Result<[u8; N], Invalid> {
    let Some((count, rest)) = data.split_first_chunk::<N>() else {
        return Err("the data is not MessagePack: it ends in a length".into());
    };
    *data = rest;
    Ok(*count)
}

fn read_scalar<'a>(data: &mut &'a [u8]) -> Result<ValueRef<'a>, Invalid> {
    read_value_ref(data).map_err(|error| format!("the data is not MessagePack: {error}").into())
}

/// Converts the key of a map entry to the name of a JSON member.
fn write_name(data: &mut &[u8], out: &mut JsonWriter) -> Result<(), Invalid> {
    const INVALID_KEY: &str = "the key of a map is neither a string nor an integer";

    let collection = read_collection(data)?;
    if collection.is_some() {
        return Err(INVALID_KEY.into());
    }

    match read_scalar(data)? {
        ValueRef::String(text) => out.name(text.as_str().ok_or("a string is not UTF-8")?),
        ValueRef::Integer(number) => out.name(&number.to_string()),
        _ => Err(INVALID_KEY.into()),
    }
}

fn write_scalar(value: &ValueRef<'_>, out: &mut JsonWriter) -> Result<(), Invalid> {
    match value {
        ValueRef::Nil => out.raw("null"),
        ValueRef::Boolean(value) => out.value(value),
        ValueRef::Integer(number) => out.raw(&number.to_string()),
        ValueRef::F32(number) => out.float(f64::from(*number), number),
        ValueRef::F64(number) => out.float(*number, number),
        ValueRef::String(text) => out.value(text.as_str().ok_or("a string is not UTF-8")?),
        ValueRef::Binary(bytes) => out.base64(bytes),
        ValueRef::Ext(kind, bytes) => {
            out.raw(&format!("{{\"type\":{kind},\"data\":"))?;
            out.base64(bytes)?;
            out.raw("}")
        }
        ValueRef::Array(_) | ValueRef::Map(_) => Err("expected a scalar".into()),
    }
}
