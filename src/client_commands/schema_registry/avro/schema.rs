//! Parses Avro schemas. Types refer to each other by index, because they can be recursive.

use std::collections::HashMap;

use serde_json::{Map, Value};

use crate::schema_registry::input::{Invalid, full_name};
use crate::schema_registry::json::DECIMAL_SCALE_MAX;

pub struct AvroSchema {
    types: Vec<Type>,
    /// Indexes of records, enums and fixed types by their full names.
    names: HashMap<String, usize>,
    pub(super) root: usize,
}

pub(super) enum Type {
    Null,
    Boolean,
    /// `int` and `long` have the same encoding.
    Integer(IntegerFormat),
    Float,
    Double,
    Bytes(BytesFormat),
    String,
    Fixed(usize, BytesFormat),
    Enum(Vec<String>),
    Array(usize),
    Map(usize),
    Union(Vec<usize>),
    Record(Vec<(String, usize)>),
    /// Type that is defined elsewhere, possibly in another schema that is parsed later. If there is none with the full
    /// name, the name is that of a type without a namespace.
    Named {
        full_name: String,
        name: String,
    },
}

/// Logical types. Times have a number of decimal places of a second.
#[derive(Clone, Copy)]
pub(super) enum IntegerFormat {
    Number,
    Date,
    Time(u32),
    Timestamp(u32),
    LocalTimestamp(u32),
}

#[derive(Clone, Copy)]
pub(super) enum BytesFormat {
    Base64,
    Decimal { scale: usize },
    Uuid,
}

impl AvroSchema {
    /// Parses a schema with the schemas that it refers to. The nesting is limited by that of the JSON parser.
    pub fn parse(text: &str, references: &[String]) -> Result<Self, Invalid> {
        let mut schema = Self {
            types: Vec::new(),
            names: HashMap::new(),
            root: 0,
        };
        for text in references.iter().map(String::as_str).chain([text]) {
            // The text of a primitive type can be without quotes.
            let json = serde_json::from_str(text).unwrap_or_else(|_| Value::from(text.trim()));
            schema.root = schema.add(&json, "")?;
        }
        Ok(schema)
    }

    /// Returns a type. Names are resolved.
    pub(super) fn get(&self, index: usize) -> Result<&Type, Invalid> {
        let found = match self.types.get(index) {
            Some(Type::Named { full_name, name }) => {
                let index = self.names.get(full_name).or_else(|| self.names.get(name));
                let index =
                    index.ok_or_else(|| format!("the schema does not define the type {full_name}"))?;
                self.types.get(*index)
            }
            found => found,
        };
        found.ok_or_else(|| "the schema is invalid".into())
    }

    fn push(&mut self, added: Type) -> usize {
        self.types.push(added);
        self.types.len() - 1
    }

    fn add(&mut self, json: &Value, namespace: &str) -> Result<usize, Invalid> {
        let added = match json {
            Value::String(name) => match primitive(name, &Map::new()) {
                Some(primitive) => primitive,
                None => Type::Named {
                    full_name: avro_name(name, namespace)?,
                    name: name.clone(),
                },
            },
            Value::Array(branches) => {
                let branches = branches.iter().map(|branch| self.add(branch, namespace));
                Type::Union(branches.collect::<Result<_, _>>()?)
            }
            Value::Object(object) => return self.add_object(object, namespace),
            _ => return Err("the Avro schema is invalid".into()),
        };
        Ok(self.push(added))
    }

