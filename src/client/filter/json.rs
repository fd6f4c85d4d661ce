//! Reads one level of a JSON object or array. Nested values remain text, so their depth needs no
//! stack.

use std::borrow::Cow;
use std::fmt;

use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer as _};
use serde_json::value::RawValue;

/// A JSON string, which is only copied if it has escape sequences.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// Returns the content of a JSON string, or `None` if `json` is anything else.
pub fn string(json: &str) -> Option<Cow<'_, str>> {
    let Text(text) = serde_json::from_str(json).ok()?;
    Some(text)
}

/// Calls `visit` with the name and the JSON text of each member of an object, or without a name for
/// each element of an array. Returns `None` if `json` is neither, or is invalid.
pub fn for_each<'a>(json: &'a str, visit: &mut dyn FnMut(Option<&str>, &'a str)) -> Option<()> {
    // Checked first, because the error of the parser is expensive.
    if !json.trim_start().starts_with(['{', '[']) {
        return None;
    }

    let mut parser = serde_json::Deserializer::from_str(json);
    parser.deserialize_any(Children { visit }).ok()?;
    parser.end().ok()
}

/// Passes the members of an object or the elements of an array to the callback of [`for_each`].
struct Children<'a, 'v> {
    visit: &'v mut dyn FnMut(Option<&str>, &'a str),
}

impl<'a> Visitor<'a> for Children<'a, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<M: MapAccess<'a>>(self, mut members: M) -> Result<(), M::Error> {
        while let Some((Text(name), value)) = members.next_entry::<Text<'a>, &'a RawValue>()? {
            (self.visit)(Some(&name), value.get());
        }
        Ok(())
    }

    fn visit_seq<S: SeqAccess<'a>>(self, mut elements: S) -> Result<(), S::Error> {
        while let Some(element) = elements.next_element::<&'a RawValue>()? {
            (self.visit)(None, element.get());
        }
        Ok(())
    }
}
