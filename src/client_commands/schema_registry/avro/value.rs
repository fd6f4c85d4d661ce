//! Converts Avro values to JSON. Unions are written without the name of the type.

use super::schema::{AvroSchema, BytesFormat, IntegerFormat, Type};
use crate::schema_registry::input::{Input, Invalid, text};
use crate::schema_registry::json::{JsonWriter, date, date_time, decimal, time, uuid};

impl AvroSchema {
    pub fn to_json(&self, data: &[u8]) -> Result<Vec<u8>, Invalid> {
        let mut out = JsonWriter::new(data.len());
        if let Type::Bytes(format) = self.get(self.root)? {
            // Confluent's Java serializer writes plain bytes without their length.
            format.write(data, &mut out)?;
            return Ok(out.into_text());
        }
        let mut input = Input(data);
        self.write(self.root, &mut input, &mut out)?;
        if !input.is_empty() {
            return Err(format!("{} bytes follow the value", input.0.len()).into());
        }
        Ok(out.into_text())
    }

    fn write(&self, index: usize, input: &mut Input<'_>, out: &mut JsonWriter) -> Result<(), Invalid> {
        out.nested(|out| match self.get(index)? {
            Type::Null | Type::Named { .. } => out.raw("null"),
            Type::Boolean => {
                let [byte] = input.array()?;
                out.value(byte != 0)
            }
            Type::Integer(format) => format.write(input.zigzag()?, out),
            Type::Float => {
                let number = f32::from_le_bytes(input.array()?);
                out.float(number.into(), number)
            }
            Type::Double => {
                let number = f64::from_le_bytes(input.array()?);
                out.float(number, number)
            }
            Type::Bytes(format) => format.write(sized(input)?, out),
            Type::String => out.value(text(sized(input)?)?),
            Type::Fixed(size, format) => format.write(input.take(*size)?, out),
            Type::Enum(symbols) => out.value(choice(input, symbols)?),
            Type::Union(branches) => self.write(*choice(input, branches)?, input, out),
            Type::Array(items) => {
                out.raw("[")?;
                blocks(input, |input| {
                    out.separate()?;
                    self.write(*items, input, out)
                })?;
                out.raw("]")
            }
            Type::Map(values) => {
                out.raw("{")?;
                blocks(input, |input| {
                    out.name(text(sized(input)?)?)?;
                    self.write(*values, input, out)
                })?;
                out.raw("}")
            }
            Type::Record(fields) => {
                out.raw("{")?;
                for (name, field) in fields {
                    out.name(name)?;
                    self.write(*field, input, out)?;
                }
                out.raw("}")
            }
        })
    }
}

/// Reads bytes after their length.
fn sized<'a>(input: &mut Input<'a>) -> Result<&'a [u8], Invalid> {
    let length = u64::try_from(input.zigzag()?);
    input.take_long(length.map_err(|_| "a length is negative")?)
}

/// Reads the index of an element.
fn choice<'a, T>(input: &mut Input<'_>, elements: &'a [T]) -> Result<&'a T, Invalid> {
    let index = input.zigzag()?;
    let element = usize::try_from(index).ok().and_then(|index| elements.get(index));
    element.ok_or_else(|| format!("a union or an enum has no element {index}").into())
}

/// Reads the elements of an array or a map. A negative number of elements is followed by their size in bytes.
fn blocks<'a>(
    input: &mut Input<'a>,
    mut element: impl FnMut(&mut Input<'a>) -> Result<(), Invalid>,
) -> Result<(), Invalid> {
    loop {
        let count = input.zigzag()?;
        if count < 0 {
            input.zigzag()?;
        }
        if count == 0 {
            return Ok(());
        }
        for _ in 0..count.unsigned_abs() {
            element(input)?;
        }
    }
}

impl IntegerFormat {
    fn write(self, number: i64, out: &mut JsonWriter) -> Result<(), Invalid> {
        match self {
            Self::Number => out.value(number),
            Self::Date => out.value(date(number)),
            Self::Time(digits) => out.value(time(number, digits)),
            Self::Timestamp(digits) => out.value(date_time(number, digits) + "Z"),
            Self::LocalTimestamp(digits) => out.value(date_time(number, digits)),
        }
    }
}

impl BytesFormat {
    fn write(self, bytes: &[u8], out: &mut JsonWriter) -> Result<(), Invalid> {
        match self {
            Self::Decimal { scale } => out.raw(&decimal(bytes, scale)?),
            Self::Uuid if bytes.len() == 16 => out.value(uuid(bytes)),
            _ => out.base64(bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(schema: &str, data: &[u8]) -> Result<String, Invalid> {
        let json = AvroSchema::parse(schema, &[])?.to_json(data)?;
        Ok(String::from_utf8(json).expect("UTF-8"))
    }

    #[test]
    fn types_are_found_in_their_namespace() {
        let schema = r#"{"type":"record","name":"a.Node","fields":[
            {"name":"next","type":["null","Node"]},
            {"name":"color","type":{"type":"enum","name":"Color","symbols":["RED","BLUE"]}},
            {"name":"other","type":"a.Color"}]}"#;
        let json = r#"{"next":{"next":null,"color":"BLUE","other":"RED"},"color":"RED","other":"BLUE"}"#;
        assert_eq!(decode(schema, &[2, 0, 2, 0, 0, 2]).as_deref(), Ok(json));
    }

    #[test]
    fn invalid_data_is_refused() {
        let nulls = r#"{"type":"array","items":"null"}"#;
        // 2^62 elements without data.
        let many = [0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01, 0];
        let endless = r#"{"type":"record","name":"R","fields":[{"name":"r","type":"R"}]}"#;
        for (schema, data) in [
            (nulls, &many[..]),
            (endless, &[]),
            (r#""string""#, &[200, 1, 65]),
            (r#""string""#, &[1]),
            (r#"["null"]"#, &[2]),
            (r#""int""#, &[2, 2]),
            (r#""Unknown""#, &[]),
        ] {
            assert!(decode(schema, data).is_err(), "{schema}");
        }
        assert_eq!(decode("int", &[3]).as_deref(), Ok("-2"));
    }
}
