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
    serde_json::from_str(json).ok().map(|Text(text)| text)
}

/// Calls `visit` with the name and the JSON text of each member of an object, or without a name for
/// each element of an array. Returns `None` if `json` is neither, or is invalid.
pub fn for_each<'a>(json: &'a str, visit: &mut dyn FnMut(Option<&str>, &'a str)) -> Option<()> {
    // Checked first, because the error of the parser is expensive.
    json.trim_start().strip_prefix(['{', '['])?;
    let mut parser = serde_json::Deserializer::from_str(json);
    parser.deserialize_any(Children(visit)).ok()?;
    parser.end().ok()
}

struct Children<'a, 'v>(&'v mut dyn FnMut(Option<&str>, &'a str));

impl<'a> Visitor<'a> for Children<'a, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<M: MapAccess<'a>>(self, mut members: M) -> Result<(), M::Error> {
        while let Some((Text(name), value)) = members.next_entry::<Text<'a>, &'a RawValue>()? {
            (self.0)(Some(&name), value.get());
        }
        Ok(())
    }

    fn visit_seq<S: SeqAccess<'a>>(self, mut elements: S) -> Result<(), S::Error> {
        while let Some(element) = elements.next_element::<&'a RawValue>()? {
            (self.0)(None, element.get());
        }
        Ok(())
    }
}
