//! Reads and writes DER, the binary encoding of certificates and keys, without schemas. Java
//! accepts certificates that strict decoders reject, for example for the types of their strings.
//!
//! Each *element* consists of a tag for its type, a length and the content. An *object identifier*
//! such as `2.5.4.3` names an algorithm or an attribute. Its numbers are called *arcs*, and are
//! encoded with seven bits per byte.

use std::fmt::Write;

use thiserror::Error;

// Tags of universal types.
pub const BOOLEAN: u8 = 0x01;
pub const BIT_STRING: u8 = 0x03;
pub const OCTET_STRING: u8 = 0x04;
pub const SEQUENCE: u8 = 0x30;

/// If these bits of a tag are all set, the tag continues in further bytes.
const TAG_NUMBER_MASK: u8 = 0x1f;
/// Set in the first byte of a length if its other bits count the bytes of the length.
const LONG_LENGTH: u8 = 0x80;
/// Set in each byte of an arc of an object identifier, except in the last one.
const ARC_CONTINUES: u8 = 0x80;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("invalid DER")]
pub struct InvalidDer;

/// A value in DER: tag, length and content. The content of a sequence consists of further elements.
#[derive(Clone, Copy, Debug)]
pub struct Element<'a> {
    pub tag: u8,
    pub content: &'a [u8],
    /// The element with its tag and length.
    pub encoded: &'a [u8],
}

/// Reads the first `N` elements and ignores the rest.
pub fn fields<const N: usize>(mut der: &[u8]) -> Result<[Element<'_>; N], InvalidDer> {
    let placeholder = Element {
        tag: 0,
        content: &[],
        encoded: &[],
    };
    let mut fields = [placeholder; N];

    for field in &mut fields {
        (*field, der) = split_first(der).ok_or(InvalidDer)?;
    }
    Ok(fields)
}

/// Reads all elements.
pub fn elements(mut der: &[u8]) -> Result<Vec<Element<'_>>, InvalidDer> {
    let mut elements = Vec::new();
    while !der.is_empty() {
        let (element, rest) = split_first(der).ok_or(InvalidDer)?;
        elements.push(element);
        der = rest;
    }
    Ok(elements)
}

/// Returns the first element and the bytes after it. Tags of several bytes are not supported.
fn split_first(der: &[u8]) -> Option<(Element<'_>, &[u8])> {
    let (&tag, rest) = der.split_first()?;
    if tag & TAG_NUMBER_MASK == TAG_NUMBER_MASK {
        return None;
    }

    let (len, rest) = split_length(rest)?;
    let (content, rest) = rest.split_at_checked(len)?;
    let encoded = der.get(..der.len() - rest.len())?;

    let element = Element {
        tag,
        content,
        encoded,
    };
    Some((element, rest))
}

/// Returns a length and the bytes after it. Indefinite lengths and lengths of 4 GiB or more are not
/// supported.
fn split_length(der: &[u8]) -> Option<(usize, &[u8])> {
    let (&first, rest) = der.split_first()?;
    if first & LONG_LENGTH == 0 {
        return Some((usize::from(first), rest));
    }

    let len_bytes = usize::from(first & !LONG_LENGTH);
    // A count of zero announces an indefinite length.
    if !(1..=4).contains(&len_bytes) {
        return None;
    }

    let (digits, rest) = rest.split_at_checked(len_bytes)?;
    let len = digits
        .iter()
        .fold(0, |len, digit| len << 8 | usize::from(*digit));
    Some((len, rest))
}

/// Encodes an element, or returns `None` if its content has 64 KiB or more.
pub fn encode(tag: u8, parts: &[&[u8]]) -> Option<Vec<u8>> {
    let content = parts.concat();
    let len = u16::try_from(content.len()).ok()?;

    // DER requires the shortest form of the length.
    let mut encoded = match len.to_be_bytes() {
        [0, low @ ..LONG_LENGTH] => vec![tag, low],
        [0, low] => vec![tag, LONG_LENGTH | 1, low],
        [high, low] => vec![tag, LONG_LENGTH | 2, high, low],
    };
    encoded.extend(content);
    Some(encoded)
}

/// Returns the bytes of a bit string, without the number of unused bits.
pub fn bits(element: Element<'_>) -> Result<&[u8], InvalidDer> {
    match (element.tag, element.content) {
        (BIT_STRING, [_unused, bytes @ ..]) => Ok(bytes),
        _ => Err(InvalidDer),
    }
}

/// Formats the content of an object identifier, for example as `2.5.4.3`.
pub fn object_identifier(content: &[u8]) -> Result<String, InvalidDer> {
    let is_complete = content.last().is_some_and(|byte| byte & ARC_CONTINUES == 0);
    if !is_complete {
        return Err(InvalidDer);
    }

    let mut arcs = content
        .split_inclusive(|byte| byte & ARC_CONTINUES == 0)
        .map(decode_arc);

    // The first two arcs are one number: 40 times the first, which is at most 2, plus the second.
    let combined = arcs.next().ok_or(InvalidDer)?;
    let first = (combined / 40).min(2);
    let second = combined - first * 40;

    let mut text = format!("{first}.{second}");
    for arc in arcs {
        // Writing to a String cannot fail.
        let _ = write!(text, ".{arc}");
    }
    Ok(text)
}

/// Decodes one arc. Arcs have at most 128 bits, those of UUIDs. Longer ones saturate, so that they
/// cannot wrap around to a known identifier.
fn decode_arc(bytes: &[u8]) -> u128 {
    let mut arc = 0_u128;
    for byte in bytes {
        arc = arc.saturating_mul(1 << 7) | u128::from(byte & !ARC_CONTINUES);
    }
    arc
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_identifiers_are_formatted() {
        let uuid = [&[0x69][..], &[0xff; 17], &[0x7f]].concat();
        for (content, expected) in [
            (&[0x55, 4, 3][..], Ok("2.5.4.3")),
            (&[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d], Ok("1.2.840.113549")),
            (&[0x88, 0x37, 3], Ok("2.999.3")),
            (&uuid, Ok("2.25.85070591730234615865843651857942052863")),
            (&[0x55, 4, 3, 0x83], Err(InvalidDer)),
            (&[], Err(InvalidDer)),
        ] {
            assert_eq!(
                object_identifier(content).as_deref(),
                expected.as_ref().copied(),
                "{content:x?}"
            );
        }
    }

    #[test]
    fn elements_with_invalid_lengths_are_rejected() {
        let long = [&[4, 0x82, 1, 0][..], &[7; 256]].concat();
        assert_eq!(
            fields(&long).map(|[element]| element.content.len()),
            Ok(256)
        );

        for invalid in [
            &[4][..],
            &[4, 2, 0],
            &[4, 0x80, 0, 0],
            &[4, 0x84, 0xff, 0xff, 0xff, 0xff],
            &[0x1f, 0x20, 0],
        ] {
            assert!(elements(invalid).is_err(), "{invalid:x?}");
        }
    }
}
