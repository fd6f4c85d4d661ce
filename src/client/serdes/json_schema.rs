//! Validates JSON against a JSON Schema, with boon.
//!
//! The library has no limits, so a chain of `$ref` could overflow the stack or take exponential time. The schema and its
//! references are therefore linked into one document whose only references are `#/definitions/N`. This allows an estimate
//! of the work before each validation, and leaves the library no URL to load.

use std::collections::HashMap;

use boon::{Compiler, Draft, InstanceToken, SchemaIndex, Schemas, SchemeUrlLoader, ValidationError};
use regex::RegexBuilder;
use serde_json::{Map, Value, json};

use crate::input::Invalid;
use crate::json::compact;
use crate::json_input::EncodeError;
use crate::registry::{SchemaText, decoded};

const LINKED_URL: &str = "ottla:///schema";
const DEFINITION: &str = "#/definitions/";
/// Limits of the linked schema.
const LINKED_BYTES_MAX: usize = 4 << 20;
const NESTING_MAX: usize = 32;
const PATTERNS_MAX: usize = 200;
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// Limits of one validation: the subschemas that are applied in total, and inside each other.
const APPLICATIONS_MAX: usize = 500_000;
const DEPTH_MAX: usize = 100;
/// Number of keywords, or of entries in a list such as `enum`, that count as one further subschema.
const ENTRIES_PER_APPLICATION: usize = 32;

/// Keywords that are removed when linking. The definitions that are in use are copied.
const REMOVED: &[&str] = &[
    "$id",
    "id",
    "$schema",
    "$anchor",
    "$dynamicAnchor",
    "$recursiveAnchor",
    "definitions",
    "$defs",
    "contentSchema",
];
/// Keywords whose value is an object with a subschema for each name.
const NAMED: &[&str] = &[
    "properties",
    "patternProperties",
    "dependencies",
    "dependentSchemas",
];

/// The part of a value to which the subschemas of a keyword apply.
#[derive(Clone, Copy)]
enum Target {
    Value,
    Elements,
    Members,
    /// The members that `properties` does not list.
    OtherMembers,
    /// The member with the name of the subschema.
    Property,
}

fn subschema_target(keyword: &str) -> Option<Target> {
    Some(match keyword {
        "allOf" | "anyOf" | "oneOf" | "not" | "if" | "then" | "else" | "dependencies"
        | "dependentSchemas" => Target::Value,
        "items" | "prefixItems" | "additionalItems" | "unevaluatedItems" | "contains" => Target::Elements,
        "patternProperties" | "propertyNames" | "unevaluatedProperties" => Target::Members,
        "additionalProperties" => Target::OtherMembers,
        "properties" => Target::Property,
        _ => return None,
    })
}

pub struct JsonSchema {
    linked: Value,
    compiled: Schemas,
    root: SchemaIndex,
}

impl JsonSchema {
    pub fn parse(schema: &SchemaText) -> Result<Self, Invalid> {
        let texts = [&schema.text].into_iter().chain(&schema.references);
        let documents: Result<Vec<Value>, _> = texts.map(|text| serde_json::from_str(text)).collect();
        let documents = documents.map_err(invalid)?;
        let linker = Linker {
            documents: &documents,
            names: &schema.reference_names,
            targets: vec![(0, String::new())],
            numbers: HashMap::from([((0, String::new()), 0)]),
            patterns: 0,
        };
        let linked = linker.link_all()?;
        let mut compiler = Compiler::new();
        // The default loader reads files. This one supports no scheme.
        compiler.use_loader(Box::new(SchemeUrlLoader::new()));
        let draft = documents[0]["$schema"].as_str().and_then(Draft::from_url);
        compiler.set_default_draft(draft.unwrap_or(Draft::V7));
        compiler
            .add_resource(LINKED_URL, linked.clone())
            .map_err(invalid)?;
        let mut compiled = Schemas::new();
        let root = compiler.compile(LINKED_URL, &mut compiled).map_err(invalid)?;
        Ok(Self {
            linked,
            compiled,
            root,
        })
    }

