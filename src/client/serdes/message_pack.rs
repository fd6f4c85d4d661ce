//! Converts MessagePack to JSON. Binary data is written in base64, and an extension as
//! `{"type": 1, "data": "AA=="}`.

use rmpv::ValueRef;
use rmpv::decode::read_value_ref;

use crate::input::Invalid;
use crate::json::JsonWriter;

/// Maximum size of the data, which limits the time for one value.
const DATA_BYTES_MAX: usize = 2 << 20;

/// Returns whether the data begins like a map or an array with elements. Most single bytes are
/// valid MessagePack too.
pub fn is_collection(data: &[u8]) -> bool {
    matches!(data.first(), Some(0x81..=0x8f | 0x91..=0x9f | 0xdc..=0xdf))
}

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
    let Some((is_map, count)) = read_collection(data)? else {
        return write_scalar(&read_scalar(data)?, out);
    };
    out.nested(|out| {
        out.raw(if is_map { "{" } else { "[" })?;
        for _ in 0..count {
            if is_map {
                write_name(data, out)?;
            } else {
                out.separate()?;
            }
            write(data, out)?;
        }
        out.raw(if is_map { "}" } else { "]" })
    })
}

/// Reads the header of a map or an array, if one is next. Returns whether it is a map, and the
/// number of its entries.
fn read_collection(data: &mut &[u8]) -> Result<Option<(bool, usize)>, Invalid> {
    let (is_map, count, count_bytes) = match data.first() {
        Some(marker @ 0x80..=0x9f) => (*marker < 0x90, usize::from(marker & 0x0f), 0),
        Some(marker @ (0xdc | 0xde)) => (*marker == 0xde, 0, 2),
        Some(marker @ (0xdd | 0xdf)) => (*marker == 0xdf, 0, 4),
        _ => return Ok(None),
    };
    let header = data.split_off(..1 + count_bytes);
    let header = header.ok_or("the data is not MessagePack: it ends in a length")?;
    let count = header[1..]
        .iter()
        .fold(count, |count, byte| (count << 8) | usize::from(*byte));
    Ok(Some((is_map, count)))
}

fn read_scalar<'a>(data: &mut &'a [u8]) -> Result<ValueRef<'a>, Invalid> {
    read_value_ref(data).map_err(|error| format!("the data is not MessagePack: {error}").into())
}

fn write_name(data: &mut &[u8], out: &mut JsonWriter) -> Result<(), Invalid> {
    let key = match read_collection(data)? {
        Some(_) => ValueRef::Nil,
        None => read_scalar(data)?,
    };
    match key {
        ValueRef::String(text) => out.name(text.as_str().ok_or("a string is not UTF-8")?),
        ValueRef::Integer(number) => out.name(&number.to_string()),
        _ => Err("the key of a map is neither a string nor an integer".into()),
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
