//! Values of expressions, and the operations on them. An operation returns `None` for a missing
//! field or a type mismatch.

use std::borrow::Cow;
use std::cmp::Ordering;

use ottla_storage::batch::RecordHeaders;

use crate::{DecodeHeader, FILTER_BYTES_MAX, json, number};

/// The result of evaluating a node. JSON in a record is only parsed as far as an operation needs
/// it.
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

    /// Returns the value of a key, a value or a header value, which can be null.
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
            _ if number::is_valid(json) => Some(Self::Number(json.into())),
            _ => None,
        }
    }

    /// Reads data as JSON, ignoring a byte order mark and surrounding white space.
    fn parse(data: &'a [u8]) -> Option<Self> {
        let text = str::from_utf8(data).ok()?;
        let json = text.trim_start_matches('\u{feff}').trim_ascii();
        Self::from_json(json)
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
            Self::Data(data @ [b'"', .., b'"']) => match Self::parse(data) {
                Some(Self::String(text)) => Some(Cow::Owned(text.into_owned().into_bytes())),
                // Text such as `"a" or "b"` has quotes at both ends, but is not a JSON string.
                _ => Some(Cow::Borrowed(data)),
            },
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
            (Self::Headers(headers, decode), _) => Self::header(headers, decode, &index.as_text()?),
            (Self::Object(object), _) => Self::member(object, &index.as_text()?),
            (Self::Array(array), Self::Number(index)) => Self::element(array, index.parse().ok()?),
            (Self::List(list), Self::Number(index)) => list.into_iter().nth(index.parse().ok()?),
            _ => None,
        }
    }

    /// Returns the value of the last header with this name.
    fn header(headers: &'a RecordHeaders, decode: DecodeHeader, name: &[u8]) -> Option<Self> {
        let (_, value) = headers.slices().filter(|(key, _)| *key == name).last()?;
        let Some(data) = value else {
            return Some(Self::Null);
        };

        match decode(data) {
            Some(text) => Some(Self::Decoded(data, text)),
            None => Some(Self::Data(data)),
        }
    }

    /// Returns the last member with this name of a JSON object.
    fn member(object: &'a str, name: &[u8]) -> Option<Self> {
        let mut last_match = None;
        json::for_each(object, &mut |member_name, member| {
            if member_name.map(str::as_bytes) == Some(name) {
                last_match = Some(member);
            }
        })?;

        Self::from_json(last_match?)
    }

    /// Returns an element of a JSON array.
    fn element(array: &'a str, index: usize) -> Option<Self> {
        let mut position = 0;
        let mut selected = None;
        json::for_each(array, &mut |_, element| {
            if position == index {
                selected = Some(element);
            }
            position += 1;
        })?;

        Self::from_json(selected?)
    }

    /// Counts the characters of a string, the bytes of data, or the entries of a collection.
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
                // An item that is not text is a type mismatch, not a missing name.
                item.as_text()?;
                Some(self.get(item).is_some())
            }
            Self::List(list) => any(list.iter().map(|element| element.equals(item))),
            Self::Array(array) => Self::array_contains(array, item),
            _ => None,
        }
    }

    /// Returns whether a JSON array has this element. Elements of other types are skipped.
    fn array_contains(array: &'a str, item: &Self) -> Option<bool> {
        // The item is compared with each element, and each comparison may read the whole item. If
        // both come from the record, as in `key in value.ids`, that would take quadratic time. The
        // limit admits every literal of an expression.
        if item.size_bytes() > FILTER_BYTES_MAX {
            return None;
        }

        let mut is_found = false;
        json::for_each(array, &mut |_, json| {
            if !is_found && let Some(element) = Self::from_json(json) {
                is_found = element.equals(item) == Some(true);
            }
        })?;
        Some(is_found)
    }

    /// Returns the number of bytes that a comparison with this value may read.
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
                Self::array_equals(array, list)
            }
            _ => self.compare(other).map(Ordering::is_eq),
        }
    }

    /// Returns whether a JSON array has the same elements as a list, in the same order. Elements of
    /// different types are unequal.
    fn array_equals(array: &'a str, list: &[Self]) -> Option<bool> {
        let mut remaining = list.iter();
        let mut is_equal = true;

        // `for_each` cannot stop early, so the elements after a difference are skipped.
        json::for_each(array, &mut |_, json| {
            if !is_equal {
                return;
            }

            if let Some(expected) = remaining.next()
                && let Some(element) = Self::from_json(json)
            {
                is_equal = element.equals(expected) == Some(true);
            } else {
                is_equal = false;
            }
        })?;

        let has_same_length = remaining.next().is_none();
        Some(is_equal && has_same_length)
    }

    /// Orders two numbers, strings or booleans.
    pub fn compare(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Bool(left), Self::Bool(right)) => Some(left.cmp(right)),
            (Self::Number(left), Self::Number(right)) => Some(number::compare(left, right)),

            // Data is read as JSON if the other side is a boolean or a number.
            (Self::Data(data), Self::Bool(_) | Self::Number(_)) => {
                Self::parse(data)?.compare(other)
            }
            (Self::Bool(_) | Self::Number(_), Self::Data(data)) => {
                self.compare(&Self::parse(data)?)
            }

            // A binary header value can be compared with a number if its text is one.
            (Self::Decoded(_, left), Self::Number(right)) => {
                if !number::is_valid(left) {
                    return None;
                }
                Some(number::compare(left, right))
            }
            (Self::Number(_), Self::Decoded(..)) => other.compare(self).map(Ordering::reverse),

            _ => {
                let left = self.as_text()?;
                let right = other.as_text()?;
                Some(left.cmp(&right))
            }
        }
    }
}

/// Logical or, as in the Common Expression Language: true if any condition is true, and otherwise
/// `None` if any is `None`.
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
