//! Parses Avro schemas with apache-avro.
//!
//! The library rejects some schemas that registries accept, such as those with invalid defaults. It
//! also copies a type for each alias and each enclosing record. Schemas are therefore limited in
//! size and stripped to the attributes needed for values before the library parses them.

use std::collections::{HashMap, HashSet};
use std::sync::Once;

use apache_avro::schema::{Name, Schema};
use apache_avro::{AvroResult, validator};
use serde_json::{Map, Value, json};

use super::encode::DEFAULT_ATTRIBUTE;
use crate::input::{Invalid, full_name};

/// Maximum nesting depth of types. It protects the stack, because the library's parser is
/// recursive.
const DEPTH_MAX: usize = 64;
/// Limit for the estimated memory of a parsed schema.
const MEMORY_BYTES_MAX: usize = 128 << 20;
/// Estimated size of one type, field or symbol without its name.
const ELEMENT_BYTES: usize = 200;

/// A parsed Avro schema, with the named types that it defines or references.
pub struct AvroSchema {
    pub(super) root: Schema,
    /// Records, enums and fixed types.
    pub(super) names: HashMap<Name, Schema>,
    /// Estimated size in memory.
    pub memory_bytes: usize,
}

impl AvroSchema {
    /// Parses a schema with the schemas that it references. `references` must be in dependency
    /// order.
    pub fn parse(text: &str, references: &[String]) -> Result<Self, Invalid> {
        accept_all_names();

        // Parse all schemas as the fields of one record, so that each can use the types that
        // earlier ones define, including nested types.
        let mut reducer = Reducer::default();
        let mut fields = Vec::new();
        let texts = references.iter().map(String::as_str).chain([text]);
        for (index, text) in texts.enumerate() {
            // A schema that is just a primitive type may be unquoted, and thus not valid JSON.
            let json = serde_json::from_str(text).unwrap_or_else(|_| Value::from(text.trim()));
            let reduced = reducer.reduce(&json, "", 1)?;
            fields.push(json!({"name": index.to_string(), "type": reduced}));
        }

        let wrapper = json!({"type": "record", "name": "all schemas", "fields": fields});
        let mut fields = match Schema::parse(wrapper) {
            Ok(Schema::Record(record)) => record.fields,
            // Not expected, because the wrapper is a record. The missing root is reported below.
            Ok(_) => Vec::new(),
            Err(error) => return Err(format!("the Avro schema is invalid: {error}").into()),
        };

        let mut names = HashMap::new();
        for field in &fields {
            collect_names(&field.schema, &mut names);
        }

        // The schema itself comes after its references.
        let root = fields.pop().ok_or("the Avro schema is invalid")?.schema;
        Ok(Self {
            root,
            names,
            memory_bytes: reducer.memory_bytes,
        })
    }

    /// Replaces the name of a type by its definition.
    pub(super) fn resolve<'a>(&'a self, schema: &'a Schema) -> Result<&'a Schema, Invalid> {
        let Schema::Ref { name } = schema else {
            return Ok(schema);
        };
        let missing = || format!("the schema does not define the type {name}").into();
        self.names.get(name).ok_or_else(missing)
    }
}

/// Adds the definitions of all named types in `schema` to `names`.
fn collect_names(schema: &Schema, names: &mut HashMap<Name, Schema>) {
    match schema {
        // A reference has a name too, but must not replace the definition of that name.
        Schema::Ref { .. } => return,
        Schema::Array(array) => collect_names(&array.items, names),
        Schema::Map(map) => collect_names(&map.types, names),
        Schema::Union(union) => {
            for branch in union.variants() {
                collect_names(branch, names);
            }
        }
        Schema::Record(record) => {
            for field in &record.fields {
                collect_names(&field.schema, names);
            }
        }
        _ => {}
    }

    if let Some(name) = schema.name() {
        names.insert(name.clone(), schema.clone());
    }
}

/// Strips schemas to the attributes needed for values, and replaces names by full names.
#[derive(Default)]
struct Reducer {
    /// Full names of the types that have been defined so far.
    defined: HashSet<String>,
    memory_bytes: usize,
}

impl Reducer {
    /// Strips one type. `namespace` is that of the enclosing definition.
    fn reduce(&mut self, json: &Value, namespace: &str, depth: usize) -> Result<Value, Invalid> {
        // The type itself counts as an element. Its name, if it has one, is counted later.
        self.charge("", depth)?;

        // A JSON array is a union.
        if let Some(branches) = json.as_array() {
            return branches
                .iter()
                .map(|branch| self.reduce(branch, namespace, depth + 1))
                .collect();
        }

        // A type is a name, or an object whose `type` is a name or another type.
        let kind = match (json, json.get("type")) {
            (Value::String(kind), _) | (_, Some(Value::String(kind))) => kind.as_str(),
            (_, Some(nested)) => return self.reduce(nested, namespace, depth + 1),
            (_, None) => return Err("the Avro schema has an invalid type".into()),
        };

        match kind {
            "array" => {
                let items = self.reduce(&json["items"], namespace, depth + 1)?;
                Ok(json!({"type": kind, "items": items}))
            }
            "map" => {
                let values = self.reduce(&json["values"], namespace, depth + 1)?;
                Ok(json!({"type": kind, "values": values}))
            }
            "record" | "error" => self.record(json, namespace, depth),
            "enum" => self.enumeration(json, namespace, depth),
            "fixed" => self.fixed(json, namespace, depth),
            "null" | "boolean" | "int" | "long" | "float" | "double" | "bytes" | "string" => {
                Ok(scalar(kind, json).into())
            }
            name => self.reference(name, namespace, depth),
        }
    }

