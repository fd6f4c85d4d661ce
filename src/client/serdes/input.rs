//! Input reader and helpers shared by the Avro and Protobuf conversions.

/// Maximum length of a full name. The limit bounds the memory, because each use of a name stores a
/// copy.
const NAME_LENGTH_MAX: usize = 500;
/// Maximum number of steps that a [`Budget`] allows.
const STEPS_MAX: usize = 128 << 20;

/// Reason why data or a schema cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub String);

impl From<&str> for Invalid {
    fn from(reason: &str) -> Self {
        Self(reason.to_owned())
    }
}

impl From<String> for Invalid {
    fn from(reason: String) -> Self {
        Self(reason)
    }
}

/// Bytes that have not been decoded yet.
#[derive(Clone, Copy)]
pub struct Input<'a> {
    remaining: &'a [u8],
}

impl<'a> Input<'a> {
    pub fn new(data: &'a [u8]) -> Self {
        Self { remaining: data }
    }

    pub fn remaining(self) -> &'a [u8] {
        self.remaining
    }

    pub fn is_empty(self) -> bool {
        self.remaining.is_empty()
    }

    pub fn take(&mut self, length: usize) -> Result<&'a [u8], Invalid> {
        let (taken, rest) = self
            .remaining
            .split_at_checked(length)
            .ok_or("the data ends unexpectedly")?;
        self.remaining = rest;
        Ok(taken)
    }

    /// Like `take`, but for a `u64` length decoded from the input.
    pub fn take_long(&mut self, length: u64) -> Result<&'a [u8], Invalid> {
        // A length that does not fit `usize` exceeds any input, so `take` reports the error.
        self.take(usize::try_from(length).unwrap_or(usize::MAX))
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Invalid> {
        let (taken, rest) = self
            .remaining
            .split_first_chunk()
            .ok_or("the data ends unexpectedly")?;
        self.remaining = rest;
        Ok(*taken)
    }

    /// Reads an integer with seven bits per byte, least significant first. The high bit of a byte
    /// means that another byte follows.
    fn varint(&mut self) -> Result<u64, Invalid> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err("a number has more than 64 bits".into())
    }

    /// Reads a signed variable-length integer.
    pub fn zigzag(&mut self) -> Result<i64, Invalid> {
        self.varint().map(unzigzag)
    }
}

/// Reverses the zigzag encoding, which maps 0, -1, 1, -2, ... to 0, 1, 2, 3, ...
fn unzigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}

pub fn text(bytes: &[u8]) -> Result<&str, Invalid> {
    std::str::from_utf8(bytes).map_err(|_| "a string is not UTF-8".into())
}

/// Returns the name of a type in a namespace, package or message.
pub fn full_name(scope: &str, name: &str) -> Result<String, Invalid> {
    if scope.len() + name.len() > NAME_LENGTH_MAX {
        let reason = format!("the schema has a name with more than {NAME_LENGTH_MAX} characters");
        return Err(reason.into());
    }

    let dot = if scope.is_empty() { "" } else { "." };
    Ok(format!("{scope}{dot}{name}"))
}

/// Limits the work for one value. A hostile schema can multiply it, for example by nested defaults
/// or huge unions.
#[derive(Default)]
pub struct Budget {
    steps: usize,
}

impl Budget {
    /// Counts work. A step is about one byte that is read or written.
    pub fn spend(&mut self, steps: usize) -> Result<(), Invalid> {
        self.steps = self.steps.saturating_add(steps);
        if self.steps > STEPS_MAX {
            return Err("the value is too large for a schema of this complexity".into());
        }
        Ok(())
    }
}

/// Writes an unsigned variable-length integer.
pub fn write_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Writes a signed variable-length integer. It is the inverse of [`Input::zigzag`].
pub fn write_zigzag(value: i64, out: &mut Vec<u8>) {
    // The sign moves to the lowest bit. `value >> 63` is all ones for a negative number, and
    // inverts its other bits, so that a small negative number is short too.
    write_varint(((value << 1) ^ (value >> 63)) as u64, out);
}