    /// Validates the text, and returns it without white space. Numbers and the order of members are unchanged.
    pub fn encode(&self, json: &str) -> Result<Vec<u8>, EncodeError> {
        let value: Value = serde_json::from_str(json)?;
        self.count_applications(&self.linked, &value, 0, &mut 0)?;
        match self.compiled.validate(&value, self.root) {
            Ok(()) => Ok(compact(json.as_bytes())),
            Err(error) => Err(describe(&error)),
        }
    }

    /// Adds an upper bound of the subschemas that a validation applies to `count`. Fails if it exceeds the limits.
    fn count_applications(
        &self,
        schema: &Value,
        value: &Value,
        depth: usize,
        count: &mut usize,
    ) -> Result<(), Invalid> {
        let keywords = || schema.as_object().into_iter().flatten();
        let entries = keywords().map(|(_, argument)| 1 + argument.as_array().map_or(0, Vec::len));
        *count += 1 + entries.sum::<usize>() / ENTRIES_PER_APPLICATION;
        if *count > APPLICATIONS_MAX || depth > DEPTH_MAX {
            return Err("the value is too large or nested too deeply for this JSON Schema".into());
        }
        let mut apply =
            |schema: &Value, value: &Value| self.count_applications(schema, value, depth + 1, count);
        if let Some(number) = schema["$ref"]
            .as_str()
            .and_then(|url| url.strip_prefix(DEFINITION))
        {
            apply(&self.linked["definitions"][number], value)?;
        }
        let members = || value.as_object().into_iter().flatten();
        for (keyword, argument) in keywords() {
            let Some(target) = subschema_target(keyword) else {
                continue;
            };
            let subschemas: Vec<(&str, &Value)> = match (target, argument) {
                // Iterate over the members, because a schema can list far more properties than the value has.
                (Target::Property, _) => members()
                    .map(|(name, _)| (name.as_str(), &argument[name]))
                    .collect(),
                (_, Value::Object(named)) if NAMED.contains(&keyword.as_str()) => {
                    named.values().map(|schema| ("", schema)).collect()
                }
                (_, Value::Array(list)) => list.iter().map(|schema| ("", schema)).collect(),
                _ => vec![("", argument)],
            };
            for (name, subschema) in subschemas {
                let parts: Vec<&Value> = match target {
                    Target::Value => vec![value],
                    Target::Property => vec![&value[name]],
                    Target::Elements => value.as_array().into_iter().flatten().collect(),
                    Target::Members => members().map(|(_, member)| member).collect(),
                    Target::OtherMembers => members()
                        .filter(|(name, _)| schema["properties"].get(name.as_str()).is_none())
                        .map(|(_, member)| member)
                        .collect(),
                };
                if parts.is_empty() {
                    // Count the subschema anyway, so that the estimate itself is bounded.
                    apply(&Value::Null, value)?;
                }
                for part in parts {
                    apply(subschema, part)?;
                }
            }
        }
        Ok(())
    }
}

fn invalid(error: impl std::fmt::Display) -> Invalid {
    format!("the JSON Schema is invalid: {error:#}").into()
}

/// Reports the cause that lies deepest in the value. In `oneOf` and `anyOf`, it belongs to the branch that fits best.
fn describe(error: &ValidationError<'_, '_>) -> EncodeError {
    let mut pending = vec![error];
    let mut deepest = error;
    while let Some(next) = pending.pop() {
        let is_deeper = next.instance_location.tokens.len() >= deepest.instance_location.tokens.len();
        if next.causes.is_empty() && is_deeper {
            deepest = next;
        }
        pending.extend(&next.causes);
    }
    let tokens = deepest.instance_location.tokens.iter().rev();
    tokens.fold(EncodeError::new(&deepest.kind), |error, token| match token {
        InstanceToken::Prop(name) => error.in_field(name),
        InstanceToken::Item(index) => error.in_element(*index),
    })
}

