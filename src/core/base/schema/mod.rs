//! Declarative serialization of Kafka messages. A message is declared once, as a struct with
//! versions and tags. [`record_schema!`](crate::record_schema) generates its `decode` and `encode`
//! methods.
//!
//! Three kinds of messages use it: the records of the metadata log, the records of the
//! coordinators' topics, and the requests and responses that the `kafka-protocol` crate does not
//! have. Input is untrusted: lengths are checked against the remaining bytes, memory is never
//! allocated based on an announced size, and invalid bytes result in a [`SchemaError`].
//!
//! # Writing a schema
//!
//! ```
//! use ottla_base::schema::{Reader, Schema, SchemaError, Writer};
//! use ottla_base::{Uuid, record_schema};
//!
//! record_schema! {
//!     /// A top-level message declares its versions and the first flexible one (compact lengths,
//!     /// tagged fields). Without `flexible`, no version is flexible.
//!     pub struct Greeting: versions 0..=2, flexible 1.. {
//!         /// Fields have Kafka's default (zero, empty, null) unless they declare another one.
//!         id: i32 = -1;
//!         name: Option<String>;                       // nullable string
//!         topics: Vec<GreetingTopic>;                 // array of structs
//!         /// In other versions, the field is not serialized and has its default value.
//!         mood: i8, versions 2..;
//!         /// A tagged field is only serialized if it differs from its default.
//!         replicas: Option<Vec<i32>>, versions 1.., tag 0;
//!     }
//!
//!     /// A struct without `versions` is part of other messages and inherits their version and
//!     /// flexibility.
//!     pub struct GreetingTopic {
//!         topic_id: Uuid;
//!     }
//! }
//!
//! # fn main() -> Result<(), SchemaError> {
//! let greeting = Greeting { id: 7, mood: 1, ..Greeting::default() };
//! let mut writer = Writer::new();
//! greeting.encode(&mut writer, 2)?;
//! let bytes = writer.into_bytes();
//! assert_eq!(&bytes[..], &[0, 0, 0, 7, 0, 1, 1, 0]);
//! let mut reader = Reader::new(&bytes);
//! assert_eq!(Greeting::decode(&mut reader, 2)?, greeting);
//! reader.expect_end()?;
//! # Ok(())
//! # }
//! ```
//!
//! Types: `i8 i16 i32 i64 u16 u32 f64 bool Uuid String Bytes`, `Vec` of any of these or of a
//! struct, a struct, and `Option` of `String`, `Bytes`, `Vec` or a struct for fields that are
//! nullable in Kafka. A nullable struct is preceded by a byte (−1 or 1), or by a varint (0 or 1) if
//! it is the value of a tagged field. Both cases are handled here.
//!
//! Unknown tagged fields are skipped. If a field has a non-default value but does not exist in the
//! version, it is omitted without an error. The caller that selects the version is responsible for
//! the possible loss of data.

mod field;
pub mod json;
mod reader;
mod writer;

pub use field::{Field, Layout, NullableField, TaggedFields};
pub use reader::Reader;
pub use writer::Writer;

/// Error in the serialization or deserialization of a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SchemaError {
    #[error("message is truncated")]
    Truncated,
    #[error("varint is too long for its type")]
    OverlongVarint,
    #[error("invalid length {0}")]
    BadLength(i64),
    #[error("{0} array elements or tagged fields exceed the limit")]
    TooManyElements(usize),
    #[error("unexpected null")]
    UnexpectedNull,
    #[error("invalid UTF-8")]
    NotUtf8,
    #[error("unsupported version {version} of {name}")]
    UnsupportedVersion { name: &'static str, version: i16 },
    #[error("{0} unexpected bytes after the message")]
    LeftOver(usize),
    #[error("{0} bytes are too long for the field")]
    TooLong(usize),
}

/// A top-level message with its own versions.
pub trait Schema: Sized {
    /// Name of the message, for errors and dumps.
    const NAME: &'static str;
    const VERSION_MIN: i16;
    const VERSION_MAX: i16;

