//! ASN.1 sequences of RFC 4120. The derive macro of `der` would do the same, but takes longer to
//! compile than this crate.

use der::asn1::{ContextSpecific, ContextSpecificRef};
use der::{Decode, Reader, TagMode, TagNumber};

/// Defines structs with their DER encoding as ASN.1 sequences. Each field has an *explicit tag*:
/// its encoded value is wrapped in an element with the number in brackets. A question mark follows
/// the tags of optional fields:
///
/// ```text
/// pub struct EncryptedData<'a> {
///     [0] cipher: i32,
///     [1?] key_version: Option<i64>,
/// }
/// ```
///
/// The first rule generates each struct, with methods that decode and encode its fields in order.
/// It captures the question mark of a field as `$optional`, and passes it to the internal rules
/// `@decode` and `@field`. Each of these has one form for required and one for optional fields.
macro_rules! sequence {
    ($(
        $(#[$attribute:meta])*
        pub struct $name:ident $(<$lifetime:lifetime>)? {
            $(
                $(#[$comment:meta])*
                [$tag:literal $($optional:tt)?] $field:ident: $type:ty,
            )*
        }
    )*) => {$(
        $(#[$attribute])*
        #[derive(Clone, Debug)]
        pub struct $name $(<$lifetime>)? {
            $($(#[$comment])* pub $field: $type,)*
        }

        impl<'a> der::Sequence<'a> for $name $(<$lifetime>)? {}

        impl<'a> der::DecodeValue<'a> for $name $(<$lifetime>)? {
            type Error = der::Error;

            fn decode_value<R: der::Reader<'a>>(
                reader: &mut R,
                _header: der::Header,
            ) -> der::Result<Self> {
                use super::sequence::{decode, required};

                $(let $field = sequence!(@decode reader, $tag $($optional)?);)*
                Ok(Self { $($field),* })
            }
        }

        impl $(<$lifetime>)? der::EncodeValue for $name $(<$lifetime>)? {
            fn value_len(&self) -> der::Result<der::Length> {
                use super::sequence::tagged;

                let mut len = der::Length::ZERO;
                $(
                    let field = sequence!(@field self.$field, $tag $($optional)?);
                    len = (len + field.encoded_len()?)?;
                )*
                Ok(len)
            }

            fn encode_value(&self, writer: &mut impl der::Writer) -> der::Result<()> {
                use super::sequence::tagged;

                $(
                    let field = sequence!(@field self.$field, $tag $($optional)?);
                    field.encode(writer)?;
                )*
                Ok(())
            }
        }
    )*};

    // Internal rules that decode a required or an optional field.
    (@decode $reader:ident, $tag:literal) => { required($tag, decode($reader, $tag)?)? };
    (@decode $reader:ident, $tag:literal ?) => { decode($reader, $tag)? };

    // Internal rules that add the tag to a field for encoding. `None` is encoded as no bytes.
    (@field $self:ident.$field:ident, $tag:literal) => { Some(tagged($tag, &$self.$field)) };
    (@field $self:ident.$field:ident, $tag:literal ?) => {
        $self.$field.as_ref().map(|field| tagged($tag, field))
    };
}
pub(super) use sequence;

/// Decodes the field with this tag if it is next.
pub fn decode<'a, T>(reader: &mut impl Reader<'a>, tag: u32) -> der::Result<Option<T>>
where
    T: Decode<'a, Error = der::Error>,
{
    let field = ContextSpecific::decode_explicit(reader, TagNumber(tag))?;
    Ok(field.map(|field| field.value))
}

/// Fails if the field with this tag is missing.
pub fn required<T>(tag: u32, field: Option<T>) -> der::Result<T> {
    field.ok_or_else(|| TagNumber(tag).context_specific(true).value_error().into())
}

/// Adds an explicit tag to a value.
pub fn tagged<T>(tag: u32, value: &T) -> ContextSpecificRef<'_, T> {
    ContextSpecificRef {
        tag_number: TagNumber(tag),
        tag_mode: TagMode::Explicit,
        value,
    }
}