    fn add_object(&mut self, object: &Map<String, Value>, namespace: &str) -> Result<usize, Invalid> {
        let member = |key: &str| {
            let missing = || format!("the Avro schema has a type without '{key}'");
            object.get(key).ok_or_else(missing)
        };
        let kind = match member("type")? {
            Value::String(kind) => kind.as_str(),
            // A nested type, such as {"type": {"type": "string"}}.
            nested => return self.add(nested, namespace),
        };
        let added = match kind {
            "array" => Type::Array(self.add(member("items")?, namespace)?),
            "map" => Type::Map(self.add(member("values")?, namespace)?),
            "record" | "error" | "enum" | "fixed" => {
                let name = member("name")?.as_str().unwrap_or_default();
                let namespace = object
                    .get("namespace")
                    .and_then(Value::as_str)
                    .unwrap_or(namespace);
                let name = avro_name(name, namespace)?;
                // The fields can refer to the record.
                let index = self.push(Type::Null);
                self.names.insert(name.clone(), index);
                let namespace = name.rsplit_once('.').map_or("", |(namespace, _)| namespace);
                let added = self.named(kind, object, namespace)?;
                if let Some(entry) = self.types.get_mut(index) {
                    *entry = added;
                }
                return Ok(index);
            }
            _ => match primitive(kind, object) {
                Some(primitive) => primitive,
                None => return self.add(&Value::from(kind), namespace),
            },
        };
        Ok(self.push(added))
    }

    fn named(&mut self, kind: &str, object: &Map<String, Value>, namespace: &str) -> Result<Type, Invalid> {
        let list = |key: &str| {
            let list = object.get(key).and_then(Value::as_array);
            list.ok_or_else(|| format!("the Avro schema has a type without '{key}'"))
        };
        match kind {
            "enum" => {
                let symbols = list("symbols")?.iter().filter_map(Value::as_str);
                Ok(Type::Enum(symbols.map(str::to_owned).collect()))
            }
            "fixed" => {
                let size = object.get("size").and_then(Value::as_u64);
                let size = size.ok_or("the Avro schema has a fixed type without 'size'")?;
                let size = usize::try_from(size).unwrap_or(usize::MAX);
                Ok(Type::Fixed(size, bytes_format(object)))
            }
            _ => {
                let mut fields = Vec::new();
                for field in list("fields")? {
                    let (name, kind) = field
                        .get("name")
                        .and_then(Value::as_str)
                        .zip(field.get("type"))
                        .ok_or("the Avro schema has a field without 'name' or 'type'")?;
                    fields.push((name.to_owned(), self.add(kind, namespace)?));
                }
                Ok(Type::Record(fields))
            }
        }
    }
}

/// Returns the full name of a type. A name with a dot is one already.
fn avro_name(name: &str, namespace: &str) -> Result<String, Invalid> {
    full_name(if name.contains('.') { "" } else { namespace }, name)
}

fn primitive(name: &str, object: &Map<String, Value>) -> Option<Type> {
    Some(match name {
        "null" => Type::Null,
        "boolean" => Type::Boolean,
        "int" | "long" => Type::Integer(integer_format(object)),
        "float" => Type::Float,
        "double" => Type::Double,
        "bytes" => Type::Bytes(bytes_format(object)),
        "string" => Type::String,
        _ => return None,
    })
}

fn integer_format(object: &Map<String, Value>) -> IntegerFormat {
    match object.get("logicalType").and_then(Value::as_str) {
        Some("date") => IntegerFormat::Date,
        Some("time-millis") => IntegerFormat::Time(3),
        Some("time-micros") => IntegerFormat::Time(6),
        Some("timestamp-millis") => IntegerFormat::Timestamp(3),
        Some("timestamp-micros") => IntegerFormat::Timestamp(6),
        Some("timestamp-nanos") => IntegerFormat::Timestamp(9),
        Some("local-timestamp-millis") => IntegerFormat::LocalTimestamp(3),
        Some("local-timestamp-micros") => IntegerFormat::LocalTimestamp(6),
        Some("local-timestamp-nanos") => IntegerFormat::LocalTimestamp(9),
        _ => IntegerFormat::Number,
    }
}

/// Invalid logical types are ignored, as Avro requires.
fn bytes_format(object: &Map<String, Value>) -> BytesFormat {
    match object.get("logicalType").and_then(Value::as_str) {
        Some("decimal") => {
            let scale = object.get("scale").map_or(Some(0), Value::as_u64);
            match scale.and_then(|scale| usize::try_from(scale).ok()) {
                Some(scale) if scale <= DECIMAL_SCALE_MAX => BytesFormat::Decimal { scale },
                _ => BytesFormat::Base64,
            }
        }
        Some("uuid") => BytesFormat::Uuid,
        _ => BytesFormat::Base64,
    }
}