/// Index of a document, and a JSON pointer into it.
type Location = (usize, String);

struct Linker<'a> {
    /// The schema, followed by its references.
    documents: &'a [Value],
    /// Names of the references.
    names: &'a [String],
    /// Targets of `$ref`. The position is the number of the definition.
    targets: Vec<Location>,
    numbers: HashMap<Location, usize>,
    patterns: usize,
}

impl Linker<'_> {
    fn link_all(mut self) -> Result<Value, Invalid> {
        let documents = self.documents;
        let (mut definitions, mut size_bytes) = (Map::new(), 0);
        while let Some((document, pointer)) = self.targets.get(definitions.len()).cloned() {
            let schema = documents[document].pointer(&pointer);
            let schema = schema.ok_or_else(|| invalid(format!("$ref #{pointer} has no target")))?;
            let linked = self.link(schema, document, 0)?;
            size_bytes += linked.to_string().len();
            if size_bytes > LINKED_BYTES_MAX {
                return Err("the JSON Schema is too large".into());
            }
            definitions.insert(definitions.len().to_string(), linked);
        }
        Ok(json!({"allOf": [{"$ref": format!("{DEFINITION}0")}], "definitions": definitions}))
    }

    /// Copies a schema or a list of schemas, and replaces each `$ref`.
    fn link(&mut self, schema: &Value, document: usize, depth: usize) -> Result<Value, Invalid> {
        if depth > NESTING_MAX {
            return Err("the JSON Schema is nested too deeply".into());
        }
        let keywords = match schema {
            Value::Object(keywords) => keywords,
            Value::Array(list) => {
                return list
                    .iter()
                    .map(|schema| self.link(schema, document, depth + 1))
                    .collect();
            }
            other => return Ok(other.clone()),
        };
        let mut linked = Map::new();
        for (keyword, argument) in keywords {
            let argument = match (keyword.as_str(), argument) {
                (keyword, _) if REMOVED.contains(&keyword) => continue,
                ("$dynamicRef" | "$recursiveRef", _) => {
                    return Err(format!("{keyword} is not supported").into());
                }
                ("$ref", Value::String(url)) => Value::from(self.reference(url, document)?),
                ("pattern", Value::String(pattern)) => {
                    self.check_pattern(pattern)?;
                    argument.clone()
                }
                (keyword, Value::Object(named)) if NAMED.contains(&keyword) => {
                    let mut schemas = Map::new();
                    for (name, schema) in named {
                        if keyword == "patternProperties" {
                            self.check_pattern(name)?;
                        }
                        schemas.insert(name.clone(), self.link(schema, document, depth + 1)?);
                    }
                    Value::Object(schemas)
                }
                (keyword, _) if subschema_target(keyword).is_some() => {
                    self.link(argument, document, depth + 1)?
                }
                _ => argument.clone(),
            };
            linked.insert(keyword.clone(), argument);
        }
        Ok(Value::Object(linked))
    }

    /// Returns the URL of the definition that replaces the target of a `$ref`.
    fn reference(&mut self, url: &str, current: usize) -> Result<String, Invalid> {
        let (name, fragment) = url.split_once('#').unwrap_or((url, ""));
        let document = if name.is_empty() {
            Some(current)
        } else {
            self.document(name)
        };
        let unknown = || format!("$ref {url} is not among the references of the schema in the registry");
        let location = (document.ok_or_else(unknown)?, decoded(fragment));
        let number = *self.numbers.entry(location.clone()).or_insert(self.targets.len());
        if number == self.targets.len() {
            self.targets.push(location);
        }
        Ok(format!("{DEFINITION}{number}"))
    }

    /// Finds a document by the name of its reference, or by its `$id`. A relative URL matches the end of the `$id`.
    fn document(&self, name: &str) -> Option<usize> {
        let suffix = format!("/{}", name.trim_start_matches(['.', '/']));
        let has_id = |document: &Value| {
            document["$id"]
                .as_str()
                .is_some_and(|id| id == name || id.ends_with(&suffix))
        };
        let named = self.names.iter().position(|known| known == name);
        named
            .map(|index| index + 1)
            .or_else(|| self.documents.iter().position(has_id))
    }

    /// Limits the memory of regular expressions. The library reports syntax errors.
    fn check_pattern(&mut self, pattern: &str) -> Result<(), Invalid> {
        self.patterns += 1;
        // In JSON Schema, these classes contain only ASCII and are therefore small.
        let pattern = pattern.replace(r"\w", "w").replace(r"\d", "d");
        let regex = RegexBuilder::new(&pattern).size_limit(PATTERN_BYTES_MAX).build();
        if self.patterns > PATTERNS_MAX || matches!(regex, Err(regex::Error::CompiledTooBig(_))) {
            return Err("the JSON Schema has too many or too large patterns".into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_registry::TestRegistry;

    fn parse(schema: &Value) -> Result<JsonSchema, Invalid> {
        JsonSchema::parse(&SchemaText {
            kind: "JSON".to_owned(),
            text: schema.to_string(),
            references: vec![json!({"$defs": {"price": {"type": "number"}}}).to_string()],
            reference_names: vec!["types.json".to_owned()],
        })
    }

    #[test]
    fn values_are_validated_and_keep_their_text() {
        let line = json!({"properties": {"price": {"$ref": "types.json#/$defs/price"}, "id": {"$ref": "#"}}});
        let lines = json!({"items": {"oneOf": [{"type": "null"}, {"$ref": "#/definitions/line"}]}});
        let schema = parse(&json!({"properties": {"lines": lines}, "definitions": {"line": line}})).unwrap();
        let valid = r#"{"z": 12345678901234567890123, "lines": [{"price": 1.10}]}"#;
        assert_eq!(schema.encode(valid), Ok(valid.replace(' ', "").into_bytes()));
        let error = schema
            .encode(r#"{"lines":[{"id":{"lines":[{"price":"x"}]}}]}"#)
            .unwrap_err();
        assert_eq!(error.path, "lines[0].id.lines[0].price", "{error}");
    }

    #[test]
    fn references_are_never_loaded_from_urls_or_files() {
        let trap = TestRegistry::start(&[("/a.json", "{}")]);
        let file = std::env::temp_dir().join(format!("ottla-schema-{}.json", std::process::id()));
        std::fs::write(&file, "{}").unwrap();
        for url in [
            format!("{}/a.json", trap.url),
            format!("file://{}", file.display()),
        ] {
            for keyword in ["$ref", "$dynamicRef"] {
                assert!(
                    parse(&json!({"properties": {"a": {keyword: url}}})).is_err(),
                    "{url}"
                );
            }
            assert!(parse(&json!({"$id": url, "$schema": url, "$ref": "b.json"})).is_err());
            assert!(parse(&json!({"$schema": url})).is_ok());
        }
        std::fs::remove_file(file).unwrap();
        assert!(trap.paths().is_empty());
    }

    #[test]
    fn chains_of_references_are_limited() {
        for (length, width) in [(1000, 1), (40, 2)] {
            let mut definitions = Map::from_iter([(length.to_string(), json!({}))]);
            for number in 0..length {
                let next = json!({"$ref": format!("#/definitions/{}", number + 1)});
                definitions.insert(number.to_string(), json!({"allOf": vec![next; width]}));
            }
            let schema = parse(&json!({"$ref": "#/definitions/0", "definitions": definitions})).unwrap();
            assert!(schema.encode("1").unwrap_err().reason.contains("too large"));
        }
        assert!(parse(&json!({"$ref": "#"})).unwrap().encode("1").is_err());
        assert!(parse(&json!({"pattern": "(.{100}){100}"})).is_err());
    }
}