    /// Returns the full name of the type that `name` refers to.
    fn reference(&mut self, name: &str, namespace: &str, depth: usize) -> Result<Value, Invalid> {
        // As in Avro's Java library, a name that is not defined in the enclosing namespace
        // refers to the null namespace.
        let mut full_name = avro_name(name, namespace)?;
        if !self.defined.contains(&full_name) {
            full_name = avro_name(name, "")?;
        }

        self.charge(&full_name, depth)?;
        Ok(full_name.into())
    }

    /// Strips a `record`, or an `error`, which has the same structure.
    fn record(&mut self, json: &Value, namespace: &str, depth: usize) -> Result<Value, Invalid> {
        let name = self.define(json, namespace, depth)?;

        // The types of the fields inherit the namespace of the record's full name.
        let (namespace, _) = name.rsplit_once('.').unwrap_or_default();
        let mut fields = Vec::new();
        for field in required_list(json, "fields")? {
            let field_name = required_name(field)?;
            self.charge(field_name, depth)?;

            let field_type = self.reduce(&field["type"], namespace, depth + 1)?;
            let mut reduced = json!({"name": field_name, "type": field_type});
            if let Some(default) = field.get("default").map(Value::to_string) {
                self.charge(&default, depth)?;
                reduced[DEFAULT_ATTRIBUTE] = default.into();
            }
            fields.push(reduced);
        }

        Ok(json!({"type": "record", "name": name, "fields": fields}))
    }

    fn enumeration(
        &mut self,
        json: &Value,
        namespace: &str,
        depth: usize,
    ) -> Result<Value, Invalid> {
        let name = self.define(json, namespace, depth)?;

        let mut symbols = Vec::new();
        for symbol in required_list(json, "symbols")?
            .iter()
            .filter_map(Value::as_str)
        {
            self.charge(symbol, depth)?;
            symbols.push(Value::from(symbol));
        }

        Ok(json!({"type": "enum", "name": name, "symbols": symbols}))
    }

    fn fixed(&mut self, json: &Value, namespace: &str, depth: usize) -> Result<Value, Invalid> {
        let name = self.define(json, namespace, depth)?;

        let mut fixed = scalar("fixed", json);
        fixed.insert("name".to_owned(), name.into());
        Ok(fixed.into())
    }

    /// Registers a record, an enum or a fixed type, and returns its full name.
    fn define(&mut self, json: &Value, namespace: &str, depth: usize) -> Result<String, Invalid> {
        let namespace = json["namespace"].as_str().unwrap_or(namespace);
        let name = avro_name(required_name(json)?, namespace)?;

        self.charge(&name, depth)?;
        self.defined.insert(name.clone());
        Ok(name)
    }

    /// Adds a type, a field or a symbol to the memory estimate, and enforces the limits.
    ///
    /// The element counts `depth` times, because each of the enclosing types can hold a copy of it.
    fn charge(&mut self, name: &str, depth: usize) -> Result<(), Invalid> {
        self.memory_bytes += (ELEMENT_BYTES + name.len()) * depth;
        if depth > DEPTH_MAX || self.memory_bytes > MEMORY_BYTES_MAX {
            return Err("the Avro schema is too large or nested too deeply".into());
        }
        Ok(())
    }
}

fn required_name(json: &Value) -> Result<&str, Invalid> {
    json["name"]
        .as_str()
        .ok_or_else(|| missing_attribute("name"))
}

fn required_list<'a>(json: &'a Value, key: &str) -> Result<&'a [Value], Invalid> {
    let list = json[key].as_array().ok_or_else(|| missing_attribute(key))?;
    Ok(list.as_slice())
}

fn missing_attribute(key: &str) -> Invalid {
    format!("the Avro schema has a type or a field without '{key}'").into()
}

/// Returns a primitive or fixed type with its logical type.
fn scalar(kind: &str, json: &Value) -> Map<String, Value> {
    let mut reduced = Map::from_iter([("type".to_owned(), Value::from(kind))]);
    for key in ["size", "precision", "scale"] {
        if let Some(number) = json[key].as_u64() {
            reduced.insert(key.to_owned(), Value::from(number));
        }
    }

    // Drop long names, because the library would store them. All known logical types have short
    // names.
    if let Some(name) = json["logicalType"].as_str()
        && name.len() < 32
    {
        reduced.insert("logicalType".to_owned(), Value::from(name));
    }

    reduced
}

/// Returns the full name of a type. A name that contains a dot is already qualified. Names in the
/// null namespace get a leading dot, so that the library does not put them into the namespace of an
/// enclosing type.
fn avro_name(name: &str, namespace: &str) -> Result<String, Invalid> {
    let scope = if name.contains('.') { "" } else { namespace };
    let name = full_name(scope, name)?;

    if name.contains('.') {
        Ok(name)
    } else {
        Ok(format!(".{name}"))
    }
}

/// Turns off the library's validation of names for the process. Registries accept names such as
/// `my-topic.Value`.
fn accept_all_names() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let _ = validator::set_schema_name_validator(Box::new(AnyName));
        let _ = validator::set_schema_namespace_validator(Box::new(AnyName));
        let _ = validator::set_enum_symbol_name_validator(Box::new(AnyName));
        let _ = validator::set_record_field_name_validator(Box::new(AnyName));
    });
}

/// A validator that accepts every name.
struct AnyName;

impl validator::SchemaNameValidator for AnyName {
    /// Returns the position of the name after its namespace.
    fn validate(&self, name: &str) -> AvroResult<usize> {
        Ok(name.rfind('.').map_or(0, |dot| dot + 1))
    }
}

impl validator::SchemaNamespaceValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl validator::EnumSymbolNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl validator::RecordFieldNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}
