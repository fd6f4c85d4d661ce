//! Fields of a Protobuf message in the binary encoding.

use crate::schema_registry::input::{Input, Invalid};

const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const BYTES: u64 = 2;
const GROUP_START: u64 = 3;
const GROUP_END: u64 = 4;
const FIXED_32: u64 = 5;

/// Value of a field before its type is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WireValue<'a> {
    Varint(u64),
    Fixed64([u8; 8]),
    Fixed32([u8; 4]),
    /// Text, bytes, a message, a group, or several numbers.
    Bytes(&'a [u8]),
}

/// Reads the next field. Returns `None` at the end of the message.
pub fn next_field<'a>(input: &mut Input<'a>) -> Result<Option<(u64, WireValue<'a>)>, Invalid> {
    if input.is_empty() {
        return Ok(None);
    }
    let tag = input.varint()?;
    let value = match tag & 7 {
        GROUP_START => WireValue::Bytes(group(input)?),
        kind => simple(kind, input)?,
    };
    Ok(Some((tag >> 3, value)))
}

fn simple<'a>(kind: u64, input: &mut Input<'a>) -> Result<WireValue<'a>, Invalid> {
    Ok(match kind {
        VARINT => WireValue::Varint(input.varint()?),
        FIXED_64 => WireValue::Fixed64(input.array()?),
        FIXED_32 => WireValue::Fixed32(input.array()?),
        BYTES => {
            let length = input.varint()?;
            WireValue::Bytes(input.take_long(length)?)
        }
        _ => return Err("the data is not a Protobuf message".into()),
    })
}

/// Returns the fields of a group, and skips its end.
fn group<'a>(input: &mut Input<'a>) -> Result<&'a [u8], Invalid> {
    let start = input.0;
    let mut depth = 1_usize;
    loop {
        let length = start.len() - input.0.len();
        match input.varint()? & 7 {
            GROUP_START => depth += 1,
            GROUP_END => depth -= 1,
            kind => {
                simple(kind, input)?;
            }
        }
        if depth == 0 {
            return Input(start).take(length);
        }
    }
}
