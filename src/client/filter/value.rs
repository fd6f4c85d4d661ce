//! Values of expressions, and the operations on them. An operation returns `None` for a missing
//! field or a type mismatch.

use std::borrow::Cow;
use std::cmp::Ordering;

use ottla_storage::batch::RecordHeaders;

use crate::{DecodeHeader, json, number};

#[derive(Debug)]
pub enum Value<'a> {
    Null,
    Bool(bool),
    /// A number in the syntax of JSON.
    Number(Cow<'a, str>),
    String(Cow<'a, str>),
    /// A list in the expression.
    List(Vec<Value<'a>>),
    /// Text of a JSON array.
    Array(&'a str),
    /// Text of a JSON object.
    Object(&'a str),
    Headers(&'a RecordHeaders, DecodeHeader),
    /// A binary header value with its text, such as the digits of an integer.
    Decoded(&'a [u8], String),
    /// A key, a value or a header value. It has no declared type, so each operation reads it as
    /// text or as JSON.
    Data(&'a [u8]),
}

impl<'a> Value<'a> {
    pub fn integer(integer: impl ToString) -> Self {
        Self::Number(integer.to_string().into())
    }

    pub fn data(bytes: Option<&'a [u8]>) -> Self {
        bytes.map_or(Self::Null, Self::Data)
    }

    /// Converts JSON text. Arrays and objects are validated when they are read.
    fn from_json(json: &'a str) -> Option<Self> {
        match json.as_bytes() {
            b"null" => Some(Self::Null),
            b"true" => Some(Self::Bool(true)),
            b"false" => Some(Self::Bool(false)),
            [b'[', ..] => Some(Self::Array(json)),
            [b'{', ..] => Some(Self::Object(json)),
            [b'"', ..] => json::string(json).map(Self::String),
            _ => number::is_valid(json).then_some(Self::Number(json.into())),
        }
    }

    fn parse(data: &'a [u8]) -> Option<Self> {
        Self::from_json(
            str::from_utf8(data)
                .ok()?
                .trim_start_matches('\u{feff}')
                .trim_ascii(),
        )
    }

    pub fn as_bool(&self) -> Option<bool> {
        match self {
            Self::Bool(value) => Some(*value),
            Self::Data(data) => Self::parse(data)?.as_bool(),
            _ => None,
        }
    }

    /// Returns the bytes of a string. Data that is a JSON string, such as a decoded Avro key, loses
    /// its quotes.
    pub fn as_text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::String(text) => Some(text.as_bytes().into()),
            Self::Decoded(_, text) => Some(text.as_bytes().into()),
            Self::Data(data @ [b'"', .., b'"']) => Some(match Self::parse(data) {
                Some(Self::String(text)) => text.into_owned().into_bytes().into(),
                _ => Cow::Borrowed(data),
            }),
            Self::Data(data) => Some(Cow::Borrowed(data)),
            _ => None,
        }
    }

    /// Converts an integer, or a string that contains one.
    pub fn into_integer(self) -> Option<Self> {
        match self {
            Self::Number(text) | Self::String(text) => {
                let is_integer = number::is_valid(&text) && !text.contains(['.', 'e', 'E']);
                is_integer.then_some(Self::Number(text))
            }
            Self::Data(data) => Self::parse(data)?.into_integer(),
            Self::Decoded(_, text) => Self::String(text.into()).into_integer(),
            _ => None,
        }
    }

    /// Returns a member or an element. If a name occurs several times, the last one counts.
    pub fn get(self, index: &Self) -> Option<Self> {
        match (self, index) {
            (Self::Data(data), _) => Self::parse(data)?.get(index),
            (Self::Headers(headers, decode), _) => {
                let wanted = index.as_text()?;
                let (_, value) = headers
                    .slices()
                    .filter(|(name, _)| **name == *wanted)
                    .last()?;
                let decoded = value.and_then(|data| Some(Self::Decoded(data, decode(data)?)));
                Some(decoded.unwrap_or_else(|| Self::data(value)))
            }
            (Self::Object(object), _) => {
                let (wanted, mut found) = (index.as_text()?, None);
                json::for_each(object, &mut |name, member| {
                    if name.is_some_and(|name| *name.as_bytes() == *wanted) {
                        found = Some(member);
                    }
                })?;
                Self::from_json(found?)
            }
            (Self::Array(array), Self::Number(index)) => {
                let (wanted, mut at, mut found) = (index.parse::<usize>().ok()?, 0, None);
                json::for_each(array, &mut |_, element| {
                    if at == wanted {
                        found = Some(element);
                    }
                    at += 1;
                })?;
                Self::from_json(found?)
            }
            (Self::List(list), Self::Number(index)) => list.into_iter().nth(index.parse().ok()?),
            _ => None,
        }
    }

    /// Returns the characters of a string, the bytes of data, or the entries of a collection.
    pub fn size(&self) -> Option<usize> {
        match self {
            Self::String(text) => Some(text.chars().count()),
            Self::Data(data) | Self::Decoded(data, _) => Some(data.len()),
            Self::List(list) => Some(list.len()),
            Self::Headers(headers, _) => Some(headers.slices().count()),
            Self::Array(text) | Self::Object(text) => {
                let mut count = 0;
                json::for_each(text, &mut |_, _| count += 1)?;
                Some(count)
            }
            Self::Null | Self::Bool(_) | Self::Number(_) => None,
        }
    }

    /// Returns whether a list has this element, or an object or the headers have this name.
    pub fn contains(self, item: &Self) -> Option<bool> {
        match self {
            Self::Data(data) => Self::parse(data)?.contains(item),
            Self::Headers(..) | Self::Object(_) => {
                item.as_text()?;
                Some(self.get(item).is_some())
            }
            Self::List(list) => any(list.iter().map(|element| element.equals(item))),
            Self::Array(array) => {
                // Each element reads the item again, so only a short item keeps the time linear.
                if item.size_bytes() > crate::FILTER_BYTES_MAX {
                    return None;
                }
                let mut is_found = false;
                json::for_each(array, &mut |_, element| {
                    is_found = is_found
                        || Self::from_json(element).and_then(|e| e.equals(item)) == Some(true);
                })?;
                Some(is_found)
            }
            _ => None,
        }
    }

    fn size_bytes(&self) -> usize {
        match self {
            Self::Number(text) | Self::String(text) => text.len(),
            Self::Data(data) => data.len(),
            Self::Decoded(_, text) => text.len(),
            Self::Array(text) | Self::Object(text) => text.len(),
            Self::List(list) => list.iter().map(Self::size_bytes).sum(),
            Self::Null | Self::Bool(_) | Self::Headers(..) => 0,
        }
    }

    /// Compares for equality. Null can be compared with everything, and an array with a list of the
    /// expression.
    pub fn equals(&self, other: &Self) -> Option<bool> {
        match (self, other) {
            (Self::Null, value) | (value, Self::Null) => Some(matches!(value, Self::Null)),
            (list @ Self::List(_), Self::Data(data)) | (Self::Data(data), list @ Self::List(_)) => {
                Self::parse(data)?.equals(list)
            }
            (Self::List(list), Self::Array(array)) | (Self::Array(array), Self::List(list)) => {
                let (mut expected, mut is_equal) = (list.iter(), true);
                json::for_each(array, &mut |_, element| {
                    let equals = |expected| Self::from_json(element)?.equals(expected);
                    is_equal = is_equal && expected.next().and_then(equals) == Some(true);
                })?;
                Some(is_equal && expected.next().is_none())
            }
            _ => self.compare(other).map(Ordering::is_eq),
        }
    }

    /// Orders two numbers, strings or booleans.
    pub fn compare(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Bool(left), Self::Bool(right)) => Some(left.cmp(right)),
            (Self::Number(left), Self::Number(right)) => Some(number::compare(left, right)),
            (Self::Data(data), Self::Bool(_) | Self::Number(_)) => {
                Self::parse(data)?.compare(other)
            }
            (Self::Bool(_) | Self::Number(_), Self::Data(data)) => {
                self.compare(&Self::parse(data)?)
            }
            (Self::Decoded(_, left), Self::Number(right)) => {
                number::is_valid(left).then(|| number::compare(left, right))
            }
            (Self::Number(_), Self::Decoded(..)) => other.compare(self).map(Ordering::reverse),
            _ => Some(self.as_text()?.cmp(&other.as_text()?)),
        }
    }
}

/// Logical or, as in CEL: true if any condition is true, and otherwise `None` if any is `None`.
pub fn any(conditions: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut result = Some(false);
    for condition in conditions {
        match condition {
            Some(true) => return Some(true),
            Some(false) => {}
            None => result = None,
        }
    }
    result
}
