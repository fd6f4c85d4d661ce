//! JSON objects for the events of `kafka-verifiable-producer` and `kafka-verifiable-consumer`.

use std::fmt::{self, Display, Write as _};

use ottla_client::join;
use ottla_client::time::now_ms;
use serde_json::Value;

/// A JSON object that is displayed on one line, with its fields in the order in which they were
/// added. The names of the fields are not escaped.
#[derive(Default)]
pub struct JsonObject {
    /// The text between the braces.
    fields: String,
}

impl JsonObject {
    /// Starts an event with the fields that all events have: the current time and the name.
    pub fn event(name: &str) -> Self {
        Self::default()
            .field("timestamp", now_ms())
            .string("name", name)
    }

    /// Adds a value that is displayed as valid JSON, such as a number or a boolean.
    pub fn field(mut self, name: &str, value: impl Display) -> Self {
        if !self.fields.is_empty() {
            self.fields.push(',');
        }
        let _ = write!(self.fields, "\"{name}\":{value}");
        self
    }

    pub fn string(self, name: &str, text: &str) -> Self {
        self.field(name, Value::from(text))
    }

    pub fn nullable_string(self, name: &str, text: Option<&str>) -> Self {
        self.field(name, Value::from(text))
    }

    pub fn array(self, name: &str, elements: impl IntoIterator<Item = Self>) -> Self {
        let elements = join(elements, ",");
        self.field(name, format_args!("[{elements}]"))
    }
}

impl Display for JsonObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{{}}}", self.fields)
    }
}