    /// Reads the message from the start of `reader`. The bytes after it remain unread.
    fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Self, SchemaError>;

    fn encode(&self, writer: &mut Writer, version: i16) -> Result<(), SchemaError>;
}

/// Declares messages and their parts; see [the module](crate::schema).
///
/// The first three rules take one struct at a time from the input. The rules that start with `@`
/// are internal:
///
/// - `@part` generates a struct with its `Default`, `Field` and `Json` implementations.
/// - `@nullable` generates its `NullableField` implementation.
/// - `@default`, `@tag` and `@in_version` turn the optional clauses of a field into expressions:
///   its default value, its tag as an `Option<u32>`, and whether the version has the field.
#[macro_export]
macro_rules! record_schema {
    () => {};

    // A top-level message is a part that also implements `Schema`.
    (
        $(#[$meta:meta])*
        $vis:vis struct $name:ident:
            versions $first:literal ..= $last:literal
            $(, flexible $flexible:literal ..)?
        { $($fields:tt)* }
        $($rest:tt)*
    ) => {
        $crate::record_schema!(@part $(#[$meta])* $vis struct $name { $($fields)* });

        impl $crate::schema::Schema for $name {
            const NAME: &'static str = stringify!($name);
            const VERSION_MIN: i16 = $first;
            const VERSION_MAX: i16 = $last;

            fn decode(
                reader: &mut $crate::schema::Reader<'_>,
                version: i16,
            ) -> ::core::result::Result<Self, $crate::schema::SchemaError> {
                let flexible_from: &[i16] = &[$($flexible)?];
                let layout = $crate::schema::Layout::of::<Self>(version, flexible_from)?;
                <Self as $crate::schema::Field>::read(reader, layout)
            }

            fn encode(
                &self,
                writer: &mut $crate::schema::Writer,
                version: i16,
            ) -> ::core::result::Result<(), $crate::schema::SchemaError> {
                let flexible_from: &[i16] = &[$($flexible)?];
                let layout = $crate::schema::Layout::of::<Self>(version, flexible_from)?;
                <Self as $crate::schema::Field>::write(self, writer, layout)
            }
        }

        $crate::record_schema!($($rest)*);
    };

    // A part of other messages.
    ($(#[$meta:meta])* $vis:vis struct $name:ident { $($fields:tt)* } $($rest:tt)*) => {
        $crate::record_schema!(@part $(#[$meta])* $vis struct $name { $($fields)* });
        $crate::record_schema!($($rest)*);
    };

    // Generates a struct with its serialization. The code for every field tests its tag and its
    // versions, and the compiler removes the conditions that are constant. Names start with an
    // underscore if a struct without fields leaves them unused.
    (
        @part $(#[$meta:meta])* $vis:vis struct $name:ident {
            $(
                $(#[$field_meta:meta])*
                $field:ident: $type:ty $(= $default:expr)?
                    $(, versions $versions:expr)?
                    $(, tag $tag:literal)?;
            )*
        }
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq)]
        $vis struct $name { $($(#[$field_meta])* pub $field: $type,)* }

        impl ::core::default::Default for $name {
            fn default() -> Self {
                Self { $($field: $crate::record_schema!(@default $($default)?),)* }
            }
        }

        impl $crate::schema::Field for $name {
            fn read(
                reader: &mut $crate::schema::Reader<'_>,
                layout: $crate::schema::Layout,
            ) -> ::core::result::Result<Self, $crate::schema::SchemaError> {
                #[allow(unused_mut)]
                let mut value = Self::default();
                let _field_layout = layout.inside();

                // The untagged fields come first, in the order of their declaration.
                $(
                    if $crate::record_schema!(@tag $($tag)?).is_none()
                        && $crate::record_schema!(@in_version layout $(, $versions)?)
                    {
                        value.$field = $crate::schema::Field::read(reader, _field_layout)?;
                    }
                )*

                if layout.is_flexible() {
                    // The closure receives each tag in the input, with a reader for its value.
                    reader.tagged_fields(|_input_tag, _value_reader| {
                        $(
                            if $crate::record_schema!(@tag $($tag)?) == Some(_input_tag)
                                && $crate::record_schema!(@in_version layout $(, $versions)?)
                            {
                                value.$field =
                                    $crate::schema::Field::read(_value_reader, layout.tagged())?;
                                return _value_reader.expect_end();
                            }
                        )*
                        // The tag is unknown, so the field is skipped.
                        Ok(())
                    })?;
                }

                Ok(value)
            }

            fn write(
                &self,
                writer: &mut $crate::schema::Writer,
                layout: $crate::schema::Layout,
            ) -> ::core::result::Result<(), $crate::schema::SchemaError> {
                let _field_layout = layout.inside();

                // The untagged fields come first, in the order of their declaration.
                $(
                    if $crate::record_schema!(@tag $($tag)?).is_none()
                        && $crate::record_schema!(@in_version layout $(, $versions)?)
                    {
                        $crate::schema::Field::write(&self.$field, writer, _field_layout)?;
                    }
                )*

                // The tagged fields follow, except for those that have their default value.
                if layout.is_flexible() {
                    #[allow(unused_mut)]
                    let mut tagged = $crate::schema::TaggedFields::default();
                    $(
                        if let Some(tag) = $crate::record_schema!(@tag $($tag)?)
                            && $crate::record_schema!(@in_version layout $(, $versions)?)
                        {
                            let default: $type = $crate::record_schema!(@default $($default)?);
                            if self.$field != default {
                                tagged.add(tag, &self.$field, layout.tagged())?;
                            }
                        }
                    )*
                    tagged.write(writer)?;
                }

                Ok(())
            }
        }

        impl $crate::schema::json::Json for $name {
            fn write_json(&self, out: &mut ::std::string::String, layout: $crate::schema::Layout) {
                #[allow(unused_mut)]
                let mut object = $crate::schema::json::JsonObject::begin(out);
                let _layout = layout;

                $(
                    if $crate::record_schema!(@in_version layout $(, $versions)?) {
                        let default: $type = $crate::record_schema!(@default $($default)?);
                        let is_tagged = $crate::record_schema!(@tag $($tag)?).is_some();
                        if !is_tagged || self.$field != default {
                            object.field(stringify!($field), &self.$field, _layout);
                        }
                    }
                )*

                object.end();
            }
        }

        $crate::record_schema!(@nullable $name);
    };

    // A nullable struct is a marker for its presence, followed by the struct if it is present.
    (@nullable $name:ident) => {
        impl $crate::schema::NullableField for $name {
            fn read_nullable(
                reader: &mut $crate::schema::Reader<'_>,
                layout: $crate::schema::Layout,
            ) -> ::core::result::Result<Option<Self>, $crate::schema::SchemaError> {
                if reader.struct_is_present(layout)? {
                    <Self as $crate::schema::Field>::read(reader, layout).map(Some)
                } else {
                    Ok(None)
                }
            }

            fn write_nullable(
                value: Option<&Self>,
                writer: &mut $crate::schema::Writer,
                layout: $crate::schema::Layout,
            ) -> ::core::result::Result<(), $crate::schema::SchemaError> {
                writer.struct_presence(value.is_some(), layout);
                match value {
                    Some(value) => $crate::schema::Field::write(value, writer, layout),
                    None => Ok(()),
                }
            }
        }
    };

    // The default value of a field.
    (@default) => { ::core::default::Default::default() };
    (@default $default:expr) => { $default };

    // The tag of a field, or `None` if it is not tagged.
    (@tag) => { ::core::option::Option::<u32>::None };
    (@tag $tag:literal) => { ::core::option::Option::<u32>::Some($tag) };

    // Whether a field exists in the version of the layout.
    (@in_version $layout:ident) => { true };
    (@in_version $layout:ident, $versions:expr) => { ($versions).contains(&$layout.version()) };
}

#[cfg(test)]
mod tests;
