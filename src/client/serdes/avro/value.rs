//! Converts Avro values to JSON.
//!
//! A union value is written *plain*, such as `1`, if encoding that JSON again selects the same
//! branch. Otherwise it names its branch: the `long` 1 in `["int", "long"]` becomes `{"long": 1}`.
//!
//! The decoder of apache-avro is not used: it allocates whatever length the data claims, and loses
//! the order of map entries (see docs/decisions/0021-use-libraries-outside-the-core.md).

use apache_avro::schema::{DecimalSchema, InnerDecimalSchema, Schema, UuidSchema};
use uuid::Uuid;

use super::schema::AvroSchema;
use super::union::{Branch, branch_name, is_optional};
use crate::input::{Input, Invalid, text};
use crate::json::{DECIMAL_SCALE_MAX, JsonWriter, date_time, decimal};
use crate::json_input::Json;

const DAY_SECONDS: i64 = 86_400;
const DAY_MILLIS: i64 = DAY_SECONDS * 1000;
const DAY_MICROS: i64 = DAY_MILLIS * 1000;

impl AvroSchema {
    /// Converts data that consists of exactly one value, without a schema id.
    pub fn to_json(&self, data: &[u8]) -> Result<Vec<u8>, Invalid> {
        let mut out = JsonWriter::new(data.len());
        if is_bytes(&self.root) {
            // Confluent's Java serializer writes plain bytes without their length.
            write_bytes(&self.root, data, &mut out)?;
            return Ok(out.into_text());
        }

        let mut input = Input::new(data);
        self.write(&self.root, &mut input, &mut out)?;
        if !input.is_empty() {
            return Err(format!("{} bytes follow the value", input.remaining().len()).into());
        }

        Ok(out.into_text())
    }

    /// Reads the next value of the type `schema`, and writes it as JSON.
    fn write(
        &self,
        schema: &Schema,
        input: &mut Input<'_>,
        out: &mut JsonWriter,
    ) -> Result<(), Invalid> {
        let schema = self.resolve(schema)?;
        out.nested(|out| match schema {
            Schema::Union(union) => self.write_union(union.variants(), input, out),
            Schema::Array(array) => {
                out.raw("[")?;
                read_blocks(input, |input| {
                    out.separate()?;
                    self.write(&array.items, input, out)
                })?;
                out.raw("]")
            }
            Schema::Map(map) => {
                out.raw("{")?;
                read_blocks(input, |input| {
                    out.name(read_string(input)?)?;
                    self.write(&map.types, input, out)
                })?;
                out.raw("}")
            }
            Schema::Record(record) => {
                out.raw("{")?;
                for field in &record.fields {
                    out.name(&field.name)?;
                    self.write(&field.schema, input, out)?;
                }
                out.raw("}")
            }
            scalar => write_scalar(scalar, input, out),
        })
    }

    /// Writes the value of a union. It is wrapped in an object that names the branch if the encoder
    /// would otherwise select another branch.
    fn write_union(
        &self,
        branches: &[Schema],
        input: &mut Input<'_>,
        out: &mut JsonWriter,
    ) -> Result<(), Invalid> {
        let (index, branch) = read_choice(input, branches)?;
        let start = out.position();
        self.write(branch, input, out)?;

        // The plain form is unambiguous if the union has at most one branch besides `null`, or if
        // the value is `null`.
        if is_optional(branches) || matches!(branch, Schema::Null) {
            return Ok(());
        }

        // Take the text back, to find out which branch the encoder would select for it. Nested
        // unions parse the same text once per level, so this is charged to the budget, which limits
        // the work for one value.
        let plain = out.take_since(start)?;
        out.budget.spend(plain.len())?;
        let json = Json::parse(&plain).map_err(|error| error.reason)?;
        let selected = self.select_branch(branches, &json, plain.len(), &mut out.budget)?;
        if selected == Some(Branch::plain(index)) {
            return out.raw(&plain);
        }

        out.raw("{")?;
        out.name(branch_name(branch))?;
        out.raw(&plain)?;
        out.raw("}")
    }
}

