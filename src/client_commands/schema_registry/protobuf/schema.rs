//! Protobuf schemas: messages and enums, which refer to each other by index.

use std::collections::{BTreeMap, HashMap};

use super::{descriptor, parser};
use crate::schema_registry::input::{Invalid, full_name};

/// Files that every program with Protobuf has, and that therefore are in no registry.
const WELL_KNOWN: &[&str] = &[
    "package google.protobuf;
    message Any { string type_url = 1; bytes value = 2; }
    message Duration { int64 seconds = 1; int32 nanos = 2; }
    message Timestamp { int64 seconds = 1; int32 nanos = 2; }
    message Empty {}
    message FieldMask { repeated string paths = 1; }
    enum NullValue { NULL_VALUE = 0; }
    message Struct { map<string, Value> fields = 1; }
    message Value { oneof kind { NullValue null_value = 1; double number_value = 2; string string_value = 3;
        bool bool_value = 4; Struct struct_value = 5; ListValue list_value = 6; } }
    message ListValue { repeated Value values = 1; }
    message DoubleValue { double value = 1; }
    message FloatValue { float value = 1; }
    message Int64Value { int64 value = 1; }
    message UInt64Value { uint64 value = 1; }
    message Int32Value { int32 value = 1; }
    message UInt32Value { uint32 value = 1; }
    message BoolValue { bool value = 1; }
    message StringValue { string value = 1; }
    message BytesValue { bytes value = 1; }",
    "package google.type;
    message Date { int32 year = 1; int32 month = 2; int32 day = 3; }
    message Decimal { string value = 1; }
    message LatLng { double latitude = 1; double longitude = 2; }
    message Money { string currency_code = 1; int64 units = 2; int32 nanos = 3; }
    message TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4; }",
    "package confluent.type;
    message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }",
];

#[derive(Default)]
pub struct ProtobufSchema {
    pub(super) messages: Vec<Message>,
    pub(super) enums: Vec<Enum>,
    names: HashMap<String, Kind>,
    /// Messages of the file that is not inside others.
    top: Vec<usize>,
}

/// Names of the values.
pub type Enum = BTreeMap<i32, String>;

#[derive(Default)]
pub struct Message {
    pub full_name: String,
    /// In the order of the schema.
    pub fields: Vec<Field>,
    /// Positions in `fields` by number.
    by_number: HashMap<u64, usize>,
    nested: Vec<usize>,
    pub is_map_entry: bool,
}

pub struct Field {
    pub number: u64,
    /// Name in JSON.
    pub name: String,
    pub kind: Kind,
    pub is_repeated: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    Double,
    Float,
    Int32,
    Int64,
    Uint32,
    Uint64,
    Sint32,
    Sint64,
    Fixed32,
    Fixed64,
    Sfixed32,
    Sfixed64,
    Bool,
    String,
    Bytes,
    Message(usize),
    Enum(usize),
    /// Message or enum that has not been found yet. A name without a leading dot is relative to the message that
    /// contains the field.
    Named(String),
}

impl ProtobufSchema {
    /// Parses a schema with the files that it imports.
    pub fn parse(text: &str, references: &[String]) -> Result<Self, Invalid> {
        let mut schema = Self::default();
        let files = WELL_KNOWN
            .iter()
            .copied()
            .chain(references.iter().map(String::as_str));
        for file in files.chain([text]) {
            schema.top.clear();
            // Some registries return what the serializer has registered, which can be a descriptor in base64.
            match descriptor::decode(file) {
                Some(file) => descriptor::parse(&file, &mut schema)?,
                None => parser::parse(file, &mut schema)?,
            }
        }
        schema.link();
        Ok(schema)
    }

    /// Adds a message without fields. `parent` is the message that contains it.
    pub fn add_message(&mut self, scope: &str, name: &str, parent: Option<usize>) -> Result<usize, Invalid> {
        let full_name = full_name(scope, name)?;
        let index = self.messages.len();
        self.names.insert(full_name.clone(), Kind::Message(index));
        self.messages.push(Message {
            full_name,
            ..Message::default()
        });
        let siblings = match parent {
            Some(parent) => self.messages.get_mut(parent).map(|parent| &mut parent.nested),
            None => Some(&mut self.top),
        };
        if let Some(siblings) = siblings {
            siblings.push(index);
        }
        Ok(index)
    }

    /// Adds the type for the entries of a map. Unlike in descriptors, it is not counted as a nested message.
    pub fn add_map_entry(
        &mut self,
        message: usize,
        field: &str,
        key: Kind,
        value: Kind,
    ) -> Result<Kind, Invalid> {
        let scope = self
            .messages
            .get(message)
            .map_or("", |message| &message.full_name);
        // No other type has a name with this character.
        let full_name = full_name(scope, &format!("{field}<>"))?;
        let index = self.messages.len();
        self.names.insert(full_name.clone(), Kind::Message(index));
        let kind = Kind::Named(format!(".{full_name}"));
        self.messages.push(Message {
            full_name,
            is_map_entry: true,
            ..Message::default()
        });
        for (number, name, kind) in [(1, "key", key), (2, "value", value)] {
            self.add_field(
                index,
                Field {
                    number,
                    name: name.to_owned(),
                    kind,
                    is_repeated: false,
                },
            );
        }
        Ok(kind)
    }

