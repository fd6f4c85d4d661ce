//! Serialization of the field types.

use std::sync::Arc;

use bytes::Bytes;

use super::{Reader, Schema, SchemaError, Writer};
use crate::Uuid;

/// Encoding parameters of a field in addition to its type.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    version: i16,
    flexible: bool,
    tagged: bool,
}

impl Layout {
    /// Creates the layout for messages with hand-written serialization.
    pub fn new(version: i16, flexible: bool) -> Self {
        Self {
            version,
            flexible,
            tagged: false,
        }
    }

    /// Returns the layout of a message, or an error if the message does not have this version.
    /// `flexible_from` contains the first flexible version, or is empty if there is none.
    pub fn of<S: Schema>(version: i16, flexible_from: &[i16]) -> Result<Self, SchemaError> {
        if version < S::VERSION_MIN || version > S::VERSION_MAX {
            let name = S::NAME;
            return Err(SchemaError::UnsupportedVersion { name, version });
        }

        let flexible = flexible_from.iter().any(|from| version >= *from);
        Ok(Self::new(version, flexible))
    }

    pub fn version(self) -> i16 {
        self.version
    }

    /// Whether the message has compact lengths, and tagged fields after each struct.
    pub fn is_flexible(self) -> bool {
        self.flexible
    }

    /// Returns whether the value belongs to a tagged field.
    pub fn is_tagged(self) -> bool {
        self.tagged
    }

    /// Returns the layout for the value of a tagged field.
    pub fn tagged(self) -> Self {
        Self {
            tagged: true,
            ..self
        }
    }

    /// Returns the layout for the elements or fields of a value. Only the value itself can be a
    /// tagged field.
    pub fn inside(self) -> Self {
        Self {
            tagged: false,
            ..self
        }
    }
}

/// A type that can be used as a message field.
pub trait Field: Sized {
    fn read(reader: &mut Reader<'_>, layout: Layout) -> Result<Self, SchemaError>;
    fn write(&self, writer: &mut Writer, layout: Layout) -> Result<(), SchemaError>;
}

/// A type that can be nullable in Kafka's schemas. For such a type `T`, `Option<T>` is also a
/// [`Field`].
pub trait NullableField: Sized {
    fn read_nullable(reader: &mut Reader<'_>, layout: Layout) -> Result<Option<Self>, SchemaError>;
    fn write_nullable(
        value: Option<&Self>,
        writer: &mut Writer,
        layout: Layout,
    ) -> Result<(), SchemaError>;
}

impl<T: NullableField> Field for Option<T> {
    fn read(reader: &mut Reader<'_>, layout: Layout) -> Result<Self, SchemaError> {
        T::read_nullable(reader, layout)
    }

    fn write(&self, writer: &mut Writer, layout: Layout) -> Result<(), SchemaError> {
        T::write_nullable(self.as_ref(), writer, layout)
    }
}

/// Implements [`Field`] for numbers, which are big-endian and have a fixed size.
macro_rules! numbers {
    ($($type:ty)*) => {
        $(impl Field for $type {
            fn read(reader: &mut Reader<'_>, _: Layout) -> Result<Self, SchemaError> {
                reader.array().map(<$type>::from_be_bytes)
            }

            fn write(&self, writer: &mut Writer, _: Layout) -> Result<(), SchemaError> {
                writer.put(&self.to_be_bytes());
                Ok(())
            }
        })*
    };
}

numbers!(i8 i16 i32 i64 u16 u32 f64);

impl Field for bool {
    fn read(reader: &mut Reader<'_>, _: Layout) -> Result<Self, SchemaError> {
        Ok(reader.i8()? != 0)
    }

    fn write(&self, writer: &mut Writer, _: Layout) -> Result<(), SchemaError> {
        writer.i8(i8::from(*self));
        Ok(())
    }
}

impl Field for Uuid {
    fn read(reader: &mut Reader<'_>, _: Layout) -> Result<Self, SchemaError> {
        reader.uuid()
    }