/// Converts the next value of a type that contains no other types.
fn write_scalar(
    schema: &Schema,
    input: &mut Input<'_>,
    out: &mut JsonWriter,
) -> Result<(), Invalid> {
    match schema {
        Schema::Null => out.raw("null"),
        Schema::Boolean => {
            let [byte] = input.array()?;
            out.value(byte != 0)
        }
        Schema::Float => {
            let number = f32::from_le_bytes(input.array()?);
            out.float(number.into(), number)
        }
        Schema::Double => {
            let number = f64::from_le_bytes(input.array()?);
            out.float(number, number)
        }
        Schema::String | Schema::Uuid(UuidSchema::String) => out.value(read_string(input)?),
        Schema::Enum(enumeration) => {
            let (_, symbol) = read_choice(input, &enumeration.symbols)?;
            out.value(symbol)
        }
        Schema::Fixed(fixed)
        | Schema::Duration(fixed)
        | Schema::Uuid(UuidSchema::Fixed(fixed))
        | Schema::Decimal(DecimalSchema {
            inner: InnerDecimalSchema::Fixed(fixed),
            ..
        }) => write_bytes(schema, input.take(fixed.size)?, out),
        _ if is_bytes(schema) => write_bytes(schema, read_sized(input)?, out),
        // `int`, `long` and their logical types have the same encoding.
        _ => {
            let number = input.zigzag()?;
            match format_time(schema, number) {
                Some(time) => out.value(time),
                None => out.value(number),
            }
        }
    }
}

/// Returns whether the type is `bytes`, with or without a logical type.
pub(super) fn is_bytes(schema: &Schema) -> bool {
    matches!(
        schema,
        Schema::Bytes
            | Schema::BigDecimal
            | Schema::Uuid(UuidSchema::Bytes)
            | Schema::Decimal(DecimalSchema {
                inner: InnerDecimalSchema::Bytes,
                ..
            })
    )
}

/// Reads length-prefixed bytes.
fn read_sized<'a>(input: &mut Input<'a>) -> Result<&'a [u8], Invalid> {
    let length = input.zigzag()?;
    let length = u64::try_from(length).map_err(|_| "a length is negative")?;
    input.take_long(length)
}

fn read_string<'a>(input: &mut Input<'a>) -> Result<&'a str, Invalid> {
    text(read_sized(input)?)
}

/// Reads the index of a union branch or an enum symbol, and returns it with that element.
fn read_choice<'a, T>(input: &mut Input<'_>, elements: &'a [T]) -> Result<(usize, &'a T), Invalid> {
    let index = input.zigzag()?;
    if let Ok(index) = usize::try_from(index)
        && let Some(element) = elements.get(index)
    {
        return Ok((index, element));
    }
    Err(format!("a union or an enum has no element {index}").into())
}

/// Calls `read_element` for each element of an array or a map. The elements are stored in blocks,
/// and an empty block ends them.
fn read_blocks<'a>(
    input: &mut Input<'a>,
    mut read_element: impl FnMut(&mut Input<'a>) -> Result<(), Invalid>,
) -> Result<(), Invalid> {
    loop {
        let count = input.zigzag()?;
        if count == 0 {
            return Ok(());
        }

        // A negative count is followed by the size of the block, which is only needed to skip it.
        if count < 0 {
            input.zigzag()?;
        }
        for _ in 0..count.unsigned_abs() {
            read_element(input)?;
        }
    }
}

/// Formats a date or a time. Returns `None` for other types, and for numbers outside the calendar
/// or the day.
fn format_time(schema: &Schema, number: i64) -> Option<String> {
    Some(match schema {
        Schema::Date => {
            let seconds = number.checked_mul(DAY_SECONDS)?;
            date_time(seconds, 0)?.date().to_string()
        }
        Schema::TimeMillis if (0..DAY_MILLIS).contains(&number) => {
            format!("{:.3}", date_time(number, 3)?.time())
        }
        Schema::TimeMicros if (0..DAY_MICROS).contains(&number) => {
            format!("{:.6}", date_time(number, 6)?.time())
        }
        Schema::TimestampMillis => format!("{:.3}Z", date_time(number, 3)?),
        Schema::TimestampMicros => format!("{:.6}Z", date_time(number, 6)?),
        Schema::TimestampNanos => format!("{:.9}Z", date_time(number, 9)?),
        Schema::LocalTimestampMillis => format!("{:.3}", date_time(number, 3)?),
        Schema::LocalTimestampMicros => format!("{:.6}", date_time(number, 6)?),
        Schema::LocalTimestampNanos => format!("{:.9}", date_time(number, 9)?),
        _ => return None,
    })
}