    pub fn add_field(&mut self, message: usize, field: Field) {
        if let Some(message) = self.messages.get_mut(message) {
            message.by_number.insert(field.number, message.fields.len());
            message.fields.push(field);
        }
    }

    pub fn add_enum(&mut self, scope: &str, name: &str, values: Enum) -> Result<(), Invalid> {
        let index = self.enums.len();
        self.names.insert(full_name(scope, name)?, Kind::Enum(index));
        self.enums.push(values);
        Ok(())
    }

    /// Finds a message by its indexes: that of the outermost message in the file, and then of the one inside it.
    pub fn message_at(&self, indexes: &[i64]) -> Result<usize, Invalid> {
        let mut siblings = &self.top;
        let mut found = None;
        for index in indexes {
            let index = usize::try_from(*index).ok().and_then(|index| siblings.get(index));
            let message = index.and_then(|index| self.messages.get(*index));
            let missing = || format!("the schema has no message with the indexes {indexes:?}");
            siblings = &message.ok_or_else(missing)?.nested;
            found = index.copied();
        }
        found.ok_or_else(|| "the data has no message indexes".into())
    }

    pub fn message_named(&self, full_name: &str) -> Option<usize> {
        match self.names.get(full_name)? {
            Kind::Message(index) => Some(*index),
            _ => None,
        }
    }

    /// Replaces the names of types. Those that are not defined remain, and are an error when a value has them: schemas
    /// often import files that only their options use.
    fn link(&mut self) {
        let mut messages = std::mem::take(&mut self.messages);
        for message in &mut messages {
            for field in &mut message.fields {
                if let Kind::Named(name) = &field.kind
                    && let Some(found) = self.find(name, &message.full_name)
                {
                    field.kind = found.clone();
                }
            }
        }
        self.messages = messages;
        self.mark_map_entries();
        for message in &mut self.messages {
            message.is_map_entry &= message.has_map_fields();
        }
    }

    /// Karapace converts the maps of descriptors to repeated messages, which have the names that Protobuf gives them.
    fn mark_map_entries(&mut self) {
        let mut entries = Vec::new();
        for message in &self.messages {
            for field in message.fields.iter().filter(|field| field.is_repeated) {
                if let Kind::Message(index) = field.kind
                    && let Some(entry) = self.messages.get(index)
                    && let [key, value] = entry.fields.as_slice()
                    && (key.name.as_str(), value.name.as_str()) == ("key", "value")
                    && let Some(name) = entry.full_name.strip_prefix(&message.full_name)
                    && name
                        .strip_prefix('.')
                        .and_then(|name| name.strip_suffix("Entry"))
                        .is_some_and(|name| name.eq_ignore_ascii_case(&field.name))
                {
                    entries.push(index);
                }
            }
        }
        for index in entries {
            if let Some(entry) = self.messages.get_mut(index) {
                entry.is_map_entry = true;
            }
        }
    }

    /// Finds a type in the message or package `scope`, or in one that contains it.
    fn find(&self, name: &str, mut scope: &str) -> Option<&Kind> {
        if let Some(name) = name.strip_prefix('.') {
            return self.names.get(name);
        }
        while !scope.is_empty() {
            if let Some(found) = self.names.get(&format!("{scope}.{name}")) {
                return Some(found);
            }
            scope = scope.rsplit_once('.').map_or("", |(outer, _)| outer);
        }
        self.names.get(name)
    }
}

impl Message {
    /// Returns the position of a field.
    pub fn position(&self, number: u64) -> Option<usize> {
        self.by_number.get(&number).copied()
    }

    /// Returns whether the fields are those of a map entry: a scalar key and one value. Other keys are not valid names in
    /// JSON, and entries that contain maps directly would bypass the limit for the depth.
    fn has_map_fields(&self) -> bool {
        let field = |number| {
            self.fields
                .get(self.position(number)?)
                .filter(|field| !field.is_repeated)
        };
        let is_scalar = |key: &Field| !matches!(key.kind, Kind::Message(_) | Kind::Named(_));
        self.fields.len() == 2 && field(1).is_some_and(is_scalar) && field(2).is_some()
    }
}

impl Kind {
    pub fn parse(name: &str) -> Self {
        match name {
            "double" => Self::Double,
            "float" => Self::Float,
            "int32" => Self::Int32,
            "int64" => Self::Int64,
            "uint32" => Self::Uint32,
            "uint64" => Self::Uint64,
            "sint32" => Self::Sint32,
            "sint64" => Self::Sint64,
            "fixed32" => Self::Fixed32,
            "fixed64" => Self::Fixed64,
            "sfixed32" => Self::Sfixed32,
            "sfixed64" => Self::Sfixed64,
            "bool" => Self::Bool,
            "string" => Self::String,
            "bytes" => Self::Bytes,
            _ => Self::Named(name.to_owned()),
        }
    }
}

/// Returns the name of a field in JSON, such as `unitPrice` for `unit_price`.
pub fn json_name(name: &str) -> String {
    let mut is_start = false;
    let mut json = String::new();
    for c in name.chars() {
        if c == '_' {
            is_start = true;
        } else if std::mem::take(&mut is_start) {
            json.push(c.to_ascii_uppercase());
        } else {
            json.push(c);
        }
    }
    json
}