    fn write(&self, writer: &mut Writer, _: Layout) -> Result<(), SchemaError> {
        writer.uuid(*self);
        Ok(())
    }
}

/// Implements [`Field`] for types that encode null as a special length. The encoding is the same as
/// for nullable fields, but null is an error.
macro_rules! never_null {
    () => {
        fn read(reader: &mut Reader<'_>, layout: Layout) -> Result<Self, SchemaError> {
            Self::read_nullable(reader, layout)?.ok_or(SchemaError::UnexpectedNull)
        }

        fn write(&self, writer: &mut Writer, layout: Layout) -> Result<(), SchemaError> {
            Self::write_nullable(Some(self), writer, layout)
        }
    };
}

impl Field for String {
    never_null!();
}

/// A string that many records share.
impl Field for Arc<str> {
    fn read(reader: &mut Reader<'_>, layout: Layout) -> Result<Self, SchemaError> {
        String::read(reader, layout).map(Self::from)
    }

    fn write(&self, writer: &mut Writer, layout: Layout) -> Result<(), SchemaError> {
        writer.nullable_string(Some(&**self), layout)
    }
}

impl NullableField for String {
    fn read_nullable(reader: &mut Reader<'_>, layout: Layout) -> Result<Option<Self>, SchemaError> {
        reader.nullable_string(layout)
    }

    fn write_nullable(
        value: Option<&Self>,
        writer: &mut Writer,
        layout: Layout,
    ) -> Result<(), SchemaError> {
        writer.nullable_string(value.map(String::as_str), layout)
    }
}

impl Field for Bytes {
    never_null!();
}

impl NullableField for Bytes {
    fn read_nullable(reader: &mut Reader<'_>, layout: Layout) -> Result<Option<Self>, SchemaError> {
        reader.nullable_bytes(layout)
    }

    fn write_nullable(
        value: Option<&Self>,
        writer: &mut Writer,
        layout: Layout,
    ) -> Result<(), SchemaError> {
        writer.nullable_bytes(value.map(AsRef::as_ref), layout)
    }
}

impl<T: Field> Field for Vec<T> {
    never_null!();
}

impl<T: Field> NullableField for Vec<T> {
    fn read_nullable(reader: &mut Reader<'_>, layout: Layout) -> Result<Option<Self>, SchemaError> {
        let Some(count) = reader.count(layout)? else {
            return Ok(None);
        };

        // The element count is untrusted, so no memory is reserved for it in advance.
        let mut items = Vec::new();
        for _ in 0..count {
            items.push(T::read(reader, layout.inside())?);
        }
        Ok(Some(items))
    }

    fn write_nullable(
        value: Option<&Self>,
        writer: &mut Writer,
        layout: Layout,
    ) -> Result<(), SchemaError> {
        writer.length(value.map(Vec::len), layout, true)?;

        for item in value.into_iter().flatten() {
            item.write(writer, layout.inside())?;
        }
        Ok(())
    }
}

/// Tagged fields of a struct that differ from their defaults. They are written in the order of
/// their tags.
#[derive(Debug, Default)]
pub struct TaggedFields {
    fields: Vec<(u32, Bytes)>,
}

impl TaggedFields {
    /// Serializes a value now, because its size precedes it in the output.
    pub fn add<F: Field>(
        &mut self,
        tag: u32,
        value: &F,
        layout: Layout,
    ) -> Result<(), SchemaError> {
        let mut writer = Writer::new();
        value.write(&mut writer, layout)?;
        self.fields.push((tag, writer.into_bytes()));
        Ok(())
    }

    /// Writes the number of fields, and then the tag, the size and the value of each.
    pub fn write(mut self, writer: &mut Writer) -> Result<(), SchemaError> {
        self.fields.sort_by_key(|(tag, _)| *tag);

        writer.uvarint(checked_u32(self.fields.len())?);
        for (tag, bytes) in self.fields {
            writer.uvarint(tag);
            writer.uvarint(checked_u32(bytes.len())?);
            writer.put(&bytes);
        }
        Ok(())
    }
}

fn checked_u32(len: usize) -> Result<u32, SchemaError> {
    u32::try_from(len).map_err(|_| SchemaError::TooLong(len))
}