/// Writes the content of a `bytes` or `fixed` value: as a decimal or a UUID if possible, and
/// otherwise in base64.
fn write_bytes(schema: &Schema, bytes: &[u8], out: &mut JsonWriter) -> Result<(), Invalid> {
    match schema {
        // The schema chooses the scale, and each decimal place takes a character. A decimal with an
        // excessive scale is written in base64.
        Schema::Decimal(DecimalSchema { scale, .. }) if *scale <= DECIMAL_SCALE_MAX => {
            out.raw(&decimal(bytes, *scale)?)
        }
        Schema::Uuid(_) => match Uuid::from_slice(bytes) {
            Ok(uuid) => out.value(uuid.to_string()),
            Err(_) => out.base64(bytes),
        },
        _ => out.base64(bytes),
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
        let json =
            r#"{"next":{"next":null,"color":"BLUE","other":"RED"},"color":"RED","other":"BLUE"}"#;
        assert_eq!(decode(schema, &[2, 0, 2, 0, 0, 2]).as_deref(), Ok(json));
    }

    #[test]
    fn times_are_formatted() {
        for (schema, number, expected) in [
            (Schema::LocalTimestampMillis, -1, "1969-12-31T23:59:59.999"),
            (
                Schema::LocalTimestampMicros,
                1_796_119_200_000_001,
                "2026-12-01T10:00:00.000001",
            ),
            (
                Schema::LocalTimestampNanos,
                i64::MIN,
                "1677-09-21T00:12:43.145224192",
            ),
            (
                Schema::TimestampMillis,
                253_402_300_799_000,
                "9999-12-31T23:59:59.000Z",
            ),
            (Schema::Date, -1, "1969-12-31"),
            (Schema::TimeMillis, 3_600_000, "01:00:00.000"),
        ] {
            assert_eq!(format_time(&schema, number).as_deref(), Some(expected));
        }
        assert_eq!(format_time(&Schema::TimestampMillis, i64::MAX), None);
    }

    #[test]
    fn schemas_that_registries_accept_are_parsed() {
        let reference = r#"{"type":"array","items":
            {"type":"enum","name":"Plain","symbols":["a-b"],"default":"x"}}"#;
        let schema = r#"{"type":"error","name":"Value","namespace":"my-topic.1","doc":null,
            "fields":[
            {"name":"größe $","type":["int","null"],"default":null},
            {"name":"plain","type":"Plain"},
            {"name":"tax","type":{"type":"fixed","name":"Tax","size":1,
                "logicalType":"decimal","precision":2,"scale":1}},
            {"name":"other","type":"Tax"},
            {"name":"id","type":{"type":"string","logicalType":"uuid"}}]}"#;

        let schema = AvroSchema::parse(schema, &[reference.to_owned()]).expect("valid");
        let json = r#"{"größe $":1,"plain":"a-b","tax":0.5,"other":0.6,"id":""}"#;
        assert_eq!(
            schema.to_json(&[0, 2, 0, 5, 6, 0]),
            Ok(json.as_bytes().to_vec())
        );
    }

    #[test]
    fn the_depth_and_the_size_of_schemas_are_limited() {
        let nested = |depth: usize, inner: &str| {
            let schema = r#"{"type":"array","items":"#.repeat(depth) + inner + &"}".repeat(depth);
            AvroSchema::parse(&schema, &[])
        };

        assert!(nested(63, r#""int""#).is_ok());
        assert!(nested(64, r#""int""#).is_err());
        assert!(nested(100_000, r#""int""#).is_err());

        let symbols: Vec<String> = (0..20_000).map(|number| format!("S{number}")).collect();
        let large =
            serde_json::json!({"type": "enum", "name": "E", "symbols": symbols}).to_string();
        assert!(nested(0, &large).is_ok());
        assert!(nested(60, &large).is_err());
    }

    #[test]
    fn invalid_data_is_refused() {
        let nulls = r#"{"type":"array","items":"null"}"#;
        // 2^62 elements without data.
        let many = [
            0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01, 0,
        ];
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
